"""The state of a dead letter between its source queue and its targets (dead_lettering.py)."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, final

from mypy_extensions import i64

from amqbroker.message import Message
from amqbroker.queues import reasons
from amqbroker.queues.dead_letter_checkpoint import COPIED
from amqbroker.queues.discard import MAXLEN
from amqbroker.queues.entry import QueueEntry
from amqbroker.queues.expiry import expect_expiry
from amqbroker.queues.placement import SOLE_REPLICA
from amqbroker.queues.reasons import Reason

if TYPE_CHECKING:
    from amqbroker.queues.queue import Queue

NO_IDS: Final[frozenset[int]] = frozenset()


@final
class PendingDeadLetter:
    """A discarded entry, which stays in its source queue until all its dead letters are stored.

    `copies_pending` is the number of dead letters that have not reached their target queue yet.
    `position` is the journal position at which the enqueued dead letters are durable, or REMOVED
    once the entry has left its source queue. `served` lists the queues that were given a copy, and
    `served_earlier` the ids of those that got one before a restart or from another leader. If
    there are none, the entry leaves its queue for `drop_reason`.
    """

    __slots__ = (
        "copies_pending",
        "drop_reason",
        "entry",
        "position",
        "queue",
        "reason",
        "sent_letter_keys",
        "served",
        "served_earlier",
    )

    def __init__(self, queue: Queue, entry: QueueEntry, reason: int) -> None:
        self.queue = queue
        self.entry = entry
        self.reason = reason
        self.served: list[Queue] = []
        restored = queue.ensure_dead_letters().restored
        self.served_earlier = (
            NO_IDS if restored is None else frozenset(restored.values_of(COPIED, entry))
        )
        self.copies_pending: i64 = 1
        self.drop_reason = reasons.NO_DEAD_LETTER_TARGET
        self.position: i64 = 0
        self.sent_letter_keys: list[tuple[int, int]] = []

    def removal_reason(self) -> Reason:
        """Return the reason under which the source queue's ledger counts the entry."""
        if self.queue.is_delay_queue:
            # The exchange counts a delayed message that turns out to be unroutable.
            return reasons.MOVED
        return reasons.DEAD_LETTERED if self.served or self.served_earlier else self.drop_reason

    def must_be_kept(self) -> bool:
        """Return whether the entry must stay in its source queue, because no queue has a copy.

        A copy for another node does not count once its target is deleted: it may not have arrived.
        """
        queue = self.queue
        if not queue.rules.keeps_dead_letters or queue.deleted or self.reason == MAXLEN:
            return False
        return not self.served_earlier and all(
            target.deleted and target.role != SOLE_REPLICA for target in self.served
        )


@final
class OutgoingLetter:
    """One copy of a dead letter, addressed to the queue `target`.

    If the queue rejects the copy, the copy is retried if `may_wait` is set and dropped otherwise.
    `may_be_duplicate` is set if the queue may have received the copy before.
    """

    __slots__ = ("may_be_duplicate", "may_wait", "message", "pending", "target")

    def __init__(
        self, pending: PendingDeadLetter, message: Message, target: Queue, may_wait: bool
    ) -> None:
        self.pending = pending
        self.message = message
        self.target = target
        self.may_wait = may_wait
        self.may_be_duplicate = False


@final
class LetterFanOut:
    """A dead letter that has more targets than one turn serves, and the offset of the next one.

    The remaining targets count as one of `pending.copies_pending`.
    """

    __slots__ = ("may_wait", "message", "offset", "pending", "targets")

    def __init__(
        self, pending: PendingDeadLetter, message: Message, targets: list[Queue], may_wait: bool
    ) -> None:
        self.pending = pending
        self.message = message
        self.targets = targets
        self.may_wait = may_wait
        self.offset = 0

    def is_finished(self) -> bool:
        return self.offset >= len(self.targets)

    def take_targets(self, count: int) -> list[Queue]:
        """Return the next targets, without those that have been deleted meanwhile."""
        start = self.offset
        self.offset += count
        targets = [target for target in self.targets[start : self.offset] if not target.deleted]
        # A queue that has been empty since the routing has turned its expiry checks off again.
        expect_expiry(self.message, targets)
        return targets
