"""How a queue discards messages, and how its dead letters respond to its events."""

from typing import cast, final, override

from amqbroker.message import Entry
from amqbroker.queues import events
from amqbroker.queues.dead_letters.backlog import (
    DeadLetterBacklog,
    ensure_dead_letters,
    loading_dead_letters,
)
from amqbroker.queues.dead_letters.checkpoint import (
    DeadLetterCheckpoint,
    store_record,
    stored_record,
)
from amqbroker.queues.dead_letters.resumption import resume_dead_letters
from amqbroker.queues.discard import DROP_REASONS
from amqbroker.queues.entry import QueueEntry
from amqbroker.queues.feature import Feature, Usage
from amqbroker.queues.queue import Queue
from amqbroker.queues.state_names import DEAD_LETTERING
from amqbroker.queues.states import bytes_in, count_in
from amqbroker.queues.statistics import reasons


def dead_letter(queue: Queue, entries: list[QueueEntry], reason: int) -> None:
    """Dead-letter entries at the end of the turn, or drop them if the queue has no exchange."""
    if queue.rules.dead_letter_exchange is not None and not queue.deleted:
        ensure_dead_letters(queue).add(entries, reason)
        return
    drop_reason = reasons.QUEUE_DELETED if queue.deleted else DROP_REASONS[reason]
    for entry in entries:
        entry.line.settle(entry, drop_reason)


@final
class HeldDeadLetters(Feature):
    """The dead letters that a queue still holds. Those that wait for a target belong to the router
    (core/dead_letters/router.py), which the broker tells of the same events.
    """

    @override
    def handle(self, queue: Queue, event: events.Event) -> None:
        backlog = queue.find(DeadLetterBacklog)
        loader = None if backlog is None else backlog.loader
        match event:
            case events.Started():
                _restore_checkpoint(queue)
                resume_dead_letters(queue)
            case events.Ended():
                if loader is not None:
                    loader.close()
            case events.Deleting():
                if loader is not None:
                    loader.pin_unread_segments()
            case (
                events.RulesChanged()
                | events.LogOpened()
                | events.Saving()
                | events.ClockJumped()
                | events.Purged()
                | events.Damaged()
                | events.TransientStored()
                | events.Deleted()
            ):
                pass

    @override
    def add_usage(self, queue: Queue, usage: Usage) -> None:
        usage.messages += count_in(queue, DEAD_LETTERING)
        usage.body_bytes += bytes_in(queue, DEAD_LETTERING)

    @override
    def unlisted_entries(self, queue: Queue) -> list[list[Entry]]:
        return cast("list[list[Entry]]", loading_dead_letters(queue))

    @override
    def redelivered_entries(self, queue: Queue) -> list[QueueEntry]:
        backlog = queue.find(DeadLetterBacklog)
        return [] if backlog is None else backlog.redelivered_entries()

    @override
    def needs_watching(self, queue: Queue) -> bool:
        return queue.find(DeadLetterBacklog) is not None


def _restore_checkpoint(queue: Queue) -> None:
    """Adopt the stored record, after this node has made the queue's messages ready."""
    record = stored_record(queue)
    if record:
        checkpoint = DeadLetterCheckpoint(record)
        checkpoint.prune(queue)
        store_record(queue, checkpoint.encode())
        ensure_dead_letters(queue).restore(checkpoint)
