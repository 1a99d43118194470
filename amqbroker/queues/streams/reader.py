"""Reads a stream's messages in offset order.

The newest messages come from memory. Older ones are read from segments, one piece at a time, and
the piece counts towards the node's message memory (buffers.py). Segments have no index: a reader
starts at the beginning of the file and skips the blocks before its offset, which is fast because a
stream's segments are only a few MiB long.

Messages that cannot be read, and that no other node has, are logged and skipped. The file stays,
for other readers and for inspection. An encrypted block that fails authentication is never skipped:
the reader waits there.
"""

from typing import TYPE_CHECKING, final, override

from mypy_extensions import i64

from amqbroker.message import Message
from amqbroker.queues.paging.damage import has_other_source
from amqbroker.queues.paging.memory import READ_BYTES, SMALL_READ_BYTES, ReadHandler, ReadRequest
from amqbroker.queues.paging.page_in import retry_if_stopped
from amqbroker.queues.streams.stamps import offset_of, time_in
from amqbroker.queues.streams.storage import Storage, offset_in
from amqbroker.runtime import log
from amqbroker.store.format.records import FILE_HEADER_BYTES
from amqbroker.store.format.segment_file import SegmentReader
from amqbroker.store.format.split_block import read_size
from amqbroker.store.segments.backlog import SegmentSlice
from amqbroker.store.segments.segment import Segment

if TYPE_CHECKING:
    from amqbroker.queues.context import QueueContext


