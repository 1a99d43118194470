"""Reads paged-out messages back from disk so that they can be dead-lettered.

A rejected message may have been paged out while it was unacknowledged (core/resources/page_out.py).
It waits here until it has been read from its segment. Everything that its queue discards later
waits too, so that dead letters keep their order. Reading stays within what
core/dead_letters/router.py can route. Meanwhile an entry still belongs to its source queue, and is
neither ready nor unacknowledged.

If the queue is deleted, its segment files are kept until loading has finished.
"""

from collections import deque
from collections.abc import Iterator
from typing import TYPE_CHECKING, Final, final, override

from mypy_extensions import i64

from amqbroker.message import Message
from amqbroker.queues.discard import (
    NODE_UNROUTED_MAX,
    DiscardBatch,
)
from amqbroker.queues.entry import QueueEntry
from amqbroker.queues.paging.damage import has_other_source
from amqbroker.queues.paging.memory import SMALL_READ_BYTES, ReadHandler, ReadRequest
from amqbroker.queues.paging.page_in import page_in, retry_if_stopped
from amqbroker.queues.statistics import reasons
from amqbroker.runtime import log
from amqbroker.store.format.segment_file import SegmentReader
from amqbroker.store.format.split_block import read_size
from amqbroker.store.segments.backlog import SegmentSlice

if TYPE_CHECKING:
    from amqbroker.queues.context import QueueContext
    from amqbroker.queues.dead_letters.backlog import DeadLetterBacklog
    from amqbroker.queues.line import Line
    from amqbroker.store.segments.segment import Segment

# The maximum number of waiting entries that are matched against the result of one segment read.
LOOKUP_BATCH_SIZE: Final = 4096


