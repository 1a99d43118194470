"""Learns which nodes of the cluster encrypt their data directories, and warns about a mix.

A plaintext node stores the replicas and definitions of the encrypted nodes. Each process of a peer
is asked once, with the `status` command, which every release answers. The last answer of a stopped
node stays valid, because its disk still holds the data.
"""

import logging
from typing import Final, final

import anyio

from amqbroker.cluster.membership.nodes import Nodes
from amqbroker.commands.registry import Commands
from amqbroker.management.errors import ManagementError

POLL_S: Final = 1.0
# A peer that takes longer is asked again in the next round, so that it cannot delay the others.
ANSWER_TIMEOUT_S: Final = 30.0

logger = logging.getLogger("amqbroker.cluster")


@final
class EncryptionWatch:
    """One node's knowledge of which nodes are encrypted."""

    def __init__(self, nodes: Nodes, commands: Commands, *, is_encrypted: bool) -> None:
        self._nodes = nodes
        self._commands = commands
        self._is_encrypted = {nodes.own_id: is_encrypted}
        # The incarnation of each peer that has answered.
        self._incarnations: dict[str, int] = {}
        self._logged_names: list[str] = []

    def plaintext_nodes(self) -> list[str]:
        """Return the ids of the nodes without encryption, or [] unless another node has it."""
        register = self._nodes.election.register
        ids = [] if register is None else [member.id for member in register.known_nodes()]
        if not any(self._is_encrypted.get(node) for node in ids):
            return []
        return [node for node in ids if self._is_encrypted.get(node) is False]

    async def run(self) -> None:
        """Ask every peer that has joined or restarted, until cancelled."""
        while True:
            for node in self._nodes.members():
                incarnation = self._nodes.incarnation_of(node)
                is_new = incarnation not in (0, self._incarnations.get(node))
                if is_new and node != self._nodes.own_id:
                    with anyio.move_on_after(ANSWER_TIMEOUT_S):
                        await self._ask(node, incarnation)
            self._log_change()
            await anyio.sleep(POLL_S)

    async def _ask(self, node: str, incarnation: int) -> None:
        try:
            status = await self._commands.run("status", {}, self._nodes.name_of(node))
        except ManagementError:
            return  # the peer is unreachable, and is asked again
        assert isinstance(status, dict), status
        self._is_encrypted[node] = bool(status["encryption_keys"])
        self._incarnations[node] = incarnation

    def _log_change(self) -> None:
        names = [self._nodes.name_of(node) for node in self.plaintext_nodes()]
        for name in names:
            if name not in self._logged_names:
                logger.warning(
                    "node %s stores messages and definitions in plaintext, although other nodes"
                    " encrypt them: give it a key, and run `amqbroker journal convert --in-place`",
                    name,
                )
        if self._logged_names and not names:
            logger.info("the cluster no longer has both encrypted and plaintext nodes")
        self._logged_names = names
