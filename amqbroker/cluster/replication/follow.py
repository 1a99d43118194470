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

from __future__ import annotations

from typing import Final, final

from amqbroker.cluster.transport.packing import Packer, Unpacker
from amqbroker.queues.queue import Queue
from amqbroker.queues.replication.placement import Placement
from amqbroker.queues.replication.replica import attach

# Nodes before 0.5 send no round, and must not be sent one in a reply.
NO_ROUND: Final = -1
# A reply has its round in the place of a line with this priority, which has no ranges.
ROUND_PRIORITY: Final = -1


@final
class FollowRequest:
    """A FOLLOW request that a mirror has received."""

    __slots__ = ("leader", "queue_id", "received_at", "round", "term", "version")

    def __init__(self, leader: str, unpacker: Unpacker, now: float) -> None:
        self.leader = leader
        self.queue_id = unpacker.number()
        self.term = unpacker.number()
        self.round = unpacker.number() if unpacker.has_more() else NO_ROUND
        self.version = unpacker.number() if unpacker.has_more() else 0
        self.received_at = now

    def is_ahead_of(self, placement: Placement) -> bool:
        """Return whether the reply must wait for a newer placement."""
        return self.term > placement.term or self.version > placement.version

    def repeats(self, earlier: FollowRequest | None) -> bool:
        """Return whether this request belongs to the same round as an earlier one."""
        return (
            earlier is not None
            and self.round != NO_ROUND
            and (self.term, self.round) == (earlier.term, earlier.round)
        )

    def refusal(self) -> Packer:
        """Return the body of a NOT_FOLLOWING that ends this round."""
        packer = Packer()
        packer.number(self.queue_id)
        packer.number(self.round)
        return packer

    def reply(self, queue: Queue) -> Packer:
        """Return the body of MIRROR_RANGES."""
        packer = Packer()
        packer.number(self.queue_id)
        packer.number(self.term)
        if self.round != NO_ROUND:
            packer.number(ROUND_PRIORITY)
            packer.number(self.round)
        for line in queue.lines():
            ranges = attach(line, None).indexes()
            packer.number(line.id - self.queue_id)
            packer.number(len(ranges))
            for first, last in ranges:
                packer.number(first)
                packer.number(last)
        return packer


@final
class FollowReply:
    """A MIRROR_RANGES message. `ranges` has the mirror's index ranges by line id."""

    __slots__ = ("queue_id", "ranges", "round", "term")

    def __init__(self, unpacker: Unpacker) -> None:
        self.queue_id = unpacker.number()
        self.term = unpacker.number()
        self.round = NO_ROUND
        self.ranges: dict[int, list[tuple[int, int]]] = {}
        while unpacker.has_more():
            priority, count = unpacker.number(), unpacker.number()
            if priority == ROUND_PRIORITY:
                self.round = count
                continue
            ranges: list[tuple[int, int]] = []
            for _ in range(count):
                first = unpacker.number()
                ranges.append((first, unpacker.number()))
            self.ranges[self.queue_id + priority] = ranges

    def answers(self, term: int, current_round: int) -> bool:
        """Return whether the reply is to a request of this term and round, as far as it tells."""
        return self.term == term and self.round in (NO_ROUND, current_round)
