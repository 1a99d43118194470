"""Keeps a node's view of the register in step with the coordinator.

The node says when it wants to read the register, and which one it wants to have written; nobody
waits for the answers. A register that this node must not believe is not handed to it: that of
another cluster, or one older than the node has seen, as after a ZooKeeper that was emptied. Then
all goes on as if there were no answer, and a person decides (`renew`).

A trouble has one line in the log, and so has its end.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Final, final
from uuid import uuid4

import anyio

from amqbroker.cluster.cluster import Cluster
from amqbroker.cluster.membership.coordinator import Coordinator, CoordinatorError, Found
from amqbroker.cluster.membership.register import Register, RegisterError, decode
from amqbroker.server.runner import Runner

logger = logging.getLogger("amqbroker.cluster")

RETRY_S: Final = 0.25
# Answers may be missing for so long before anybody hears of it: ZooKeeper may have chosen a leader.
PATIENCE_S: Final = 3.0
CLOSE_S: Final = 2.0


@final
class Coordination:
    """One node's register, and what is wrong with it."""

    def __init__(
        self,
        runner: Runner,
        cluster: Cluster,
        coordinator: Coordinator,
        name: str,
        on_read: Callable[[Register, float], None],
    ) -> None:
        """`name` is the cluster's, for the log. `on_read` gets each register that was read, and the
        time at which it was so."""
        self._runner = runner
        self._cluster = cluster
        self._coordinator = coordinator
        self._name = name
        self._on_read = on_read
        self._cause = anyio.Event()
        self._answered_at = runner.now
        self._trouble = ""
        # Why this data folder has no place in the cluster that the coordinator knows.
        self.objection = ""
        # Set while there is none, or one that this node does not believe; the version found.
        self._lost: int | None = None
        # A person has said that this node is to write it anew.
        self._is_renewing = False

    async def run(self) -> None:
        """Read and write until cancelled."""
        await self._coordinator.open()
        try:
            while True:
                if not self._has_cause():
                    self._cause = anyio.Event()
                    await self._cause.wait()
                if not await self._ask():
                    await anyio.sleep(RETRY_S)
        finally:
            with anyio.move_on_after(CLOSE_S, shield=True):
                await self._coordinator.close()

    def look(self) -> None:
        """A turn is over: the node may want something."""
        if self._has_cause():
            self._cause.set()

    def answers(self) -> bool:
        """Whether the coordinator answers, with something that this node believes."""
        return self._trouble == ""

    def error(self) -> str:
        """Return why the coordinator cannot be used, or "" if it can."""
        return self._trouble

    def renew(self) -> bool:
        """Have the register made anew by this node, which becomes the controller; False if there is
        one to go on with."""
        if self._lost is None:
            return False
        election = self._cluster.election
        election.restore(self._runner.now)
        assert election.wish is not None
        election.wish.version = self._lost + 1
        self._is_renewing = True
        return True

    def _has_cause(self) -> bool:
        election = self._cluster.election
        return election.wish is not None or election.wants_read(self._runner.now)

    async def _ask(self) -> bool:
        """Read, and write what is still to be written then; whether that was of use."""
        try:
            is_useful = await self._exchange()
        except CoordinatorError as error:
            if self._runner.now - self._answered_at > PATIENCE_S:
                self._tell(str(error))
            return False
        self._answered_at = self._runner.now
        if is_useful and self._trouble:
            logger.info("ZooKeeper answers again")
            self._trouble = ""
        return is_useful

    async def _exchange(self) -> bool:
        # What the answer says was so at this time, or later.
        asked_at = self._runner.now
        election = self._cluster.election
        # Other nodes may tell of a newer one before the answer is here.
        seen = election.register or election.remembered
        if not self._take(await self._coordinator.read(), asked_at, seen):
            return False
        wish, asked_at = election.wish, self._runner.now
        if wish is not None:
            data = wish.encode()
            if await self._coordinator.write(data, wish.version):
                self._is_renewing = False
                return self._take(Found(data, wish.version), asked_at, seen)
            election.doubt()
        return True

    def _take(self, found: Found | None, asked_at: float, seen: Register | None) -> bool:
        """Take the register that was read; whether it can be used. `seen` is the register that this
        node knew when it asked."""
        election = self._cluster.election
        if found is None:
            election.found_nothing(asked_at)
            if election.cluster_id:
                return self._misses(
                    0, f"there is nothing of the cluster '{self._name}' in ZooKeeper"
                )
            if election.wish is None:
                # The first node of all; if two are, one of them will find the other's register.
                election.make(uuid4().hex)
            return True
        try:
            register = decode(found.data, found.version)
        except RegisterError as error:
            self._tell(
                f"the register of the cluster '{self._name}' in ZooKeeper is of no use: {error}"
            )
            return False
        doubt = self._doubt(register, seen)
        if doubt:
            return self._misses(found.version, doubt)
        if self.objection:
            return False
        self._lost = None
        self._runner.administer(lambda _: self._on_read(register, asked_at))
        return True

    def _doubt(self, register: Register, seen: Register | None) -> str:
        """Why the coordinator may have lost what it knew. What is wrong with this node is an
        objection."""
        election = self._cluster.election
        if election.cluster_id not in ("", register.cluster_id):
            if self._cluster.nodes.is_ready:
                return f"the cluster '{self._name}' in ZooKeeper is another one than this node's"
            self.objection = (
                f"the data folder is of another cluster than the one that is called '{self._name}' "
                "now: is cluster.zookeeper.hosts right? A node that joins begins with an empty "
                "data folder"
            )
        elif (
            not election.cluster_id
            and election.me.id not in register.members
            and not self._cluster.is_empty()
        ):
            self.objection = (
                f"the data folder has definitions of its own, and the cluster '{self._name}' has "
                "others. A node that joins begins with an empty data folder; "
                "`amqbroker ctl export_definitions` and import_definitions take definitions along"
            )
        is_same = seen is not None and seen.cluster_id == register.cluster_id
        if seen is not None and is_same and register.count < seen.count:
            return (
                f"the register of the cluster '{self._name}' in ZooKeeper is older than this node's"
            )
        return ""

    def _misses(self, version: int, what: str) -> bool:
        """The coordinator has lost what it knew, or is another one. Whether this node is about to
        mend that."""
        self._lost = version
        if not self._is_renewing:
            self._tell(
                f"{what}. Was ZooKeeper emptied or restored, or is cluster.zookeeper.hosts wrong? "
                "If it is the right ZooKeeper, run `amqbroker ctl renew_cluster` on the node that "
                "stopped last: this writes the list of members again"
            )
        return self._is_renewing

    def _tell(self, trouble: str) -> None:
        if self._trouble != trouble:
            logger.error("%s", trouble)
            self._trouble = trouble
