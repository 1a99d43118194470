"""Read-only access to the paged-out bodies of messages that are not ready.

The caller performs the I/O: it asks which piece of a segment to read, and passes in the data, until
the message is found:

    while (message := evicted.find(line, index)) is None and (piece := evicted.next_piece(...)):
        evicted.piece_read(... the bytes of the piece)

The last piece is cached, so looking messages up in index order reads each segment only once.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, final

from mypy_extensions import i64

from amqbroker.queues.memory import SMALL_READ_BYTES
from amqbroker.store.backlog import SegmentSlice
from amqbroker.store.segments import SegmentReader

if TYPE_CHECKING:
    from amqbroker.message import Message
    from amqbroker.queues.line import Line
    from amqbroker.store.segment import Segment


@final
class EvictedMessages:
    """A read cursor over the segments of a queue. `problems` describes any corruption found."""

    def __init__(self) -> None:
        self.problems: list[str] = []
        self._segment: Segment | None = None
        # The index being searched for, and whether the search has failed.
        self._index: i64 = -1
        self._has_failed = False
        # The offset and length of the next piece, and the last index read before it.
        self._offset: i64 = 0
        self._length: i64 = SMALL_READ_BYTES
        self._last: i64 = -1
        self._messages: dict[int, Message] = {}

    def find(self, line: Line, index: i64) -> Message | None:
        """Return the message if it was in the last piece read, or else None."""
        segment = self._segment
        if segment is None or segment.queue_id != line.id:
            return None
        return self._messages.get(index)

    def next_piece(self, line: Line, index: i64) -> SegmentSlice | None:
        """Return the next piece to read in search of a message, or None if the message no longer
        exists or is unreadable.
        """
        segment = None if line.backlog is None else line.backlog.segment_with_copy(index)
        if segment is None:
            return None
        if segment is self._segment and index == self._index and self._has_failed:
            return None
        start = segment.offset_of(index)
        if segment is not self._segment or self._last >= index or self._offset < start:
            self._segment = segment
            self._offset = start
            self._length = SMALL_READ_BYTES
            self._last = -1
            self._messages = {}
        self._index = index
        self._has_failed = False
        length = min(self._length, segment.offset - self._offset)
        if length <= 0:
            return None
        length = line.memory.outbox.read_length(segment.name, self._offset, length)
        return SegmentSlice(segment.name, self._offset, length, 0)

    def piece_read(self, data: bytes) -> None:
        """Decode the messages in the piece that `next_piece` returned."""
        segment = self._segment
        assert segment is not None
        reader = SegmentReader(data, self._offset, segment.offset, segment.crc)
        self._messages = {}
        while reader.next_block():
            while (message := reader.next_record()) is not None:
                self._messages[reader.index] = message
                self._last = reader.index
        self.problems += [
            f"{segment.name}, offset {at}: {problem}" for at, problem in reader.problems
        ]
        needs_more = reader.needed_bytes > self._length and len(data) > 0
        is_stuck = reader.offset == self._offset and not needs_more
        was_skipped = self._last >= self._index and self._index not in self._messages
        self._has_failed = is_stuck or was_skipped
        self._offset = reader.offset
        self._length = max(reader.needed_bytes, SMALL_READ_BYTES)
