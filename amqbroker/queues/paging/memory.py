"""Memory accounting for messages, and the choice of which lines to page out.

`Memory.bytes` is exact. A message counts once, however many queues hold it, from when it is first
enqueued until the last queue settles it or pages it out. Unacknowledged messages count too. If one
is paged out (core/resources/page_out.py), its entry stays in its queue and channel, and is counted
in `evicted_unacked_count` instead.

A line's tail is paged out, oldest messages first, when it grows too long. If all messages together
exceed `bytes_max`, tails are paged out starting with the longest. Each journal batch takes only a
limited amount, which keeps turns short. If a line already has a long backlog on disk, its tail is
paged out as soon as it is worth a write, so that new messages go directly to a segment and bypass
the journal.

Messages being written count at their encoded size until the write completes; if it fails, they are
read back from memory. Publishers are blocked while paging cannot keep up. Reads complete
asynchronously through `Node.messages_read`, and delay only the queue that requested them.
"""

from typing import TYPE_CHECKING, Final, final

from librt.strings import BytesWriter
from mypy_extensions import i64

from amqbroker.message import ENTRY_OVERHEAD_BYTES, Entry, Message, evicted_message
from amqbroker.queues.frameworks import eta_of, eta_placeholder
from amqbroker.queues.header_times import NO_TIME
from amqbroker.queues.paging.buffers import ReadBuffers
from amqbroker.store.format.segment_file import SegmentWriter
from amqbroker.store.segments.backlog import SegmentSlice
from amqbroker.store.segments.outbox import (
    SEGMENT_MESSAGES_MAX,
    SEGMENT_SIZE_MAX,
    SegmentOutbox,
)

if TYPE_CHECKING:
    from amqbroker.queues.context import QueueContext
    from amqbroker.queues.entry import QueueEntry
    from amqbroker.queues.line import Line

MIB: Final = 1024 * 1024
QUEUE_BYTES_MAX: Final = 128 * MIB
# A line's tail is paged out at a lower threshold if its average message is larger than this.
LARGE_MESSAGE_BYTES: Final = 64 * 1024
# The paging threshold for a tail of large messages.
LARGE_TAIL_BYTES_MAX: Final = 4 * MIB
# If a line has a long backlog on disk, its in-memory tail is paged out at this size.
EAGER_SPILL_BYTES: Final = 256 * 1024
# Queues that grow evenly reach that size together. Beyond this number, their writes are spread over
# several batches.
EAGER_WRITES_MAX: Final = 2
# Under memory pressure, read-ahead and requeued messages beyond this size are evicted even if they
# are about to be used.
HEAD_BYTES_MAX: Final = 16 * MIB
# Lines share half of the memory for such messages, but each may keep one small read.
HEAD_SHARE_BYTES_MIN: Final = 128 * 1024
# The size of the requeued and read-ahead messages that are paged out in one turn.
REQUEUED_BATCH_BYTES: Final = 3 * MIB
HEAD_EVICTION_MIN_BYTES: Final = 64 * 1024
REPLICA_JOURNAL_BYTES_MAX: Final = 8 * MIB
# The number or the size of requeued or unacknowledged messages that justifies a new segment.
SEGMENT_MESSAGES_MIN: Final = 256
SEGMENT_BYTES_MIN: Final = 128 * 1024
# The base budget for paging in one journal batch. Messages that the batch would have journaled
# anyway do not count against it.
SPILL_BYTES: Final = 4 * MIB
# The minimum paging budget. Writing even to a disk that seems full ensures that the error is
# detected and reported.
SPILL_BYTES_MIN: Final = 64 * 1024
# Paging uses at most half of the free disk space, because journal files are deleted only after
# their messages have been copied.
FREE_SPACE_DIVISOR: Final = 2
UNKNOWN_FREE_SPACE: Final = 1 << 60
SPILL_WRITES_MAX: Final = 32
# The maximum number of messages paged out in one batch, which takes a few milliseconds.
SPILL_COUNT_MAX: Final = 8_192
# Under memory pressure, paging continues until a quarter of the memory limit is free.
HEADROOM_DIVISOR: Final = 4
# If nothing can be paged out, the next attempt waits until usage has grown by 1/128 of the memory
# limit.
PAGING_RETRY_DIVISOR: Final = 128
# A round of paging visits every queue. The next one therefore also waits for this much growth per
# full hundred of queues.
PAGING_RETRY_BYTES_PER_100_QUEUES: Final = 25 * 1024
# The maximum size of a segment read.
READ_BYTES: Final = 256 * 1024
# The same while memory is ample, on a file system where every read needs a thread.
THREADED_READ_BYTES: Final = MIB
# A line starts its next read when its buffered messages fall below this size.
READ_AHEAD_BYTES: Final = 2 * MIB
# The size of a line's first read, which is small so that many lines with busy consumers do not fill
# the memory. Under memory pressure, every read has this size.
SMALL_READ_BYTES: Final = 64 * 1024
# Paged-out messages up to this body size share one placeholder object per size.
SHARED_PLACEHOLDER_SIZE_MAX: Final = 16 * 1024
# A group needs this many blocked messages to have them packed. In a shorter one, most of the memory
# belongs to the group itself.
PACKED_GROUP_MIN: Final = 64
# Messages that will wait for long are paged out in portions of this size.
LONG_WAIT_BYTES: Final = 4 * MIB
UNACKED_SCAN_MAX: Final = 4_096
# Returned by `Line.spill` when there is nothing left to page out.
NOTHING_TO_SPILL: Final = -1


