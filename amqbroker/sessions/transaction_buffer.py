"""The publishes and acknowledgements that a transactional channel holds back until tx.commit."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, final

from amqbroker.message import Message
from amqbroker.queues.entry import QueueEntry

if TYPE_CHECKING:
    from amqbroker.queues.queue import Queue

# HeldSettle.outcome
ACK: Final = 0
REQUEUE: Final = 1
REJECT: Final = 2
# Requeued, as the client failed to process it. Nodes of earlier releases do not know this one.
FAIL: Final = 3

# Transaction.verdict, and the answer of a leader that was asked (commit_checks.py).
UNDECIDED: Final = 0
ACCEPTED: Final = 1
NO_ROOM: Final = 2
TAKEN_BACK: Final = 3


@final
class HeldPublish:
    """A publish, with the queues that it was routed to when it came."""

    __slots__ = ("message", "queues")

    def __init__(self, message: Message, queues: list[Queue]) -> None:
        self.message = message
        self.queues = queues


@final
class HeldSettle:
    """Deliveries that are settled at the commit: acknowledged, requeued or rejected."""

    __slots__ = ("entries", "outcome")

    def __init__(self, entries: list[QueueEntry], outcome: int) -> None:
        self.entries = entries
        self.outcome = outcome


@final
class Transaction:
    """The publishes and acknowledgements of one channel since its last commit or rollback."""

    __slots__ = (
        "has_begun",
        "has_room",
        "is_atomic",
        "position",
        "publishes",
        "refused",
        "settles",
        "verdict",
    )

    def __init__(self) -> None:
        self.publishes: list[HeldPublish] = []
        self.settles: list[HeldSettle] = []
        # Whether the commit is under way, and goes on even if the channel goes: then these are what
        # is left of it, the publishes in reverse. Whether the journal waits for its end, so that it
        # has all or nothing. And what it came to so far: the journal position to wait for, and
        # whether a queue refused a message.
        self.has_begun = False
        self.is_atomic = False
        self.position = 0
        self.refused = False
        # Whether it can be committed, and whether all its queues were asked if they have room.
        self.verdict = UNDECIDED
        self.has_room = True

    def settle(self, entries: list[QueueEntry], outcome: int) -> None:
        """Hold back deliveries with this outcome, together with those of the same outcome just
        before."""
        last = self.settles[-1] if self.settles else None
        if last is None or last.outcome != outcome:
            self.settles.append(HeldSettle(entries, outcome))
        else:
            last.entries.extend(entries)

    def taken(self) -> list[QueueEntry]:
        """Every delivery that waits to be settled."""
        return [entry for settle in self.settles for entry in settle.entries]
