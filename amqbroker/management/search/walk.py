"""Visits the messages of one queue in small steps, without changing the queue.

The caller performs the disk reads, and lets a turn pass when the search asks for it:

    search = Search(broker, queue, selection, collector)
    request = search.resume()
    while request is not None:
        request = search.resume(... the bytes of the request if it is a SegmentSlice)

Each line is walked in index order, in ranges. The messages of one range are listed at one moment,
from memory and from a segment, so that paging and requeues cannot hide a message or show it twice.

Unacknowledged messages are kept by their holders, in no useful order. They are visited in a
separate pass before the walk, and again after it if the queue has delivered anything meanwhile. A
message is therefore missed only if it is both delivered and requeued while the search runs.
"""

from collections.abc import Generator
from typing import Final, final

from amqbroker.core.broker import Broker
from amqbroker.management.search.collectors import END, START, Collector, Match, Position
from amqbroker.management.search.sources import (
    LineSource,
    consuming_channels,
    held_slices,
    other_holders,
    source_of,
)
from amqbroker.message import Message
from amqbroker.queues.entry import QueueEntry
from amqbroker.queues.line import Line
from amqbroker.queues.paging.lookup import EvictedMessageReader
from amqbroker.queues.queue import Queue
from amqbroker.queues.state_names import DEAD_LETTERING, READY, UNACKNOWLEDGED
from amqbroker.queues.states import ALL
from amqbroker.queues.unacked import Holder
from amqbroker.store.format.segment_file import FLAG_REDELIVERED, SegmentReader
from amqbroker.store.format.split_block import read_size
from amqbroker.store.line_ids import rank_of
from amqbroker.store.segments.backlog import SegmentSlice
from amqbroker.store.segments.segment import Segment
from amqbroker.transfer.body_text import GZIP_MAGIC, is_compressed
from amqbroker.transfer.selection import Selection

# The requests other than reads: let other clients run, or wait until a segment has been written.
PAUSE: Final = "pause"
AWAIT_WRITE: Final = "await write"
type Request = SegmentSlice | str
type Steps = Generator[Request, bytes | None]
# Entries with the state and the message that each had when it was listed. A pause may change both.
type Captured = list[tuple[str, QueueEntry, Message]]

# The work between two pauses. Examining a message is one unit, plus one for every BYTES_PER_UNIT.
WORK_PER_STEP: Final = 500
BYTES_PER_UNIT: Final = 4096
# The number of records whose headers are checked for compression in one unit.
HEADERS_PER_UNIT: Final = 4
# Reads start small, because most searches without a filter need only the first few messages.
READ_BYTES_MIN: Final = 64 * 1024
READ_BYTES_MAX: Final = 1024 * 1024
PROBLEMS_MAX: Final = 10