class ReadHandler:
    """A callback interface for segment reads that do not refill a queue's ready list."""

    def should_retry(self, request: ReadRequest) -> bool:
        """Return whether a failed read should be retried."""
        raise NotImplementedError

    def piece_read(
        self, context: QueueContext, request: ReadRequest, data: bytes | None, reason: str
    ) -> None:
        """Handle a completed read. If it failed, `data` is None and `reason` describes the
        error.
        """
        raise NotImplementedError

    def evict(self) -> None:
        """Free a piece that was requested through `ReadBuffers`, and release it there."""
        raise NotImplementedError


class HeldIndexes:
    """The indexes of messages that are in memory but not ready, which no new segment may span."""

    def of_line(self, line_id: i64) -> list[int]:
        """Return one line's indexes. The first call may visit every held message."""
        raise NotImplementedError


class FileRead:
    """A request to read part of a file. The result is passed to `Node.messages_read`."""

    def __init__(self, name: str, offset: i64, length: i64) -> None:
        self.name = name
        self.offset: i64 = offset
        self.length: i64 = length


@final
class ReadRequest(FileRead):
    """A request to read part of a segment for its queue."""

    def __init__(self, line: Line, piece: SegmentSlice) -> None:
        super().__init__(piece.name, piece.offset, piece.length)
        self.line = line
        self.generation: i64 = piece.generation
        self.attempts = 1
        # The handler for the data, or None if the data refills the line's ready list.
        self.reader: ReadHandler | None = None


