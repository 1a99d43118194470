"""Gives a restarted node the transient definitions before it becomes the controller.

They are on no disk, and a controller makes the members drop whatever it lacks. Such a candidate
therefore asks every connected peer for an *offer*, and adopts the newest one when it is elected.

A full member has every committed change. A demoted member, or one that left last, may have missed
some. It offers only the queues that no full member holds, because these cannot have been served
since. An earlier node's placements may be older than another node's, so it offers them only if it
has every change that the candidate has stored.
"""

from typing import final

from amqbroker.cluster.definitions.log import (
    NONE,
    DefinitionLog,
    Version,
    pack_changes,
    read_changes,
    read_version,
)
from amqbroker.cluster.membership.nodes import Nodes
from amqbroker.cluster.membership.register import Register
from amqbroker.cluster.transport import protocol
from amqbroker.cluster.transport.packing import Packer, Unpacker, pack_integers
from amqbroker.cluster.transport.peer_link import PeerLink


@final
class Inheritance:
    """Requests and makes the offers."""

    def __init__(self, nodes: Nodes, log: DefinitionLog) -> None:
        self._nodes = nodes
        self._log = log
        # An offer is valid only for the register with this write count.
        self._write_count = 0
        # Whether each connection that was asked has answered.
        self._answers: dict[PeerLink, bool] = {}
        self._newest_offer = NONE

    def collect(self) -> bool:
        """Ask the peers if this node needs offers. Return whether any answer is missing."""
        nodes, election, register = self._nodes, self._nodes.election, self._nodes.election.register
        count = register.write_count if register is not None and election.lacks_definitions else 0
        if count != self._write_count:
            self._write_count, self._answers, self._newest_offer = count, {}, NONE
            self._log.inherited_changes = []
        is_missing = False
        for node, connection in nodes.connections.items():
            if count > 0 and nodes.is_up(node):
                if connection not in self._answers and election.is_vacant():
                    self._answers[connection] = False
                    epoch, number = election.witnesses.own_version
                    connection.send(protocol.OFFER_REQUEST, pack_integers(count, epoch, number))
                is_missing = is_missing or not self._answers.get(connection, False)
        return is_missing

    def on_request(self, connection: PeerLink, unpacker: Unpacker) -> None:
        """Send an offer. The candidate's register has preceded its request."""
        packer, register = Packer(), self._nodes.election.register
        packer.number(unpacker.number())
        version, candidate = self._log.version_in_memory(), read_version(unpacker)
        unseen = None if register is None else self._unseen_nodes(register, version, candidate)
        if unseen is not None:
            version.pack(packer)
            packer.blob(pack_changes(self._log.offer(connection.id, unseen)))
        connection.send(protocol.OFFER, packer.take())

    def _unseen_nodes(self, register: Register, own: Version, other: Version) -> list[str] | None:
        """Return the nodes that may have continued without this one, or None if that is unknown."""
        own_id, members = self._nodes.own_id, register.full_members()
        is_recent = own_id in register.members or own_id in register.last_left
        if own.epoch == 0 or (own.is_before(other) and not is_recent):
            return None
        return [] if own_id in members or own.is_same(other) else list(members)

    def on_offer(self, connection: PeerLink, unpacker: Unpacker) -> None:
        if unpacker.number() == self._write_count:
            self._answers[connection] = True
            version = read_version(unpacker) if unpacker.has_more() else NONE
            if self._newest_offer.is_before(version):
                self._newest_offer = version
                self._log.inherited_changes = read_changes(unpacker.blob())
