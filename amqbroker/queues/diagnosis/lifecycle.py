"""How the observations about a queue's consumers respond to its events."""

from typing import final, override

from amqbroker.queues import events
from amqbroker.queues.diagnosis.failures import Failures, ensure_failures
from amqbroker.queues.diagnosis.holds import Holds
from amqbroker.queues.discard import DELIVERY_LIMIT, REJECTED
from amqbroker.queues.entry import QueueEntry
from amqbroker.queues.feature import Feature, Usage
from amqbroker.queues.queue import Queue


def note_discards(queue: Queue, entries: list[QueueEntry], reason: int) -> None:
    """Count discarded messages as failures, if a consumer has caused that."""
    if reason in (REJECTED, DELIVERY_LIMIT) and queue.stream is None and not queue.deleted:
        ensure_failures(queue).discarded(entries, reason == REJECTED)


@final
class Diagnosis(Feature):
    """Failures and long holds. They are not stored, so each leader begins without any."""

    @override
    def handle(self, queue: Queue, event: events.Event) -> None:
        match event:
            case events.Deleting():
                for part in (queue.find(Failures), queue.find(Holds)):
                    if part is not None:
                        queue.served().detach(part)
            case (
                events.RulesChanged()
                | events.LogOpened()
                | events.Started()
                | events.Saving()
                | events.Ended()
                | events.ClockJumped()
                | events.Purged()
                | events.Damaged()
                | events.TransientStored()
                | events.Deleted()
            ):
                pass

    @override
    def add_usage(self, queue: Queue, usage: Usage) -> None:
        """Add nothing, because the observations have a fixed size."""

    @override
    def needs_watching(self, queue: Queue) -> bool:
        return queue.find(Failures) is not None
