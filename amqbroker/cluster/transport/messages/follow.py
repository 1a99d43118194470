"""The exchange that starts a mirror: the leader sends FOLLOW, and the mirror lists its messages.

FOLLOW is repeated until it is answered, so several replies can be in flight. If the leader starts
the mirror with the first one and then has to start again, the others are out of date: they lack the
changes that the mirror has received meanwhile. A request therefore carries a *round*, which
increases whenever this mirror or its replica is removed, and the reply repeats it.

The leader uses only the first reply of a round. A mirror whose replica has changed since then, or
that has stopped following, therefore refuses the rest of that round. Otherwise it would take the
end of the leader's outdated catch-up as proof that it has all messages.

A request to a node that is not in sync also carries the placement's version, which the node awaits.
An earlier version could remove its replica, and so discard the messages that it has listed.
"""

from typing import Final, final

from amqbroker.cluster.transport.packing import Packer, Unpacker, pack_integers
from amqbroker.queues.queue import Queue
from amqbroker.queues.replication.placement import Placement
from amqbroker.queues.replication.replica import attach

# The constant that precedes the round in a reply.
_ROUND_PREFIX: Final = -1


@final
class FollowRequest:
    """FOLLOW, which asks a mirror which messages it has. `version` is the placement to await.

    `added_bytes` is the disk space that the mirror must have (replication/disk_budget.py). It is
    omitted if it is 0.
    """

    __slots__ = ("added_bytes", "leader", "queue_id", "received_at", "round", "term", "version")

    def __init__(self, queue_id: int, term: int, follow_round: int, version: int) -> None:
        self.queue_id = queue_id
        self.term = term
        self.round = follow_round
        self.version = version
        self.added_bytes = 0
        # Not transmitted: the mirror's record of the request's arrival.
        self.leader = ""
        self.received_at = 0.0

    def pack(self) -> bytes:
        body = pack_integers(self.queue_id, self.term, self.round, self.version)
        return body + pack_integers(self.added_bytes) if self.added_bytes else body

    @staticmethod
    def read(unpacker: Unpacker) -> FollowRequest:
        queue_id, term, follow_round = unpacker.number(), unpacker.number(), unpacker.number()
        request = FollowRequest(queue_id, term, follow_round, unpacker.number())
        if unpacker.has_more():
            request.added_bytes = unpacker.number()
        return request

    def is_ahead_of(self, placement: Placement) -> bool:
        """Return whether the reply must wait for a newer placement."""
        return self.term > placement.term or self.version > placement.version

    def repeats(self, earlier: FollowRequest | None) -> bool:
        """Return whether this request belongs to the same round as an earlier one."""
        return earlier is not None and (self.term, self.round) == (earlier.term, earlier.round)

    def refusal(self) -> bytes:
        """Return the body of a NOT_FOLLOWING that ends this round."""
        return pack_integers(self.queue_id, self.round)

    def reply(self, queue: Queue) -> FollowReply:
        reply = FollowReply(self.queue_id, self.term, self.round)
        reply.ranges = {int(line.id): attach(line, None).indexes() for line in queue.lines()}
        return reply


@final
class FollowReply:
    """MIRROR_RANGES, which has the mirror's index ranges by line id."""

    __slots__ = ("queue_id", "ranges", "round", "term")

    def __init__(self, queue_id: int, term: int, follow_round: int) -> None:
        self.queue_id = queue_id
        self.term = term
        self.round = follow_round
        self.ranges: dict[int, list[tuple[int, int]]] = {}

    def pack(self) -> bytes:
        packer = Packer()
        packer.numbers([self.queue_id, self.term, _ROUND_PREFIX, self.round])
        for line_id, ranges in self.ranges.items():
            packer.number(line_id - self.queue_id)
            packer.pairs(ranges)
        return packer.take()

    @staticmethod
    def read(unpacker: Unpacker) -> FollowReply:
        queue_id, term, _prefix = unpacker.number(), unpacker.number(), unpacker.number()
        reply = FollowReply(queue_id, term, unpacker.number())
        while unpacker.has_more():
            line_id = queue_id + unpacker.number()
            reply.ranges[line_id] = unpacker.pairs()
        return reply
