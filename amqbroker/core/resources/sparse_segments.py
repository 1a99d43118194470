"""Frees the disk space of settled messages that share a segment with a few waiting ones.

Each replica compacts its own segments, one at a time:

1. It reads the unsettled messages.
2. It writes them to a new file, which the journal does not mention yet. A restart would delete it.
3. Once that is synced, one atomic batch replaces the old segment with the new one.
4. It deletes the old file a little later, so that reads in flight can finish.

Any obstacle abandons the attempt. Damage is left to the readers that can report and repair it.
"""

from typing import TYPE_CHECKING, Final, final, override

from mypy_extensions import i64

from amqbroker.message import WRITTEN, Entry
from amqbroker.queues.dead_letters.public import DeadLetterBacklog
from amqbroker.queues.due_times import has_due_times
from amqbroker.queues.paging.memory import READ_BYTES, ReadHandler, ReadRequest
from amqbroker.runtime.scheduler import Budget, Job
from amqbroker.runtime.timers import TimerTarget
from amqbroker.store.format.records import FILE_HEADER_BYTES
from amqbroker.store.format.segment_file import FLAG_REDELIVERED
from amqbroker.store.format.split_block import read_size
from amqbroker.store.journal.local_records import sync_settlements
from amqbroker.store.segments.backlog import SegmentSlice

if TYPE_CHECKING:
    from amqbroker.core.broker import Broker
    from amqbroker.queues.context import QueueContext
    from amqbroker.queues.line import Line
    from amqbroker.queues.queue import Queue
    from amqbroker.store.segments.outbox import SegmentOutbox
    from amqbroker.store.segments.segment import Segment

SWEEP_INTERVAL_S: Final = 5.0
POLL_INTERVAL_S: Final = 0.1
DELETION_DELAY_S: Final = 5.0
# A segment is sparse if at most this fraction of it is unsettled.
SPARSE_DIVISOR: Final = 4
# Segments below this fraction of the maximum size are left alone.
SMALL_DIVISOR: Final = 64


def _is_sparse(segment: Segment, outbox: SegmentOutbox) -> bool:
    share = segment.live() * SPARSE_DIVISOR
    # The number of records in a recovered segment is unknown, because `count` includes its holes.
    records = segment.messages if segment.messages > 0 else segment.count
    return (
        0 < share <= records
        and segment.size >= outbox.size_max // SMALL_DIVISOR
        and segment.body_bytes // segment.count * share <= segment.size
    )


def _is_replaceable(line: Line, segment: Segment) -> bool:
    """Return whether a segment is intact and written, and has no ready or transient message."""
    log, dead_letters = line.log, line.queue.find(DeadLetterBacklog)
    return (
        log is not None
        and log.backlog.segment_of(segment.first) is segment
        and segment.unread == 0
        and segment.knows_holes()
        and segment.readable_bytes == segment.size
        and not segment.is_damaged
        and (dead_letters is None or dead_letters.loader is None)
    )


@final
class SparseSegments(Job):
    """Sweeps a node's segments after writes, and compacts those that are sparse twice in a row."""

    def __init__(self, broker: Broker) -> None:
        super().__init__(broker.scheduler.background)
        self._broker = broker
        self._queues: list[Queue] = []
        self._unvisited: list[tuple[Line, Segment]] = []
        # The names of the sparse segments of this sweep, and of the previous one.
        self._sparse: set[str] = set()
        self._sparse_before: set[str] = set()
        self._is_sweeping = False
        self._rewrite: SegmentRewrite | None = None

    def prepare_batch(self) -> None:
        """Add a pending replacement to the batch that is about to be taken."""
        if self._rewrite is not None and self._rewrite.is_written():
            self._rewrite.commit()
            self.schedule()
        elif self._broker.memory.outbox.in_use and not self._is_sweeping:
            self.schedule_at(self._broker.now + SWEEP_INTERVAL_S)

    @override
    def step(self, budget: Budget) -> bool:
        broker = self._broker
        if not self._is_sweeping:
            self._is_sweeping = True
            self._queues = [
                each
                for each in broker.all_queues()
                if each.rules.schedule_header
                or each.rules.backoff is not None
                or has_due_times(each)
            ]
            self._sparse_before, self._sparse = self._sparse, set()
        while budget.take_one():
            if self._rewrite is not None and self._rewrite.poll():
                self.schedule_at(broker.now + POLL_INTERVAL_S)
                return False
            self._rewrite = None
            if self._unvisited:
                line, segment = self._unvisited.pop()
                self._visit(line, segment)
            elif self._queues:
                self._list_segments(self._queues.pop())
            else:
                self._is_sweeping = False
                self.cancel()
                if self._sparse:
                    self.schedule_at(broker.now + SWEEP_INTERVAL_S)
                return False
        return True

    def _list_segments(self, queue: Queue) -> None:
        if queue.stream is None:
            for line in queue.lines():
                if line.log is not None:
                    self._unvisited.extend([(line, each) for each in line.log.backlog.segments])

    def _visit(self, line: Line, segment: Segment) -> None:
        if _is_sparse(segment, line.memory.outbox) and _is_replaceable(line, segment):
            self._sparse.add(segment.name)
            if segment.name in self._sparse_before and _can_write(self._broker):
                self._rewrite = SegmentRewrite(self._broker, line, segment)


