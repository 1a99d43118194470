"""Assembles the features of a queue. This is the only module that lists them."""

from typing import TYPE_CHECKING, Final, final, override

from mypy_extensions import i64

from amqbroker.queues import delivery
from amqbroker.queues.dead_letters.backlog import DeadLetterBacklog
from amqbroker.queues.dead_letters.lifecycle import HeldDeadLetters, dead_letter
from amqbroker.queues.deduplication.lifecycle import Deduplication
from amqbroker.queues.diagnosis.lifecycle import Diagnosis, note_discards
from amqbroker.queues.feature import Features
from amqbroker.queues.limits import admission
from amqbroker.queues.limits.idle_timeout import IdleExpiry
from amqbroker.queues.limits.pruner import Pruning, enforce_after_requeue
from amqbroker.queues.rates.queue_rate import RateLimiting
from amqbroker.queues.streams.lifecycle import Streaming
from amqbroker.queues.waiting.lifecycle import Grouping, Retrying, Scheduling, StoredTimes
from amqbroker.queues.waiting.retries import count_attempts
from amqbroker.queues.waiting.schedule import expect_delivery_time

if TYPE_CHECKING:
    from amqbroker.message import Message
    from amqbroker.queues.entry import QueueEntry
    from amqbroker.queues.queue import Queue


@final
class _Assembly(Features):
    @override
    def run_pass(self, queue: Queue) -> bool:
        return delivery.run_pass(queue)

    @override
    def allows_direct_delivery(self, queue: Queue) -> bool:
        backlog = queue.find(DeadLetterBacklog)
        return backlog is None or backlog.allows_direct_delivery()

    @override
    def enqueue(self, queue: Queue, message: Message, flags: i64, *, has_limits: bool) -> i64:
        if has_limits:
            return admission.enqueue(queue, message, flags)
        return admission.enqueue_ignoring_limits(queue, message)

    @override
    def prepare_for(self, queue: Queue, message: Message) -> None:
        expect_delivery_time(queue, message)

    @override
    def discard(self, queue: Queue, entries: list[QueueEntry], reason: int) -> None:
        note_discards(queue, entries, reason)
        dead_letter(queue, entries, reason)

    @override
    def count_attempts(
        self, queue: Queue, entries: list[QueueEntry], failed: bool, is_attempt: bool
    ) -> list[QueueEntry]:
        return count_attempts(queue, entries, failed, is_attempt)

    @override
    def enforce_limits(self, queue: Queue, entries: list[QueueEntry]) -> None:
        enforce_after_requeue(queue, entries)


# The features get each event in this order. Add a new one at the end, unless another needs it.
FEATURES: Final[Features] = _Assembly(
    [
        # Dead letters precede delays, because the record of an earlier delay may still list them.
        HeldDeadLetters(),
        RateLimiting(),
        # A new group header ends the delays that remain after a change of the backoff.
        Retrying(),
        Grouping(),
        # Stored times precede the schedule, which reads the headers of the remaining messages.
        StoredTimes(),
        Scheduling(),
        Pruning(),
        IdleExpiry(),
        Deduplication(),
        Streaming(),
        Diagnosis(),
    ]
)
