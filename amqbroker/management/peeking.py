"""Reads the first messages of a queue, including paged-out ones, without changing the queue.

The caller performs the disk reads:

    peek = Peek(queue, count)
    while (piece := peek.next_piece()) is not None:
        peek.piece_read(... the bytes of the piece)
    peek.messages()

In-memory messages are captured when the peek starts, so a message that is consumed in the meantime
is still shown, exactly once.
"""

from __future__ import annotations

from typing import Final, final

from amqbroker.message import Message
from amqbroker.queues.entry import QueueEntry
from amqbroker.queues.evicted import EvictedMessageReader
from amqbroker.queues.line import Line
from amqbroker.queues.queue import Queue
from amqbroker.queues.state_names import BLOCKED, READY
from amqbroker.queues.states import entries_in
from amqbroker.store.backlog import SegmentSlice
from amqbroker.store.records import FILE_HEADER_BYTES
from amqbroker.store.segment import Segment
from amqbroker.store.segments import FLAG_REDELIVERED

PIECE_BYTES: Final = 64 * 1024


@final
class PeekedMessage:
    """A snapshot of one message and its delivery state."""

    __slots__ = ("deliveries", "index", "message", "redelivered")

    def __init__(self, index: int, message: Message, redelivered: bool, deliveries: int) -> None:
        self.index = index
        self.message = message
        self.redelivered = redelivered
        self.deliveries = deliveries


@final
class Peek:
    """Collects a queue's first `count` messages in one state (by default, ready or blocked)."""

    def __init__(self, queue: Queue, count: int, state: str | None = None) -> None:
        self._count = count
        states = (READY, BLOCKED) if state is None else (state,)
        extra_entries = [entry for each in states for entry in entries_in(queue, each, count)]
        self._lines = [
            _LinePeek(line, count, READY in states, extra_entries) for line in queue.lines()
        ]

    def next_piece(self) -> SegmentSlice | None:
        """Return the next byte range to read from disk.

        Return None if the peek is complete, or if the range has not been written yet.
        """
        found = 0
        for line in self._lines:
            if found >= self._count:
                return None
            if line.wants_more():
                return line.next_piece()
            found += len(line.messages())
        return None

    def is_waiting_for_write(self) -> bool:
        """Return whether the next range to read is still being written, so the caller must wait."""
        return any(line.is_waiting_for_write for line in self._lines)

    def piece_read(self, data: bytes) -> None:
        """Process the bytes that were read for the range that `next_piece` returned."""
        next(line for line in self._lines if line.wants_more()).piece_read(data)

    def messages(self) -> list[PeekedMessage]:
        """Return the collected messages in delivery order."""
        return [peeked for line in self._lines for peeked in line.messages()][: self._count]

    def problems(self) -> list[str]:
        """Return the read errors, each with its file and offset."""
        return [
            problem for line in self._lines for problem in line.problems + line.evicted.problems
        ]


