"""The publishes and settlements that a transactional channel buffers until tx.commit."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, final

from amqbroker.message import Message
from amqbroker.queues.entry import QueueEntry

if TYPE_CHECKING:
    from amqbroker.queues.queue import Queue

# The possible outcomes of settling a delivery.
ACK: Final = 0
REQUEUE: Final = 1
REJECT: Final = 2
# Requeue and count a failed attempt. Nodes of earlier releases do not support this outcome.
FAIL: Final = 3

# The values of `Transaction.verdict`, also used in a leader's reply to a commit check
# (commit_checks.py).
UNDECIDED: Final = 0
ACCEPTED: Final = 1
QUEUE_FULL: Final = 2
DELIVERY_REVOKED: Final = 3


@final
class BufferedPublish:
    """A buffered publish and the queues it was routed to on arrival."""

    __slots__ = ("message", "queues")

    def __init__(self, message: Message, queues: list[Queue]) -> None:
        self.message = message
        self.queues = queues


@final
class BufferedSettlement:
    """Deliveries to be settled with the same outcome when the transaction commits."""

    __slots__ = ("entries", "outcome")

    def __init__(self, entries: list[QueueEntry], outcome: int) -> None:
        self.entries = entries
        self.outcome = outcome


@final
class Transaction:
    """The publishes and settlements of a channel since its last commit or rollback."""

    __slots__ = (
        "capacity_checked",
        "commit_started",
        "is_atomic",
        "position",
        "publishes",
        "refused",
        "settlements",
        "verdict",
    )

    def __init__(self) -> None:
        self.publishes: list[BufferedPublish] = []
        self.settlements: list[BufferedSettlement] = []
        # Commit progress. Once `commit_started` is set, the commit continues even if the channel
        # closes, and the lists above hold the remaining work (publishes in reverse order).
        # `is_atomic` means that the journal writes the whole commit as one batch. `position` is the
        # journal position to wait for, and `refused` is set if a queue rejected a message.
        self.commit_started = False
        self.is_atomic = False
        self.position = 0
        self.refused = False
        # The result of the commit checks, and whether all target queues were checked for capacity.
        self.verdict = UNDECIDED
        self.capacity_checked = True

    def settle(self, entries: list[QueueEntry], outcome: int) -> None:
        """Buffer a settlement, merging it into the previous one if the outcome is the same."""
        last = self.settlements[-1] if self.settlements else None
        if last is None or last.outcome != outcome:
            self.settlements.append(BufferedSettlement(entries, outcome))
        else:
            last.entries.extend(entries)

    def settled_entries(self) -> list[QueueEntry]:
        """Return all deliveries that the commit will settle."""
        return [entry for settlement in self.settlements for entry in settlement.entries]