@final
class Search:
    """One search of a queue, from the position `start`.

    If the walk needs more than `steps_max` steps, it ends early, and `end` is the position from
    which another search continues. `problems` describes the data that could not be examined.
    """

    def __init__(
        self,
        broker: Broker,
        queue: Queue,
        selection: Selection,
        collector: Collector,
        start: Position = START,
        steps_max: int = ALL,
    ) -> None:
        self.queue = queue
        self.end = END
        # The number of messages that the search has covered, and that it had to decode for it.
        self.examined_count = 0
        self.decoded_count = 0
        self.problems: list[str] = []
        self._broker = broker
        self._selection = selection
        self._collector = collector
        self._start = start
        self._steps_max = steps_max
        self._trusts_publishers = broker.config.dead_letters.published_history == "believed"
        self._step_count = 0
        self._work = 0
        self._read_bytes = READ_BYTES_MIN
        self._evicted = EvictedMessageReader()
        # The walk has visited all lower indexes of the current line.
        self._index = 0
        self._steps = self._run()

    def resume(self, data: bytes | None = None) -> Request | None:
        """Run until the next request and return it, or return None at the end.

        After a SegmentSlice, `data` is its content, or None if it could not be read.
        """
        try:
            request = self._steps.send(data)
        except StopIteration:
            return None
        self._step_count += 1
        self._work = 0
        return request

    def _run(self) -> Steps:
        traffic = self.queue.traffic
        deliveries = -1
        if self._collector.is_idempotent:
            deliveries = traffic.delivered + traffic.gets
            yield from self._visit_held()
        self._steps_max += self._step_count
        for line in list(self.queue.lines()):
            if self.end == END and -rank_of(line.id) >= self._start[0]:
                yield from self._walk_line(source_of(line, self._selection.states))
        if deliveries != traffic.delivered + traffic.gets:
            yield from self._visit_held()
        self.problems += self._evicted.problems[:PROBLEMS_MAX] + self._selection.doubts

    # The walk.

    def _walk_line(self, source: LineSource) -> Steps:
        line = source.line
        first, limit = self._selection.index_range(line.id)
        first = self._index = max(
            first, self._start[1] if -rank_of(line.id) == self._start[0] else 0
        )
        # A message can leave a delay queue only to enter it again, behind the first round's end.
        for _ in range(2 if self.queue.is_delay_queue else 1):
            end = min(line.next_index, limit)
            while self._index < end and self._wants_more(line):
                if self._step_count >= self._steps_max and self._index > first:
                    self.end = (-rank_of(line.id), self._index, 0)
                    return
                yield from self._visit_next_range(source, end)
        if self._index == line.next_index < limit:
            # The dead letters of refused publishes may have the index of the next message.
            yield from self._visit_entries(self._advance_to(source, line.next_index + 1))

    def _wants_more(self, line: Line) -> bool:
        return (-rank_of(line.id), self._index, 0) <= self._collector.bound

    def _visit_next_range(self, source: LineSource, end: int) -> Steps:
        segment = source.next_segment(self._index)
        first_stored = end if segment is None else min(source.first_stored(segment), end)
        if segment is None or first_stored > self._index:
            slice_end = source.slice_end(self._index, first_stored, WORK_PER_STEP)
            yield from self._visit_entries(self._advance_to(source, slice_end))
        else:
            yield from self._visit_segment(source, segment, end)

    def _advance_to(
        self, source: LineSource, end: int, stored: dict[int, Message] | None = None
    ) -> Captured:
        """Advance the walk to index `end`, and return the entries that it has passed.

        If the range has been read, `stored` has the paged-out messages that may match, by index.
        """
        start, self._index = self._index, max(self._index, end)
        lists = source.entries(start, end) if start < end else []
        return [
            (source.state_of(entry.index, state), entry, message)
            for state, entries in lists
            for entry in entries
            if stored is None or not entry.message.is_evicted() or entry.index in stored
            for message in [
                stored[entry.index] if stored and entry.message.is_evicted() else entry.message
            ]
        ]

    # Segments.

    def _visit_segment(self, source: LineSource, segment: Segment, end: int) -> Steps:
        """Visit the rest of a segment's index range, up to `end`."""
        line = source.line
        offset, is_searching = source.read_position(segment, self._index)
        needed_bytes = 0
        while offset < segment.size and self._index < end and source.has_stored(segment):
            length = min(max(self._read_bytes, needed_bytes), segment.readable_bytes - offset)
            if length <= 0:
                yield AWAIT_WRITE
                continue
            length = line.memory.outbox.read_length(segment.name, offset, length)
            self._read_bytes = min(2 * self._read_bytes, READ_BYTES_MAX)
            readable_bytes = segment.readable_bytes
            data = yield SegmentSlice(segment.name, offset, length, 0)
            if data is None or read_size(data) < length:
                # The file is deleted once its messages have been consumed.
                if source.has_stored(segment):
                    self._report(segment, offset, "the file cannot be read")
                break
            reader = segment.reader(data, offset, readable_bytes, is_searching)
            yield from self._visit_blocks(source, segment, reader, end)
            for at, problem in reader.findings():
                self._report(segment, at, problem)
            if not self._wants_more(line):
                return
            if reader.stop_reason or (reader.offset == offset and reader.needed_bytes <= length):
                break
            offset, is_searching = reader.offset, reader.is_searching_for_block
            needed_bytes = reader.needed_bytes
        yield from self._visit_entries(self._advance_to(source, min(segment.last + 1, end)))

    def _visit_blocks(
        self, source: LineSource, segment: Segment, reader: SegmentReader, end: int
    ) -> Steps:
        """Visit the index range of the blocks that were read.

        No message of a skipped block can match, so it does not matter which of them are in memory
        when the walk passes them.
        """
        passed = self._index
        while passed < end and self._wants_more(source.line) and reader.next_block():
            if reader.last < self._index:
                continue
            passed = min(reader.last + 1, end)
            if not self._must_decode(reader):
                self.examined_count += reader.count
                if self._work >= WORK_PER_STEP:
                    yield PAUSE
                continue
            start = self._index
            records = [
                (reader.index, message, reader.flags, reader.deliveries, reader.expires_at)
                for message in iter(reader.next_record, None)
                if start <= reader.index < end
            ]
            in_memory = self._advance_to(source, passed, {each[0]: each[1] for each in records})
            on_disk = [each for each in records if source.is_stored(segment, each[0], each[2])]
            for record in on_disk:
                self._visit_record(source, *record)
                if self._work >= WORK_PER_STEP:
                    yield PAUSE
            yield from self._visit_entries(in_memory)
        yield from self._visit_entries(self._advance_to(source, passed, {}))

    def _must_decode(self, reader: SegmentReader) -> bool:
        """Return whether the current block may have a match, or a body that must be reported."""
        if any(map(reader.block_contains, self._selection.needles)):
            return True
        if not self._selection.looks_for_compression():
            return False
        self._work += reader.count // HEADERS_PER_UNIT
        return reader.block_contains(GZIP_MAGIC) or any(map(is_compressed, reader.headers()))

    def _visit_record(
        self,
        source: LineSource,
        index: int,
        message: Message,
        flags: int,
        deliveries: int,
        expires_at_ms: int,
    ) -> None:
        line = source.line
        position = (-rank_of(line.id), index, 0)
        state = source.state_of(index, READY)
        if not self._is_wanted(position) or not self._selects(message, line, index, state):
            return
        redelivered = flags & FLAG_REDELIVERED != 0
        if line.backlog is not None and not redelivered:
            redelivered = line.backlog.redelivered.contains(index)
        deliveries = line.unread_delivery_count(index, deliveries)
        self._collector.add(
            Match(position, line, message, state, redelivered, deliveries, expires_at_ms)
        )

    def _report(self, segment: Segment, offset: int, problem: str) -> None:
        if len(self.problems) < PROBLEMS_MAX:
            self.problems.append(f"{segment.name}, offset {offset}: {problem}")

    # Entries in memory.

    def _visit_held(self) -> Steps:
        """Visit the unacknowledged messages."""
        queue = self.queue
        if UNACKNOWLEDGED not in self._selection.states or queue.unacked_messages() == 0:
            return
        holders = consuming_channels(queue)
        deliveries = queue.traffic.delivered + queue.traffic.gets
        unseen_count = queue.unacked_messages()
        for is_first_round in (True, False):
            for holder in holders:
                self._work += 1
                for examined, entries in held_slices(holder, queue):
                    unseen_count -= len(entries)
                    self._work += examined - len(entries)
                    captured = [(UNACKNOWLEDGED, entry, entry.message) for entry in entries]
                    yield from self._visit_entries(captured, holder)
                if self._work >= WORK_PER_STEP:
                    yield PAUSE
            is_unchanged = deliveries == queue.traffic.delivered + queue.traffic.gets
            if not is_first_round or (unseen_count == 0 and is_unchanged):
                return
            holders = other_holders(self._broker, holders)

    def _visit_entries(self, captured: Captured, holder: Holder | None = None) -> Steps:
        previous = START
        for state, entry, captured_message in captured:
            line, index = entry.line, entry.index
            position = (-rank_of(entry.queue_id), index, 0)
            if state == DEAD_LETTERING and entry.is_refused():
                serial = previous[2] + 1 if previous[:2] == position[:2] else 1
                position = previous = (position[0], index, serial)
            if self._is_wanted(position):
                message: Message | None = captured_message
                if captured_message.is_evicted():
                    message = yield from self._read_evicted(line, index)
                if message is not None and self._selects(message, line, index, state):
                    counts = (entry.redelivered, entry.deliveries, entry.expires_at)
                    self._collector.add(
                        Match(position, line, message, state, *counts, entry, holder)
                    )
            if self._work >= WORK_PER_STEP:
                yield PAUSE
        if self._work >= WORK_PER_STEP:
            yield PAUSE

    def _read_evicted(
        self, line: Line, index: int
    ) -> Generator[Request, bytes | None, Message | None]:
        """Read the paged-out message of an entry. Return None if it is gone or unreadable."""
        while (message := self._evicted.find(line, index)) is None:
            piece = self._evicted.next_piece(line, index)
            if piece is None:
                break
            data = yield piece
            if data is None:
                segment = line.backlog.segment_with_copy(index) if line.backlog else None
                if segment is not None:
                    self._report(segment, piece.offset, "the file cannot be read")
                break
            self._evicted.piece_read(data)
        return message

    def _is_wanted(self, position: Position) -> bool:
        self._work += 1
        return self._start <= position <= self._collector.bound and position < self.end

    def _selects(self, message: Message, line: Line, index: int, state: str) -> bool:
        self.examined_count += 1
        self.decoded_count += 1
        self._work += message.cost // BYTES_PER_UNIT
        return self._selection.selects(message, line, index, state, self._trusts_publishers)