@final
class Memory:
    """The message memory accounting and paging state of one node. `outbox` is shared with the
    journal.
    """

    def __init__(self, outbox: SegmentOutbox, bytes_max: i64 = QUEUE_BYTES_MAX) -> None:
        self.bytes: i64 = 0
        self.bytes_max: i64 = bytes_max
        # The minimum number of bytes worth evicting from a line's head.
        self.head_eviction_min_bytes: i64 = HEAD_EVICTION_MIN_BYTES
        self.requeued_batch_bytes: i64 = REQUEUED_BATCH_BYTES
        # The minimum number of messages that justifies a new segment.
        self.segment_messages_min: i64 = SEGMENT_MESSAGES_MIN
        # The maximum number of a line's unacknowledged messages examined in one paging pass, oldest
        # first.
        self.unacked_scan_max: i64 = UNACKED_SCAN_MAX
        # The size at which a mirror moves a line's messages from the journal to segments.
        self.replica_journal_bytes_max: i64 = REPLICA_JOURNAL_BYTES_MAX
        # The minimum tail size worth appending to a backlog on disk.
        self.eager_spill_bytes: i64 = EAGER_SPILL_BYTES
        # The maximum number of bytes that may be paged out at once, given the free disk space.
        self.disk_budget: i64 = UNKNOWN_FREE_SPACE
        # The size of the encoded segment data that is not yet on disk (included in `bytes`).
        self.writing_bytes: i64 = 0
        # The portion of `writing_bytes` whose batch has not been taken for writing yet.
        self.next_batch_bytes: i64 = 0
        # The size of the unacknowledged messages to evict once written (included in `bytes`).
        self.unacked_writing_bytes: i64 = 0
        self.read_bytes: i64 = READ_BYTES
        self.outbox = outbox
        self.writer = SegmentWriter()
        self.stamp_buffer = BytesWriter()
        # The lines that are being paged out.
        self.spilling_lines: list[Line] = []
        # The reads that the I/O layer has not started yet.
        self.reads: list[FileRead] = []
        # Lines with a long backlog on disk and a tail that is worth writing.
        self.backlogged_lines: list[Line] = []
        # Whether a line with a long backlog on disk has had a tail since the last batch was taken.
        self.is_backlog_growing = False
        # The lines with segment data in the next journal batch.
        self.next_batch_lines: list[Line] = []
        # The lines with segment data in the batch that is being written.
        self.writing_lines: list[Line] = []
        # The number of outstanding entries whose messages are paged out.
        self.evicted_unacked_count: i64 = 0
        # Whether more outstanding messages must be paged out.
        self.is_evicting_unacked = False
        # Set during a memory alarm, and while a large body lacks memory (flow/large_bodies.py).
        self.is_scarce = False
        # Whether paging out all messages would clear the current memory alarm.
        self.sustains_alarm = False
        self.is_disk_low = False  # If set, `spilling_lines` wait, and free nothing.
        self.huge_read_count = 0  # The reads from disk during which large uploads pause.
        # The lines to page out next: the estimated number of held messages, by line id.
        self.lines_to_evict: dict[int, int] = {}
        # Likewise, the lines whose scheduled or blocked messages are paged out without memory
        # pressure.
        self.lines_with_long_waits: dict[int, int] = {}
        # The size of the caches of queues/waiting/preload.py (not included in `bytes`).
        self.preloaded_bytes: i64 = 0
        # Likewise for queues/waiting/group_cache.py.
        self.group_cache_bytes: i64 = 0
        self.packed_group_min: i64 = PACKED_GROUP_MIN
        # How much less memory the packed entries take than objects (queues/packed_entries.py).
        self.saved_by_packing: i64 = 0
        self._placeholders: dict[int, Message] = {}
        # Paging is not attempted again until usage exceeds this many bytes. The threshold follows
        # the usage down, at the distance of `_retry_growth`.
        self._retry_growth: i64 = 0
        self._retry_above_bytes: i64 = 0
        self.stream_buffers = ReadBuffers(self)

    def hold(self, message: Message) -> None:
        """Account for a new entry that references this message."""
        holders = message.holders
        message.holders = holders + 1
        if holders == 0:
            self.bytes += message.cost
        self.bytes += ENTRY_OVERHEAD_BYTES

    def release(self, message: Message) -> None:
        """Account for the removal of an entry that references this message."""
        holders = message.holders - 1
        message.holders = holders
        if holders == 0:
            self.bytes -= message.cost
        self.bytes -= ENTRY_OVERHEAD_BYTES

    def unload(self, entry: QueueEntry) -> None:
        """Evict the message of an outstanding entry, replacing it with a placeholder. The message
        must be on disk.
        """
        message = entry.message
        self.release(message)
        size: i64 = len(message.body)
        # A task that a worker holds before its `eta` has neither been attempted nor hung.
        eta_ms = eta_of(message) if _is_delivered(entry) else NO_TIME
        entry.message = (
            self.placeholder(size) if eta_ms == NO_TIME else eta_placeholder(size, eta_ms)
        )
        self.evicted_unacked_count += 1

    def placeholder(self, size: i64) -> Message:
        """Return a placeholder for a paged-out message with this body size."""
        placeholder = self._placeholders.get(size)
        if placeholder is None:
            placeholder = evicted_message(size)
            if size <= SHARED_PLACEHOLDER_SIZE_MAX:
                self._placeholders[size] = placeholder
        return placeholder

    # Choosing what to page out.

    def set_free_space(self, free_bytes: i64) -> None:
        """Derive the paging budget from the free disk space."""
        self.disk_budget = max(free_bytes // FREE_SPACE_DIVISOR, SPILL_BYTES_MIN)

    def justifies_segment(self, entries: list[Entry]) -> bool:
        """Return whether requeued or unacknowledged messages are worth a segment of their own."""
        if len(entries) >= self.segment_messages_min:
            return True
        return sum([entry.message.cost for entry in entries]) >= SEGMENT_BYTES_MIN

    def check_tail(self, line: Line) -> None:
        """Schedule a line's tail for paging if it has grown too long."""
        ready = line.ready
        cost = ready.tail_cost()
        extends_backlog = ready.is_paged and cost > 0 and line.is_far_behind()
        if extends_backlog:
            self.is_backlog_growing = True
        if cost > self.eager_spill_bytes:
            count = ready.tail_count()
            if cost > SEGMENT_SIZE_MAX or count > SEGMENT_MESSAGES_MAX:
                self.spill(line, SEGMENT_SIZE_MAX // 2)
            elif cost > LARGE_TAIL_BYTES_MAX and cost > count * LARGE_MESSAGE_BYTES:
                self.spill(line, 0)
            if extends_backlog:
                self.backlogged_lines.append(line)

    def spill(self, line: Line, keep_bytes: i64) -> None:
        """Schedule a line's tail to be paged out until at most `keep_bytes` remain."""
        if line.spill_target_bytes < 0:
            self.spilling_lines.append(line)
            line.spill_target_bytes = keep_bytes
        elif keep_bytes < line.spill_target_bytes:
            line.spill_target_bytes = keep_bytes

    def _resident_bytes(self) -> i64:
        """Return the size of the messages that are not being written to segments, plus the room
        that they must leave while memory is scarce.
        """
        size = self.bytes - self.writing_bytes - self.unacked_writing_bytes
        if self.sustains_alarm:
            return size + self.bytes_max
        return size + self.bytes_max * 3 // 4 if self.is_scarce else size

    def needs_paging(self) -> bool:
        """Return whether memory is over the limit and a new round of paging should start."""
        resident = self._resident_bytes()
        if resident <= self.bytes_max:
            self._retry_above_bytes = 0
            return False
        if resident <= self._retry_above_bytes:
            self._retry_above_bytes = min(self._retry_above_bytes, resident + self._retry_growth)
            return False
        return not self._is_paging()

    def _is_paging(self) -> bool:
        return self.is_evicting_unacked or (bool(self.spilling_lines) and not self.is_disk_low)

    def blocks_publishers(self) -> bool:
        """Return whether publishers must be blocked because paging cannot keep up with them."""
        if self.bytes <= self.bytes_max:
            return False
        return self.writing_bytes > 0 or bool(self.spilling_lines) or self.is_evicting_unacked

    def excess_bytes(self) -> i64:
        """Return the number of bytes to free under memory pressure."""
        return self._resident_bytes() - self.bytes_max + self.bytes_max // HEADROOM_DIVISOR

    def spill_longest_tails(self, lines: list[Line]) -> i64:
        """Schedule the longest tails for paging. Return how many more bytes must be freed
        elsewhere.
        """
        excess = self.excess_bytes()
        lines.sort(key=tail_cost, reverse=True)
        for line in lines:
            cost = line.ready.tail_cost()
            if excess <= 0 or cost == 0:
                break
            self.spill(line, 0)
            excess -= cost
        return self.excess_bytes() if self.is_disk_low else excess

    def page_out_heads(
        self, lines: list[Line], excess: i64, held: HeldIndexes, can_write: bool
    ) -> bool:
        """Page out requeued messages, and messages read ahead for busy consumers, to free `excess`
        bytes. Return True if this stopped after one turn's share.
        """
        lines = [line for line in lines if head_cost(line) >= self.head_eviction_min_bytes]
        share = max(self.bytes_max // (2 * len(lines) + 1), HEAD_SHARE_BYTES_MIN)
        lines = [line for line in lines if not _keeps_head(line, share)]
        lines.sort(key=head_cost, reverse=True)
        batch_bytes = self.requeued_batch_bytes
        total: i64 = 0
        for line in lines:
            if total >= excess:
                break
            if total >= batch_bytes:
                return True
            size = line.ready.head_memory_bytes()
            freed = line.page_out_head(held, can_write, batch_bytes)
            if size > batch_bytes and freed < size:
                if freed * 2 > batch_bytes:
                    return True
                # Most of these messages must stay in memory. They must not shield the older ones.
                freed += line.page_out_head(held, can_write, size)
            total += freed
        return False

    def end_paging_round(self, is_unfinished: bool = False, queue_count: i64 = 0) -> None:
        """End a round of paging. If the round found nothing to page out, postpone the next round
        until memory usage has grown.
        """
        resident = self._resident_bytes()
        is_paging = is_unfinished or self._is_paging()
        self._retry_growth = max(
            self.bytes_max // PAGING_RETRY_DIVISOR,
            queue_count // 100 * PAGING_RETRY_BYTES_PER_100_QUEUES,
        )
        self._retry_above_bytes = 0 if is_paging else resident + self._retry_growth

    def write_spills(self) -> None:
        """Page out the tails that `spill` scheduled, as far as the next journal batch's budget
        allows.
        """
        resident = self._resident_bytes()
        budget = max(SPILL_BYTES, (resident - self.bytes_max) // HEADROOM_DIVISOR)
        budget = min(budget, self.disk_budget)
        writes = SPILL_WRITES_MAX
        count: i64 = SPILL_COUNT_MAX
        for line in self.next_batch_lines:
            if line.queue.stream is None:
                line.write_tail()
            if line.log is not None and line.log.observer is not None:
                line.log.observer.finish_batch()
        while self.spilling_lines and budget > 0 and writes > 0 and count > 0:
            line = self.spilling_lines[0]
            extra: i64 = NOTHING_TO_SPILL
            if not line.queue.deleted:
                before = line.ready.on_disk_count
                extra = line.spill(min(budget, SPILL_BYTES), count)
                count -= line.ready.on_disk_count - before
                # A mirror or a stream has no tail.
                observer = None if line.log is None else line.log.observer
                size: i64 = 0 if observer is None else observer.page_out()
                if size > 0:
                    extra = size
            if extra == NOTHING_TO_SPILL:
                line.spill_target_bytes = -1
                del self.spilling_lines[0]
            else:
                budget -= extra
                writes -= 1

    def write_backlogged_tails(self, can_write: bool) -> None:
        """At the end of a turn, page out the newest messages of each line that has a long backlog
        on disk. Messages that cannot be written now are scheduled for a later batch.
        """
        lines = self.backlogged_lines
        self.backlogged_lines = []
        for line in lines:
            has_room = line.is_in_next_batch or len(self.next_batch_lines) < EAGER_WRITES_MAX
            if can_write and has_room:
                line.write_tail()
            if line.ready.tail_cost() > self.eager_spill_bytes:
                self.spill(line, 0)

    def add_to_next_batch(self, line: Line, size: i64) -> None:
        """Account for `size` bytes of a line's segment data that were added to the next batch."""
        self.bytes += size
        self.writing_bytes += size
        self.next_batch_bytes += size
        if not line.is_in_next_batch:
            line.is_in_next_batch = True
            self.next_batch_lines.append(line)

    def batch_taken(self) -> None:
        """Record that the pending segment data is now in the batch being written."""
        for line in self.next_batch_lines:
            line.is_in_next_batch = False
        self.writing_lines.extend(self.next_batch_lines)
        self.next_batch_lines = []
        self.next_batch_bytes = 0
        self.is_backlog_growing = False

    def batch_finished(self, is_on_disk: bool) -> None:
        """Handle the end of a batch write. If the disk has failed permanently, the segment data
        stays in memory and is read from there.
        """
        if is_on_disk:
            self.bytes -= self.writing_bytes - self.next_batch_bytes
        else:
            self.batch_taken()
        self.writing_bytes = self.next_batch_bytes
        written_lines = self.writing_lines
        self.writing_lines = []
        for line in written_lines:
            line.finish_unacked_writes()
            line.queue.wake()

    def read_length(self) -> i64:
        """Return the maximum size of a read in bytes."""
        if self.bytes > self.bytes_max:
            return SMALL_READ_BYTES
        is_ample = 2 * (self.bytes + self.read_bytes) < self.bytes_max
        return self.read_bytes if is_ample else min(self.read_bytes, READ_BYTES)

    def read_ahead_bytes(self) -> i64:
        """Return the size in bytes up to which a line buffers messages by reading ahead."""
        return 0 if self.bytes > self.bytes_max else READ_AHEAD_BYTES


def tail_cost(line: Line) -> int:
    """Return the size of a line's tail, as a sort key for paging."""
    return line.ready.tail_cost()


def head_cost(line: Line) -> int:
    """Return the size of a line's read-ahead and requeued messages."""
    return line.ready.head_memory_bytes()


def _keeps_head(line: Line, share: i64) -> bool:
    """Return whether a line's head is small enough to stay for the consumers, expiry or length
    limit that would soon read it back.
    """
    queue, cost = line.queue, head_cost(line)
    is_small = cost <= HEAD_BYTES_MAX and (cost <= share or queue.is_scheduled)
    return is_small and (queue.needs_message_checks or queue.consumers.needs_head())


def _is_delivered(entry: QueueEntry) -> bool:
    """Return whether a client may hold an outstanding entry, through a consumer or `basic.get`."""
    queue = entry.line.queue
    if entry.consumer is not None or queue.traffic.gets == 0:
        return entry.consumer is not None
    return not any(each.entries.find(entry.queue_id, entry.index) for each in queue.waiting_lists())