@final
class DeadLetterLoader(ReadHandler):
    """Reads a queue's paged-out dead letters from disk. Later dead letters wait too, so that the
    order is preserved.
    """

    def __init__(self, backlog: DeadLetterBacklog) -> None:
        self._backlog = backlog
        self._queue = backlog.queue
        self._discards: deque[DiscardBatch] = deque()
        self._is_reading = False
        # The segments that must outlive the deleted queue, keyed by the line id and index of each
        # paged-out entry.
        self._pinned_segments: dict[tuple[int, int], Segment] = {}

    def add(self, entries: list[QueueEntry], reason: int) -> None:
        """Append discarded entries to the waiting list, and continue loading."""
        last = self._discards[-1] if self._discards else None
        # A nack of many messages discards them one by one.
        if last is not None and last.reason == reason and len(last.entries) < LOOKUP_BATCH_SIZE:
            last.entries.extend(entries)
        else:
            self._discards.append(DiscardBatch(self._queue, list(entries), reason))
        self.resume()

    def entries(self) -> list[QueueEntry]:
        """Return all waiting entries in order."""
        return [entry for entries in self.slices() for entry in entries]

    def slices(self) -> Iterator[list[QueueEntry]]:
        """Yield the waiting entries in order, in slices between which turns may pass."""
        for discard in list(self._discards):
            yield discard.entries[discard.position :]

    def resume(self) -> None:
        """Schedule the loaded entries for routing and request the next read. Pause if too many dead
        letters are waiting to be routed.
        """
        queue = self._queue
        while self._discards and not self._is_reading:
            if queue.is_suspended or self._backlog.is_full():
                return
            if queue.context.dead_letters.count >= NODE_UNROUTED_MAX:
                queue.context.dead_letters.stalled_queues[queue.id] = queue
                return
            first = self._discards[0]
            loaded = self._take_loaded(first)
            if loaded:
                self._backlog.schedule(loaded, first.reason)
            elif first.position == len(first.entries):
                self._discards.popleft()
            else:
                entry = first.entries[first.position]
                segment = self._segment_of(entry)
                self._request_read(entry, segment, segment.offset_of(entry.index), SMALL_READ_BYTES)
        if not self._discards:
            self.close()

    def close(self) -> None:
        """Stop loading, because all entries are done or another node now leads the queue."""
        for segment in self._pinned_segments.values():
            self._queue.context.memory.outbox.unpin(segment)
        self._pinned_segments = {}
        self._discards.clear()
        self._backlog.loader = None

    def pin_unread_segments(self) -> None:
        """Prepare for the deletion of the queue: keep the segments that are still to be read."""
        queue = self._queue
        for entry in self.entries():
            if entry.message.is_evicted():
                segment = self._segment_of(entry)
                self._pinned_segments[(entry.line.id, entry.index)] = segment
                queue.context.memory.outbox.pin(segment)
        # If too many delayed messages had suspended the queue, deleting it lets loading continue.
        queue.wake()

    def _segment_of(self, entry: QueueEntry) -> Segment:
        segment = self._pinned_segments.get((entry.line.id, entry.index))
        if segment is None:
            backlog = entry.line.backlog
            assert backlog is not None, entry.index
            segment = backlog.segment_with_copy(entry.index)
            assert segment is not None, entry.index
        return segment

    def _take_loaded(self, discard: DiscardBatch) -> list[QueueEntry]:
        loaded: list[QueueEntry] = []
        count_max = NODE_UNROUTED_MAX - self._queue.context.dead_letters.count
        while discard.position < len(discard.entries) and len(loaded) < count_max:
            entry = discard.entries[discard.position]
            if entry.message.is_evicted():
                break
            loaded.append(entry)
            discard.position += 1
        return loaded

    # Disk reads.

    def _request_read(self, entry: QueueEntry, segment: Segment, offset: i64, length: i64) -> None:
        """Request a read of the part of the segment that may contain this entry."""
        memory = entry.line.memory
        length = min(length, segment.offset - offset)
        length = memory.outbox.read_length(segment.name, offset, length)
        request = ReadRequest(entry.line, SegmentSlice(segment.name, offset, length, 0))
        request.reader = self
        memory.reads.append(request)
        self._is_reading = True

    @override
    def should_retry(self, request: ReadRequest) -> bool:
        return bool(self._discards)

    @override
    def piece_read(
        self, context: QueueContext, request: ReadRequest, data: bytes | None, reason: str
    ) -> None:
        if not self._discards:
            return
        self._is_reading = False
        first = self._discards[0]
        entry = first.entries[first.position]
        if data is None:
            self._drop_unreadable(context, request, reason)
        else:
            segment = self._segment_of(entry)
            stops = has_other_source(self._queue)
            reader = segment.reader(data, request.offset, segment.offset, False, stops)
            self._load(entry.line, reader)
            if retry_if_stopped(context, request, segment, reader):
                self._is_reading = True
                return
            for offset, problem in reader.problems:
                name = self._queue.name
                text = f"queue '{name}': {request.name}, offset {offset}: {problem}"
                context.log(log.ERROR, text, queue=name)
            if entry.message.is_evicted():
                # The message is later in the file, unless the file is truncated.
                is_complete = read_size(data) == request.length and reader.offset < segment.offset
                if is_complete and (
                    reader.offset > request.offset or reader.needed_bytes > read_size(data)
                ):
                    length = max(reader.needed_bytes, SMALL_READ_BYTES)
                    self._request_read(entry, segment, reader.offset, length)
                    return
                self._drop_unreadable(context, request, "the message is missing from its segment")
        self.resume()

    def _next_paged_out(self, line: Line) -> dict[int, QueueEntry]:
        """Return the line's paged-out entries near the head of the waiting list, by index."""
        found: dict[int, QueueEntry] = {}
        left: i64 = LOOKUP_BATCH_SIZE
        for discard in self._discards:
            entries = discard.entries[discard.position : discard.position + left]
            for entry in entries:
                if entry.line is line and entry.message.is_evicted():
                    found[entry.index] = entry
            left -= len(entries)
            if left == 0:
                break
        return found

    def _load(self, line: Line, reader: SegmentReader) -> None:
        """Attach each message that was read from disk to its waiting entry."""
        wanted = self._next_paged_out(line)
        found: list[tuple[QueueEntry, Message]] = []
        while wanted and reader.next_block():
            while (message := reader.next_record()) is not None:
                if reader.index in wanted:
                    found.append((wanted.pop(reader.index), message))
        for entry, loaded in found:
            page_in(entry, loaded)

    def _drop_unreadable(self, context: QueueContext, request: ReadRequest, reason: str) -> None:
        """Drop the first entry, whose message is unreadable, and log the loss."""
        first = self._discards[0]
        entry = first.entries[first.position]
        first.position += 1
        entry.line.settle(entry, reasons.DAMAGE)
        context.damage.count_loss(self._queue, 1)
        context.log(
            log.ERROR,
            f"queue '{self._queue.name}' has lost a dead letter that cannot be read from "
            f"{request.name}: {reason}",
            queue=self._queue.name,
        )


def any_paged_out(entries: list[QueueEntry]) -> bool:
    """Return whether any of these entries is paged out."""
    return any(entry.message.is_evicted() for entry in entries)
