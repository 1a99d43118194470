"""Reads single paged-out messages, without paging in the backlog before them.

Access to the bodies of messages that are not ready is read-only. The caller performs the I/O: it
asks which piece of a segment to read, and passes in the data, until the message is found:

    while (message := evicted.find(line, index)) is None and (piece := evicted.next_piece(...)):
        evicted.piece_read(... the bytes of the piece)

The last piece is cached, so looking messages up in index order reads each segment only once.

To load a ready message from the middle of a backlog, only its own segment is read. Its part up to
the message is marked as evicted, as if the queue had read it and paged it out again. An evicted
message can then be loaded on its own.
"""

from typing import TYPE_CHECKING, final, override

from mypy_extensions import i64

from amqbroker.message import IN_SEGMENT, WRITTEN
from amqbroker.queues.entry import QueueEntry
from amqbroker.queues.paging.memory import READ_BYTES, SMALL_READ_BYTES, ReadHandler, ReadRequest
from amqbroker.store.format.segment_file import FLAG_DURABLE, FLAG_REDELIVERED
from amqbroker.store.format.split_block import read_size
from amqbroker.store.segments.backlog import SegmentSlice

if TYPE_CHECKING:
    from amqbroker.message import Message
    from amqbroker.queues.context import QueueContext
    from amqbroker.queues.line import Line
    from amqbroker.store.segments.segment import Segment


@final
class EvictedMessageReader:
    """A cursor that reads paged-out messages from a queue's segments. `problems` describes any
    corruption found.
    """

    def __init__(self) -> None:
        self.problems: list[str] = []
        self._segment: Segment | None = None
        self._wanted_index: i64 = -1
        self._has_search_failed = False
        self._next_read_offset: i64 = 0
        self._next_read_length: i64 = SMALL_READ_BYTES
        self._last_read_index: i64 = -1
        self._messages: dict[int, Message] = {}
        self._record_fields: dict[int, tuple[int, int, int]] = {}

    def find(self, line: Line, index: i64) -> Message | None:
        """Return the message with this index if the most recent read contained it, or else None."""
        segment = self._segment
        if segment is None or segment.queue_id != line.id:
            return None
        return self._messages.get(index)

    def record_fields(self, index: i64) -> tuple[int, int, int]:
        """Return the flags, delivery count and expiry time stored with a result of `find`."""
        return self._record_fields[index]

    def next_piece(self, line: Line, index: i64) -> SegmentSlice | None:
        """Return the segment slice to read next in order to find message `index`. Return None if
        the message no longer exists or is unreadable.
        """
        segment = None if line.backlog is None else line.backlog.segment_with_copy(index)
        if segment is None:
            return None
        if segment is self._segment and index == self._wanted_index and self._has_search_failed:
            return None
        start = segment.offset_of(index)
        if (
            segment is not self._segment
            or self._last_read_index >= index
            or self._next_read_offset < start
        ):
            self._segment = segment
            self._next_read_offset = start
            self._next_read_length = SMALL_READ_BYTES
            self._last_read_index = -1
            self._messages = {}
        self._wanted_index = index
        self._has_search_failed = False
        length = min(self._next_read_length, segment.offset - self._next_read_offset)
        if length <= 0:
            return None
        length = line.memory.outbox.read_length(segment.name, self._next_read_offset, length)
        return SegmentSlice(segment.name, self._next_read_offset, length, 0)

    def piece_read(self, data: bytes) -> None:
        """Decode the messages in `data`, the contents of the slice that `next_piece` returned."""
        segment = self._segment
        assert segment is not None
        reader = segment.reader(data, self._next_read_offset, segment.offset)
        self._messages = {}
        self._record_fields = {}
        while reader.next_block():
            while (message := reader.next_record()) is not None:
                self._messages[reader.index] = message
                fields = (int(reader.flags), int(reader.deliveries), int(reader.expires_at))
                self._record_fields[reader.index] = fields
                self._last_read_index = reader.index
        self.problems += [
            f"{segment.name}, offset {at}: {problem}" for at, problem in reader.findings()
        ]
        needs_more = reader.needed_bytes > self._next_read_length and read_size(data) > 0
        is_stuck = reader.offset == self._next_read_offset and not needs_more
        was_skipped = (
            self._last_read_index >= self._wanted_index and self._wanted_index not in self._messages
        )
        self._has_search_failed = is_stuck or was_skipped
        self._next_read_offset = reader.offset
        self._next_read_length = max(reader.needed_bytes, SMALL_READ_BYTES)


def unread_segment_of(line: Line, index: i64) -> Segment | None:
    """Return the segment in which a message may be ready, or None if it is not only on disk."""
    segment = None if line.backlog is None else line.backlog.segment_of(index)
    if segment is None or segment.unread == 0:
        return None
    return None if segment.was_read(index) and not segment.evicted.contains(index) else segment