def _can_write(broker: Broker) -> bool:
    journal = broker.journal
    return not (journal.broken or journal.is_disk_full() or broker.alarms.is_disk_low_or_full())


@final
class SegmentRewrite(ReadHandler):
    """The compaction of one segment."""

    def __init__(self, broker: Broker, line: Line, segment: Segment) -> None:
        assert line.log is not None, line.id
        self._broker = broker
        self._line = line
        self._log = line.log
        self._old = segment
        self._new: Segment | None = None
        self._entries: list[Entry] = []
        self._kept_bytes: i64 = 0
        self._is_over = False
        if self._log.backlog.open_segment() is segment:
            self._log.backlog.seal()
        self._read(FILE_HEADER_BYTES, READ_BYTES)

    def _is_possible(self) -> bool:
        if not (_can_write(self._broker) and _is_replaceable(self._line, self._old)):
            self._end()
        return not self._is_over

    def _end(self) -> None:
        if self._new is not None:
            self._line.memory.outbox.unlink(self._new)
            self._new = None
        self._is_over = True

    def _give_up(self) -> None:
        """End, and have the segment count as dense until most of its messages have left."""
        self._old.messages = self._old.live()
        self._end()

    def poll(self) -> bool:
        """Request the batch for `commit` when it is time. Return whether work remains."""
        if self._is_possible() and self.is_written():
            sync_settlements(self._broker.journal)
        return not self._is_over

    def _read(self, offset: i64, length: i64) -> None:
        piece = SegmentSlice(self._old.name, offset, min(length, self._old.size - offset), 0)
        request = ReadRequest(self._line, piece)
        request.reader = self
        self._line.memory.reads.append(request)

    @override
    def should_retry(self, request: ReadRequest) -> bool:
        return False

    @override
    def piece_read(
        self, context: QueueContext, request: ReadRequest, data: bytes | None, reason: str
    ) -> None:
        if not self._is_possible():
            return
        if data is None or read_size(data) < request.length:
            self._give_up()
            return
        old = self._old
        reader = old.reader(data, request.offset, old.size, False, True)
        while reader.next_block():
            if old.settled.covers(reader.first, reader.last):
                continue
            while (message := reader.next_record()) is not None:
                if reader.index <= old.last and not old.settled.contains(reader.index):
                    entry = Entry(message, old.queue_id, reader.index)
                    entry.state = WRITTEN
                    entry.expires_at = reader.expires_at
                    entry.deliveries = reader.deliveries
                    entry.redelivered = reader.flags & FLAG_REDELIVERED != 0
                    self._entries.append(entry)
                    self._kept_bytes += len(message.body)
        if reader.findings() or 2 * self._kept_bytes > old.size:
            self._give_up()
        elif reader.offset < old.size:
            self._read(reader.offset, max(reader.needed_bytes, READ_BYTES))
        elif self._entries:
            self._new = self._log.backlog.write_copy(self._line.memory.writer, self._entries)
            self._entries = []
        else:
            self._give_up()

    def is_written(self) -> bool:
        return self._new is not None and self._new.readable_bytes == self._new.size

    def commit(self) -> None:
        """Replace the old segment. The next batch must be taken before anything else happens."""
        old, new, log = self._old, self._new, self._log
        if new is None or not self._is_possible():
            return
        for first, last in old.settled.intersection(new.first, new.last):
            new.settled.add(first, last)
        # A mirror may have received a settled message again, which must not be settled with it.
        is_overlaid = log.observer is not None and log.observer.has_any(old.first, old.last)
        if is_overlaid or new.is_damaged or new.live() != old.live():
            self._give_up()
            return
        outbox, context = self._line.memory.outbox, self._broker.context
        outbox.pin(old)
        context.timers.set(context.now + DELETION_DELAY_S, DelayedDeletion(outbox, old), 0)
        log.backlog.replace(old, new)
        log.settle_ranges(new.settled.items())
        log.journal.make_atomic()
        self._new = None
        self._end()


@final
class DelayedDeletion(TimerTarget):
    """A timer that deletes the file of a replaced segment."""

    def __init__(self, outbox: SegmentOutbox, segment: Segment) -> None:
        self._outbox = outbox
        self._segment = segment

    @override
    def on_timer(self, kind: int, now: float) -> None:
        self._outbox.unpin(self._segment)
