"""Stores the transient messages that a queue held before it began to store them.

Those in memory are journaled. A segment is not rewritten: it is synced, and recorded as having a
stored message at every unsettled index. core/transient_storage.py paces this work.
"""

from typing import Final

from mypy_extensions import i64

from amqbroker.message import ENTRY_OVERHEAD_BYTES, IN_SEGMENT, VOLATILE, WRITTEN, index_of
from amqbroker.queues import events
from amqbroker.queues.due_times import due_times_of
from amqbroker.queues.entry import QueueEntry
from amqbroker.queues.line import Line
from amqbroker.queues.packed_entries import PackedEntries
from amqbroker.queues.queue import Queue
from amqbroker.queues.replication.replica import store_delivery_count
from amqbroker.queues.state_names import DELAYED, SCHEDULED
from amqbroker.store.journal.queue_log import QueueLog
from amqbroker.store.ranges import ranges_of
from amqbroker.store.segments.segment import Segment

# The sync of a segment counts as writing this many more bytes.
SYNC_BYTES: Final = 256 * 1024


def store_transient(queue: Queue, held: list[QueueEntry], allowance: i64) -> i64:
    """Store about `allowance` bytes, and return its remainder. If that is positive, all are stored.

    `held` must have all messages that are neither ready, settled nor packed.
    """
    for line in queue.lines():
        log = line.log
        assert log is not None, line.id
        log.apply_pending_settlements()
        entries = [*line.ready.entries(), *[entry for entry in held if entry.line is line]]
        entries.sort(key=index_of)
        loaded: dict[Segment, list[QueueEntry]] = {}
        for entry in [each for each in entries if not each.is_refused()]:
            segment = log.backlog.segment_with_copy(entry.index)
            if segment is not None:
                loaded.setdefault(segment, []).append(entry)
            elif entry.state == VOLATILE and allowance > 0:
                allowance -= entry.message.cost + ENTRY_OVERHEAD_BYTES
                entry.file = 0
                log.append(entry)
                _store_due_time(entry)
        for each in log.backlog.segments:
            if each.may_have_transient() and allowance > 0:
                allowance -= each.size + SYNC_BYTES
                _store_segment(line, log, each, loaded.get(each, []))
    if allowance > 0:
        queue.notify(events.TransientStored())
    return allowance


def _store_segment(line: Line, log: QueueLog, segment: Segment, entries: list[QueueEntry]) -> None:
    """Store a segment's unread messages, and those that have entries or are packed."""
    for waiting in line.queue.waiting_lists() if line is line.queue.line else []:
        if isinstance(waiting.entries, PackedEntries):
            entries.extend(waiting.entries.mark_durable(segment.first, segment.last))
    live, body_bytes = ranges_of(segment.unread_ranges()), segment.unread_bytes
    for entry in entries:
        live.add(entry.index, entry.index)
        body_bytes += entry.message.body_bytes()
        if entry.state == VOLATILE:
            entry.state, entry.file = WRITTEN, IN_SEGMENT
            _store_due_time(entry)
            if entry.deliveries > 0:
                log.record_requeue(entry)
    for index, count in line.requeue_counts.items():
        if live.contains(index):
            store_delivery_count(line, index, count)
    log.make_durable(segment, live, body_bytes)


def _store_due_time(entry: QueueEntry) -> None:
    queue = entry.line.queue
    has_times = (queue.waiting_in(DELAYED) or queue.waiting_in(SCHEDULED)) is not None
    times = due_times_of(queue) if has_times else None
    if times is not None:
        times.changed(entry)