@final
class _LinePeek:
    """Collects the first messages of one priority level (`Line`), from memory and from disk."""

    def __init__(
        self, line: Line, count: int, shows_ready: bool, extra_entries: list[QueueEntry]
    ) -> None:
        """`extra_entries` are the entries to show that are not in the ready list."""
        ready = line.ready
        self.problems: list[str] = []
        self.is_waiting_for_write = False
        self._count = count
        found = ready.first(count) if shows_ready else []
        found += [entry for entry in extra_entries if entry.line is line]
        self._memory_messages = [
            PeekedMessage(entry.index, entry.message, entry.redelivered, entry.deliveries)
            for entry in found
        ]
        self._line = line
        self.evicted = EvictedMessageReader()
        # Messages outside the ready list whose bodies were evicted and must still be read from
        # disk. The last element is read first.
        self._pending_evicted = [
            peeked for peeked in self._memory_messages if peeked.message.is_evicted()
        ]
        self._pending_evicted.sort(key=lambda peeked: -peeked.index)
        self._evicted_piece: SegmentSlice | None = None
        self._fill_evicted_bodies()
        self._disk_messages: list[PeekedMessage] = []
        before = sum(1 for peeked in self._memory_messages if peeked.index < ready.first_disk_index)
        self._disk_messages_wanted = (
            count - before if shows_ready and ready.on_disk_count > 0 else 0
        )
        self._outbox = line.memory.outbox
        self._backlog = line.backlog
        self._segments: list[Segment] = []
        self._offset = 0
        if self._backlog is not None and self._disk_messages_wanted > 0:
            self._segments = self._backlog.unread_segments()
            self._offset = self._backlog.unread_offset()
        self._read_length = PIECE_BYTES
        self._is_searching_for_block = False
        # Skip segments without unread messages. The queue removes them only at its next read.
        while self._segments and self._segments[0].unread == 0:
            del self._segments[0]
            self._begin_segment()

    def _fill_evicted_bodies(self) -> None:
        """Fill in the evicted bodies that have been read so far, and choose the next range to read.

        A message that has been removed from disk in the meantime is omitted.
        """
        while self._pending_evicted:
            peeked = self._pending_evicted[-1]
            message = self.evicted.find(self._line, peeked.index)
            if message is not None:
                peeked.message = message
            else:
                self._evicted_piece = self.evicted.next_piece(self._line, peeked.index)
                if self._evicted_piece is not None:
                    return
            self._pending_evicted.pop()
        self._evicted_piece = None

    def wants_more(self) -> bool:
        """Return whether more data must be read from disk."""
        return bool(self._pending_evicted) or (
            bool(self._segments) and len(self._disk_messages) < self._disk_messages_wanted
        )

    def next_piece(self) -> SegmentSlice | None:
        """Return the next byte range to read, or None if the range is still being written.

        Call this only if `wants_more` returned True.
        """
        if self._pending_evicted:
            return self._evicted_piece
        segment = self._segments[0]
        available = int(segment.readable_bytes) - self._offset
        self.is_waiting_for_write = available <= 0
        if self.is_waiting_for_write:
            return None
        length = min(self._read_length, available)
        length = self._outbox.read_length(segment.name, self._offset, length)
        return SegmentSlice(segment.name, self._offset, length, 0)

    def piece_read(self, data: bytes) -> None:
        """Decode the messages in the bytes that were read for `next_piece`."""
        if self._pending_evicted:
            self.evicted.piece_read(data)
            self._fill_evicted_bodies()
            return
        assert self._backlog is not None
        segment = self._segments[0]
        redelivered = self._backlog.redelivered
        reader = segment.reader(
            data, self._offset, segment.readable_bytes, self._is_searching_for_block
        )
        while reader.next_block():
            while (message := reader.next_record()) is not None:
                if not segment.has_unread(reader.index, reader.flags):
                    continue
                is_redelivered = bool(reader.flags & FLAG_REDELIVERED) or redelivered.contains(
                    reader.index
                )
                requeues = self._requeue_count(reader.index, reader.deliveries)
                self._disk_messages.append(
                    PeekedMessage(reader.index, message, is_redelivered, requeues)
                )
        self.problems += [
            f"{segment.name}, offset {at}: {problem}" for at, problem in reader.findings()
        ]
        stuck = reader.offset == self._offset and reader.needed_bytes <= len(data)
        self._offset = reader.offset
        self._is_searching_for_block = reader.is_searching_for_block
        self._read_length = max(PIECE_BYTES, reader.needed_bytes)
        if self._offset >= segment.size or stuck:
            del self._segments[0]
            self._begin_segment()

    def _requeue_count(self, index: int, written: int) -> int:
        """Return a stored message's requeue count, which may have grown since it was written."""
        line = self._line
        counted = written if line.log is None else line.log.counts.current_count(index, written)
        return line.requeue_counts.get(index, counted)

    def _begin_segment(self) -> None:
        self._offset = FILE_HEADER_BYTES
        self._read_length = PIECE_BYTES
        self._is_searching_for_block = False

    def messages(self) -> list[PeekedMessage]:
        """Return the collected messages in queue order."""
        found = [
            peeked for peeked in self._memory_messages if not peeked.message.is_evicted()
        ] + self._disk_messages
        found.sort(key=lambda peeked: peeked.index)
        return found[: self._count]