@final
class Reader(ReadHandler):
    """A position in a stream. A completed disk read wakes the stream's queue."""

    def __init__(self, storage: Storage, offset: i64) -> None:
        self._storage = storage
        # The lowest offset that the next message may have.
        self.offset: i64 = offset
        # If not 0, the reader skips the blocks whose messages all arrived before this time. It may
        # still return some older messages.
        self.since_ms: i64 = 0
        # The number of messages that retention removed before this reader reached them.
        self.overtaken_count: i64 = 0
        # Whether the next message is in a segment that has not been written yet.
        self.awaits_write = False
        # The index at which the next message is expected.
        self._index: i64 = -1
        # The segment being read, and the last index to take from it.
        self._segment: Segment | None = None
        self._last_index: i64 = 0
        # The state that carries over from one piece of the segment to the next. While a block is
        # being decoded, it leads back to that block, in case the piece is evicted.
        self._file_offset: i64 = 0
        self._needed_bytes: i64 = 0
        self._is_searching_for_block = False
        self._problem = ""
        self._read_bytes: i64 = SMALL_READ_BYTES
        # The read that is waiting or in flight, or the read that returned the current piece.
        self._request: ReadRequest | None = None
        self._piece: SegmentReader | None = None
        self._piece_bytes: i64 = 0

    def next_message(self, end: i64) -> Message | None:
        """Return the next message with an offset below `end`, and advance past it.

        If the result is None and `offset` is still below `end`, the reader is waiting for the disk.
        """
        while self.offset < end:
            piece, segment = self._piece, self._segment
            if segment is None:
                entry = self._storage.replica().entries.get(self._index)
                if entry is not None and offset_of(entry.message) == self.offset:
                    self._index += 1
                    self.offset += 1
                    return entry.message
                recent = self._storage.recent
                cached = recent.get(self.offset)
                if cached is not None:
                    self._index = recent.index_at(self.offset) + 1
                    self.offset += 1
                    return cached
                self._locate(end)
            elif segment.count == 0:
                # Retention has removed the segment.
                self.close()
            elif piece is not None:
                message = self._next_in_piece(segment, piece, end)
                if message is not None:
                    return message
            else:
                if self._request is None:
                    self._request_piece(segment)
                break
        return None

    def next_bytes(self) -> i64:
        """Return the size of the next message, or 0 if it is on disk and not known to be large."""
        if self._segment is not None:
            size = self._needed_bytes if self._piece is None else self._piece_bytes
            return size if size > READ_BYTES else 0
        found = self._storage.locate(self.offset)
        entry = None if found is None else self._storage.entries().get(found.index)
        message = self._storage.recent.get(self.offset) if entry is None else entry.message
        return 0 if message is None else message.cost

    def cancel_large_read(self) -> None:
        """Stop waiting for a large message, which would be evicted before it can be sent."""
        if self._piece is None and self._needed_bytes > READ_BYTES:
            self._release_piece()

    def seek(self, offset: i64) -> None:
        """Continue at another offset."""
        distance = offset - self.offset
        if distance < 0 or (
            self._segment is not None and self._index + distance > self._last_index
        ):
            self.close()
        self._index += distance
        self.offset = offset

    def close(self) -> None:
        """Release the buffered data. The reader can be used again afterwards."""
        self._release_piece()
        self._segment = None
        self.awaits_write = False

    @override
    def evict(self) -> None:
        """Release the current piece. Its remainder is read again when it is needed."""
        if self._piece is not None:
            self._note_problems(self._piece)
        self._read_bytes = SMALL_READ_BYTES
        self._release_piece()

    def _locate(self, end: i64) -> None:
        found = self._storage.locate(self.offset)
        offset = end if found is None else found.offset
        if offset > self.offset and not 0 <= self._storage.first_offset() < self.offset:
            # The offsets that a forced recovery has skipped never had messages.
            jump = self._storage.first_new_offset()
            self.overtaken_count += offset - (jump if self.offset < jump <= offset else self.offset)
        self.offset = offset
        if found is not None:
            self._index = found.index
            self._segment = found.segment
            self._last_index = found.last_index
            self._file_offset = FILE_HEADER_BYTES
            self._needed_bytes = 0
            self._is_searching_for_block = False

    # Decoding a piece.

    def _next_in_piece(self, segment: Segment, piece: SegmentReader, end: i64) -> Message | None:
        """Return the next message in the current piece, or None after leaving the piece."""
        message = piece.next_record()
        while message is None or piece.index < self._index:
            if message is None and not self._next_block(piece, end):
                self._finish_piece(segment, piece)
                return None
            message = piece.next_record()
        if piece.index > self._index:
            self._note_problems(piece)
            self._skip_unreadable(segment, min(piece.index, self._last_index + 1))
            if self.offset >= end or self._index > self._last_index:
                self.close()
                return None
        self._index += 1
        self.offset += 1
        if self._index > self._last_index and segment.settled.total == 0:
            # Direct writes may have extended the segment since it was located.
            self._last_index = segment.last
        if self._index > self._last_index:
            self.close()
        elif self._piece_bytes > READ_BYTES and piece.index == piece.last:
            # The piece is one block that ends with a large message. Do not keep it in memory while
            # the consumer processes that message.
            self._finish_piece(segment, piece)
        return message

    def _next_block(self, piece: SegmentReader, end: i64) -> bool:
        """Advance to the next block that is not wholly before the reader's position."""
        while True:
            self._file_offset = piece.offset
            self._is_searching_for_block = piece.is_searching_for_block
            if not piece.next_block():
                return False
            if self.since_ms != 0:
                self._skip_block_if_older(piece, end)
            if piece.last >= self._index:
                return True

    def _skip_block_if_older(self, piece: SegmentReader, end: i64) -> None:
        """Move the position past the current block if all its messages are before `since_ms`.

        A block that follows damage, or that reaches the end of the readable range, is decoded
        instead.
        """
        count = piece.last + 1 - self._index
        is_inside = piece.first <= self._index <= piece.last < self._last_index
        if is_inside and self.offset + count < end and time_in(piece.headers()[-1]) < self.since_ms:
            self._index += count
            self.offset += count

    def _finish_piece(self, segment: Segment, piece: SegmentReader) -> None:
        """Prepare the next read, or abandon the segment if the rest of it is unreadable."""
        request = self._request
        assert request is not None, segment.name
        if retry_if_stopped(request.line.queue.context, request, segment, piece):
            self._release_piece()
            self._request = request
            return
        self._note_problems(piece)
        is_truncated = self._piece_bytes < request.length
        is_stuck = piece.offset == request.offset and piece.needed_bytes <= self._piece_bytes
        if is_truncated:
            self._problem = f"offset {request.offset + self._piece_bytes}: the file ends early"
        if is_truncated or is_stuck or piece.offset >= segment.size:
            self._abandon(segment)
            return
        self._file_offset = piece.offset
        self._needed_bytes = piece.needed_bytes
        self._is_searching_for_block = piece.is_searching_for_block
        self._release_piece()

    def _release_piece(self) -> None:
        memory = self._storage.line.memory
        memory.stream_buffers.release(self)
        memory.bytes -= self._piece_bytes
        self._piece_bytes = 0
        self._piece = None
        self._request = None

    # Damage.

    def _note_problems(self, piece: SegmentReader) -> None:
        if piece.problems:
            file_offset, description = piece.problems[-1]
            self._problem = f"offset {file_offset}: {description}"

    def _abandon(self, segment: Segment) -> None:
        self._skip_unreadable(segment, self._last_index + 1)
        self.close()

    def _skip_unreadable(self, segment: Segment, index: i64) -> None:
        """Advance to `index`, and log the messages before it as unreadable."""
        queue = self._storage.line.queue
        offset = offset_in(segment, index)
        queue.context.log(
            log.ERROR,
            f"stream '{queue.name}': {segment.name}, {self._problem or 'the file is damaged'}. A "
            f"reader skips the messages at offsets {self.offset} to {offset - 1}. Check the disk",
            queue=queue.name,
        )
        queue.context.damage.count_segment(segment)
        if not segment.is_loss_counted:
            segment.is_loss_counted = True
            queue.context.damage.count_loss(queue, offset - self.offset)
        self._problem = ""
        self._index = index
        self.offset = offset

    # Disk reads.

    def _request_piece(self, segment: Segment) -> None:
        line = self._storage.line
        memory = line.memory
        length = max(min(self._read_bytes, memory.read_length()), self._needed_bytes)
        length = min(length, segment.readable_bytes - self._file_offset)
        self.awaits_write = length <= 0
        if self.awaits_write:
            return
        self._read_bytes = min(self._read_bytes * 2, READ_BYTES)
        length = memory.outbox.read_length(segment.name, self._file_offset, length)
        request = ReadRequest(line, SegmentSlice(segment.name, self._file_offset, length, 0))
        request.reader = self
        self._request = request
        memory.stream_buffers.request(self, request)

    @override
    def should_retry(self, request: ReadRequest) -> bool:
        segment = self._segment
        if request is not self._request or segment is None or segment.count == 0:
            return False
        # The retries can take a minute, for which other readers must not wait.
        request.line.memory.stream_buffers.release(self)
        if request.attempts == 1:
            queue = request.line.queue
            queue.context.log(
                log.WARNING,
                f"stream '{queue.name}' cannot read {request.name} at offset {request.offset}. "
                "The reader waits while the broker retries for a minute. Check the disk",
                queue=queue.name,
            )
        return True

    @override
    def piece_read(
        self, context: QueueContext, request: ReadRequest, data: bytes | None, reason: str
    ) -> None:
        segment = self._segment
        if request is not self._request or segment is None:
            return
        if segment.count == 0:
            self.close()
        elif data is None:
            self._problem = f"offset {request.offset}: {reason}"
            self._abandon(segment)
        else:
            self._piece = segment.reader(
                data,
                request.offset,
                segment.size,
                self._is_searching_for_block,
                has_other_source(request.line.queue),
            )
            self._piece_bytes = read_size(data)
            context.memory.bytes += self._piece_bytes
            context.memory.stream_buffers.hold(self, request.line, read_size(data))
        request.line.queue.wake()
