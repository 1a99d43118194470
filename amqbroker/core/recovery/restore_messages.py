"""Loads the entries that were recovered from the journal into their queue."""

from amqbroker.core.recovery.carry_over import CarryOver, take_stored_record
from amqbroker.core.serving import load_serving
from amqbroker.message import Entry
from amqbroker.queues.deduplication.public import deduplication_of
from amqbroker.queues.entry import QueueEntry
from amqbroker.queues.limits.public import trust_stored_deadline
from amqbroker.queues.line import Line
from amqbroker.queues.paging.damage import has_other_source
from amqbroker.queues.queue import Queue
from amqbroker.queues.replication.horizon import restore_horizon
from amqbroker.queues.replication.replica import restore_entries
from amqbroker.queues.states import held_count
from amqbroker.queues.statistics.ledger import open_ledger
from amqbroker.queues.streams.public import stream_of


def restore_messages(
    queue: Queue,
    messages: dict[int, list[Entry]],
    *,
    may_have_lost_messages: bool,
    was_clean: bool = False,
    is_restored: bool = False,
) -> None:
    """Move a queue's messages and deduplication ids out of `messages`, which is keyed by log id.

    The queue must have opened its logs, and must be empty. `was_clean` is true if the messages come
    from a clean shutdown, and `is_restored` if they come from a backup or a snapshot.
    """
    # A replicated queue's record is for its next term (cluster/leadership/handover_state.py).
    carry_over = CarryOver(queue, take_stored_record(queue) if queue.placement is None else b"")
    delayed: dict[tuple[int, int], QueueEntry] = {}
    for line in queue.lines():
        entries = [_queue_entry(line, entry) for entry in messages.pop(line.id, [])]
        if line.log is not None:
            line.next_index = line.offered_index = line.doubtful_until = line.log.next_index
        if (stream := stream_of(queue)) is None:
            restore_horizon(line, entries, has_crashed=not (was_clean or may_have_lost_messages))
            trust_stored_deadline(queue, _latest_deadline(line, entries), is_from_peer=False)
            held = [each.key[1] for each in carry_over.delays if each.key[0] == line.id]
            for index, entry in restore_entries(line, entries, held).items():
                delayed[(int(line.id), index)] = entry
        else:
            # Another replica supplies the lost messages, so their offsets must not be skipped.
            must_skip = may_have_lost_messages and not has_other_source(queue)
            stream.recover(entries, must_skip, was_clean=was_clean)
            if is_restored and not has_other_source(queue):
                stream.skip_used_offsets()
            stream.is_restored = is_restored
        if queue.needs_message_checks:
            queue.wake()
    if queue.placement is None:
        is_planned = was_clean and not may_have_lost_messages
        load_serving(queue, len(delayed), is_planned=is_planned, is_paced=False)
        carry_over.restore(delayed)
    else:
        open_ledger(queue, held_count(queue))
    if (cache := deduplication_of(queue)) is not None:
        cache.restore(messages.pop(-queue.id, []))


def _latest_deadline(line: Line, entries: list[QueueEntry]) -> int:
    """Return an upper bound for the deadlines of a line's messages, or 0 if none expires."""
    latest = 0
    for entry in entries:
        latest = max(latest, int(entry.expires_at))
    if line.log is not None:
        for segment in line.log.backlog.segments:
            if segment.expires_from != 0:
                # A segment has no latest deadline if one of its messages never expires.
                latest = max(latest, int(segment.expires_until) or 1 << 62)
    return latest


def _queue_entry(line: Line, entry: Entry) -> QueueEntry:
    restored = QueueEntry(entry.message, line, entry.index)
    restored.expires_at = entry.expires_at
    restored.deliveries = entry.deliveries
    restored.state = entry.state
    restored.file = entry.file
    restored.redelivered = entry.redelivered
    line.memory.hold(entry.message)
    return restored
