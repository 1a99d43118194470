"""Reads paged-out scheduled messages shortly before they are due.

Messages that are due together lie scattered over the segments. The ready list would read them one
after another, and hold up all later messages meanwhile. These reads run in parallel instead.

The results are only a cache: an entry stays paged out until it is due. Whatever is missing then,
because of the size limit or any error, is left to the ready list (queues/paging/page_in.py).
"""

from typing import TYPE_CHECKING, Final, final, override

from mypy_extensions import i64

from amqbroker.message import Message
from amqbroker.queues.entry import QueueEntry
from amqbroker.queues.paging.memory import READ_BYTES, ReadHandler, ReadRequest
from amqbroker.queues.replication.horizon import DUE_STEP_MS
from amqbroker.queues.sorted_entries import SortedEntries
from amqbroker.runtime.scheduler import Budget, Job
from amqbroker.store.format.segment_file import FLAG_REDELIVERED
from amqbroker.store.format.split_block import read_size
from amqbroker.store.segments.backlog import SegmentSlice

if TYPE_CHECKING:
    from amqbroker.queues.context import QueueContext
    from amqbroker.queues.queue import Queue
    from amqbroker.store.segments.segment import Segment

LEAD_MS: Final = 5000
INTERVAL_S: Final = 0.25
READS_MAX: Final = 16
# The caches of a node may together use this fraction of the memory for messages, in addition to it.
MEMORY_DIVISOR: Final = 8
# An estimate for a message's properties and objects.
OVERHEAD_BYTES: Final = 1024
VISIT_COST: Final = 4


@final
class Preloader(Job):
    """Walks through one schedule, LEAD_MS ahead of the clock, and moves its due horizons."""

    def __init__(self, queue: Queue, by_due_time: SortedEntries) -> None:
        super().__init__(queue.context.scheduler.background)
        self._queue = queue
        self._memory = queue.context.memory
        self._by_due_time = by_due_time
        # The due time, line id and index at which the walk continues.
        self._cursor: tuple[int, int, int] = (0, queue.id, 0)
        self._is_walking = False
        self._reserved_bytes: i64 = 0
        # None stands for a message that has not been read.
        self.messages: dict[QueueEntry, Message | None] = {}
        # By file name and offset.
        self.reads: dict[tuple[str, int], BlockRead] = {}

    def expect(self, sleep_ms: i64) -> None:
        """Note that the first message is due after this time."""
        if not self._is_walking:
            self.schedule_at(self._queue.context.now + float(max(sleep_ms - LEAD_MS, 0)) / 1000)

    @override
    def step(self, budget: Budget) -> bool:
        context, first = self._queue.context, self._by_due_time.first()
        system_ms = context.system_ms()
        if first is None or first.due_ms() > system_ms + LEAD_MS:
            self._is_walking = False
            self._cursor = (0, self._queue.id, 0)
            if first is not None:
                self.expect(first.due_ms() + 1 - system_ms)
            return False
        self._is_walking = True
        if first.due_ms() <= system_ms + DUE_STEP_MS:
            for line in self._queue.lines():
                if line.horizon is not None:
                    line.horizon.expect_due(system_ms + DUE_STEP_MS)
        while len(self.reads) < READS_MAX:
            due_ms, line_id, index = self._cursor
            entry = self._by_due_time.first_from(line_id, index, due_ms)
            if entry is None or entry.due_ms() > system_ms + LEAD_MS:
                break
            if not budget.take_one(VISIT_COST):
                return True
            if entry.outstanding and entry not in self.messages and not self._add(entry):
                break
            self._cursor = (entry.due_ms(), entry.queue_id, entry.index + 1)
        self.schedule_at(context.now + INTERVAL_S)
        return False

    def _add(self, entry: QueueEntry) -> bool:
        """Begin to cache a message. Return False if there is no room."""
        memory, backlog = self._memory, entry.line.backlog
        if memory.preloaded_bytes + _size_of(entry) > memory.bytes_max // MEMORY_DIVISOR:
            return False
        self._reserve(_size_of(entry))
        if not entry.message.is_evicted():
            # It may yet be paged out together with its neighbours.
            self.messages[entry] = entry.message
            return True
        self.messages[entry] = None
        segment = None if backlog is None else backlog.segment_with_copy(entry.index)
        if segment is not None and segment.can_reread():
            self.read(entry, segment, READ_BYTES)
        return True

    def _reserve(self, size: i64) -> None:
        self._reserved_bytes += size
        self._memory.preloaded_bytes += size

    def read(self, entry: QueueEntry, segment: Segment, length_max: i64) -> None:
        """Start or join a read at the last seek point before a message."""
        offset = segment.offset_of(entry.index)
        key = (segment.name, int(offset))
        if key not in self.reads:
            length = min(segment.offset_after(entry.index) - offset, length_max)
            length = self._memory.outbox.read_length(segment.name, offset, length)
            request = ReadRequest(entry.line, SegmentSlice(segment.name, offset, length, 0))
            self.reads[key] = BlockRead(self, segment)
            request.reader = self.reads[key]
            self._memory.reads.append(request)
        self.reads[key].entries.append(entry)

    def take(self, entry: QueueEntry) -> Message | None:
        """Forget an entry, and return its message if that is cached."""
        if entry not in self.messages:
            return None
        self._reserve(-_size_of(entry))
        return self.messages.pop(entry)

    def close(self) -> None:
        self.cancel()
        self.messages, self.reads = {}, {}
        self._reserve(-self._reserved_bytes)


def _size_of(entry: QueueEntry) -> i64:
    return entry.message.body_bytes() + OVERHEAD_BYTES


@final
class BlockRead(ReadHandler):
    """One read, and the entries that wait for it."""

    def __init__(self, preloader: Preloader, segment: Segment) -> None:
        self._preloader = preloader
        self._segment = segment
        self.entries: list[QueueEntry] = []

    @override
    def should_retry(self, request: ReadRequest) -> bool:
        return False

    @override
    def piece_read(
        self, context: QueueContext, request: ReadRequest, data: bytes | None, reason: str
    ) -> None:
        preloader, segment = self._preloader, self._segment
        if preloader.reads.pop((request.name, int(request.offset)), None) is None:
            return
        preloader.schedule()
        wanted = {int(each.index): each for each in self.entries if each in preloader.messages}
        if not wanted or data is None or read_size(data) < request.length:
            return
        reader = segment.reader(data, request.offset, segment.offset, False, True)
        while reader.next_block():
            if reader.offset < segment.offset_after(reader.last):
                segment.add_block_boundary(reader.last + 1, reader.offset)
            if not wanted or min(wanted) > reader.last:
                continue
            while wanted and (message := reader.next_record()) is not None:
                found = wanted.pop(reader.index, None)
                if found is not None:
                    found.redelivered = found.redelivered or reader.flags & FLAG_REDELIVERED != 0
                    preloader.messages[found] = message
        if reader.findings():
            return
        for entry in wanted.values():
            span = segment.offset_after(entry.index) - request.offset
            is_block_cut = READ_BYTES <= read_size(data) < reader.needed_bytes <= span
            if is_block_cut or segment.offset_of(entry.index) > request.offset:
                preloader.read(entry, segment, max(reader.needed_bytes, READ_BYTES))