def take_unread(line: Line, index: i64, size: i64) -> QueueEntry | None:
    """Take a durable message out of the ready list without reading it, if it is only on disk.

    The caller must know its body size, and must set the entry's deadline.
    """
    backlog, segment = line.backlog, unread_segment_of(line, index)
    if backlog is None or segment is None or segment.settled.contains(index):
        return None
    if not segment.was_read(index):
        if not (segment.recovered or segment.knows_holes()):
            # Only a read can tell its transient messages from the others.
            return None
        backlog.pass_over_rest(segment)
    entry = QueueEntry(line.memory.placeholder(size), line, index)
    entry.state = WRITTEN
    entry.file = IN_SEGMENT
    entry.deliveries = line.unread_delivery_count(index, 0)
    entry.redelivered = backlog.redelivered.contains(index)
    backlog.take_evicted(segment, entry)
    line.ready.load([], 0, 0, 1, backlog.next_index)
    line.memory.evicted_unacked_count += 1
    return entry


@final
class UnreadLoader(ReadHandler):
    """Loads single messages into their ready lists. It is fastest in index order."""

    def __init__(self) -> None:
        self._reader = EvictedMessageReader()
        self._is_reading = False
        # The segment whose unread part is being passed over, or is waiting to be written.
        self._passing: Segment | None = None
        self._needed_bytes: i64 = 0
        self._has_failed = False

    def advance(self, line: Line, segment: Segment, index: i64) -> bool:
        """Load a message of `unread_segment_of`, or start a read that leads to it.

        Return False if the message is unreadable. Otherwise look for it again after `is_waiting`.
        """
        self._passing = None
        if self._has_failed:
            self._has_failed = False
            return False
        if not segment.was_read(index):
            return self._pass_over(line, segment)
        message = self._reader.find(line, index)
        if message is not None:
            self._load(line, segment, index, message)
            return True
        piece = self._reader.next_piece(line, index)
        if piece is not None:
            self._read(line, piece)
        return piece is not None

    def is_waiting(self) -> bool:
        """Return whether a segment is being read, or has yet to be written."""
        segment = self._passing
        return self._is_reading or (segment is not None and _awaits_write(segment))

    def _pass_over(self, line: Line, segment: Segment) -> bool:
        if segment.is_damaged or segment.offset >= segment.size:
            return False
        self._passing = segment
        if not _awaits_write(segment):
            available = segment.readable_bytes - segment.offset
            length = min(max(self._needed_bytes, READ_BYTES), available)
            length = line.memory.outbox.read_length(segment.name, segment.offset, length)
            self._read(line, SegmentSlice(segment.name, segment.offset, length, 0))
        return True

    def _read(self, line: Line, piece: SegmentSlice) -> None:
        request = ReadRequest(line, piece)
        request.reader = self
        line.memory.reads.append(request)
        self._is_reading = True

    @override
    def should_retry(self, request: ReadRequest) -> bool:
        """Return False: an unreadable message stays in its queue, so nothing is lost."""
        return False

    @override
    def piece_read(
        self, context: QueueContext, request: ReadRequest, data: bytes | None, reason: str
    ) -> None:
        """Handle the completed read, so that `advance` can continue."""
        line, segment = request.line, self._passing
        self._is_reading = False
        self._passing = None
        if line.queue.deleted or not line.queue.is_served():
            return
        if segment is not None and (segment.unread == 0 or segment.offset != request.offset):
            # Consumers have reached this part meanwhile, or it has been dropped.
            pass
        elif data is None or read_size(data) < request.length:
            self._has_failed = True
        elif segment is None:
            self._reader.piece_read(data)
        else:
            self._mark_evicted(line, segment, data)
        line.queue.wake()

    def _mark_evicted(self, line: Line, segment: Segment, data: bytes) -> None:
        assert line.backlog is not None, line.id
        reader = segment.reader(data, segment.offset, segment.readable_bytes, False, True)
        offset = segment.offset
        line.backlog.pass_over(segment, reader)
        line.ready.first_disk_index = line.backlog.next_index
        self._needed_bytes = reader.needed_bytes
        self._has_failed = segment.offset == offset and (
            reader.stop_reason != "" or reader.needed_bytes <= read_size(data)
        )

    def _load(self, line: Line, segment: Segment, index: i64, message: Message) -> None:
        backlog, queue = line.backlog, line.queue
        assert backlog is not None, line.id
        flags, deliveries, expires_at = self._reader.record_fields(index)
        entry = QueueEntry(message, line, index)
        entry.file = IN_SEGMENT
        entry.expires_at = expires_at
        entry.deliveries = line.unread_delivery_count(index, deliveries)
        line.requeue_counts.pop(index, 0)
        entry.redelivered = flags & FLAG_REDELIVERED != 0 or backlog.redelivered.contains(index)
        if flags & FLAG_DURABLE != 0:
            entry.state = WRITTEN
        queue.prepare_for_stored(message)
        if expires_at != 0:
            queue.enable_expiry_checks()
        line.memory.hold(message)
        backlog.take_evicted(segment, entry)
        line.ready.load([], 0, 0, 1, backlog.next_index)
        line.ready.put_back([entry])
        queue.wake()


def _awaits_write(segment: Segment) -> bool:
    return segment.unread > 0 and segment.readable_bytes <= segment.offset < segment.size
