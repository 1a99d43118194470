"""The places in which a queue keeps its messages, in the form that a search needs."""

import heapq
from collections.abc import Iterator, Sequence
from typing import final, override

from amqbroker.core.broker import Broker
from amqbroker.message import ON_REMOTE_NODE
from amqbroker.queues import states
from amqbroker.queues.entry import QueueEntry
from amqbroker.queues.line import Line
from amqbroker.queues.queue import Queue
from amqbroker.queues.state_names import READY, SCHEDULED, STATES, UNACKNOWLEDGED
from amqbroker.queues.streams.public import Stream, offset_in, offset_of, stream_of
from amqbroker.queues.unacked import Holder
from amqbroker.queues.waiting.public import Schedule
from amqbroker.sessions.consume.consumer import ChannelConsumer
from amqbroker.sessions.monitoring.sampling import unacknowledged_slices
from amqbroker.store.format.records import FILE_HEADER_BYTES
from amqbroker.store.segments.segment import Segment, bisect_segments


class LineSource:
    """The messages of one line that no client holds, by index. Only `wanted` states are listed."""

    def __init__(self, line: Line, wanted: Sequence[str]) -> None:
        self.line = line
        self._states = [
            state
            for state in STATES
            if state != UNACKNOWLEDGED and states.reported_state(line.queue, state) in wanted
        ]
        # The ready list has the scheduled messages that have not reached its head.
        has_stubs = (schedule := line.queue.find(Schedule)) is not None and schedule.stubs.count > 0
        self._wants_ready_list = READY in self._states or (has_stubs and SCHEDULED in wanted)

    def state_of(self, index: int, listed_state: str) -> str:
        """Return the state of a message that is in a list for `listed_state`."""
        schedule = self.line.queue.find(Schedule)
        if listed_state != READY or schedule is None:
            return listed_state
        return READY if schedule.find(self.line.id, index) is None else SCHEDULED

    def slice_end(self, start: int, end: int, size: int) -> int:
        """Return the end, up to `end`, of an index range with about `size` entries per list."""
        for _, entries in self.entries(start, end, size):
            if len(entries) >= size:
                end = min(end, entries[size - 1].index + 1)
        return end

    def entries(
        self, start: int, end: int, count_max: int = states.ALL
    ) -> list[tuple[str, list[QueueEntry]]]:
        """Return the sorted lists of the entries in an index range, each with its state."""
        line = self.line
        found = [
            (state, entries.between(line.id, start, end, count_max))
            for state in self._states
            for entries in states.entry_lists(line.queue, state)
        ]
        if self._wants_ready_list:
            found += [(READY, part) for part in line.ready.between(start, end, count_max)]
        return found

    def next_segment(self, start: int) -> Segment | None:
        """Return the first segment that may be the only place of a message from `start` onward."""
        backlog = self.line.backlog
        if backlog is None or not (self._wants_ready_list or SCHEDULED in self._states):
            return None
        segments = backlog.segments
        later = range(bisect_segments(segments, start), len(segments))
        return next((segments[at] for at in later if self.has_stored(segments[at])), None)

    def first_stored(self, segment: Segment) -> int:
        """Return an index below which the segment need not be read."""
        if self._has_scheduled(segment):
            return segment.first
        return segment.evicted.first() if segment.evicted.total > 0 else segment.next_read_index

    def read_position(self, segment: Segment, index: int) -> tuple[int, bool]:
        """Return a file offset before message `index`, and whether it lies in a damaged region."""
        if index >= segment.next_read_index:
            return segment.offset, segment.is_searching_for_block
        return segment.offset_of(index), False

    def has_stored(self, segment: Segment) -> bool:
        """Return whether the segment is still the only place of any wanted message."""
        return (self._wants_ready_list and segment.unread > 0) or self._has_scheduled(segment)

    def _has_scheduled(self, segment: Segment) -> bool:
        backlog, schedule = self.line.backlog, self.line.queue.find(Schedule)
        if backlog is None or schedule is None or SCHEDULED not in self._states:
            return False
        found = schedule.entries.between(self.line.id, segment.first, segment.last + 1, 1)
        return bool(found) and backlog.segment_with_copy(found[0].index) is segment

    def is_stored(self, segment: Segment, index: int, flags: int) -> bool:
        """Return whether a record is a ready message that has no entry in memory."""
        has_ready = self._wants_ready_list and segment.unread > 0
        return has_ready and index <= segment.last and segment.has_unread(index, flags)


@final
class StreamSource(LineSource):
    """The committed messages of a stream, all of which are ready."""

    def __init__(self, line: Line, wanted: Sequence[str], stream: Stream) -> None:
        super().__init__(line, wanted)
        self._stream = stream

    @override
    def entries(
        self, start: int, end: int, count_max: int = states.ALL
    ) -> list[tuple[str, list[QueueEntry]]]:
        by_index = self._stream.storage.entries() if READY in self._states else {}
        if end - start <= len(by_index):
            indexes = [index for index in range(start, end) if index in by_index][:count_max]
        else:
            indexes = heapq.nsmallest(count_max, [at for at in by_index if start <= at < end])
        entries, end_offset = [by_index[index] for index in indexes], self._stream.end_offset()
        return [(READY, [entry for entry in entries if offset_of(entry.message) < end_offset])]

    @override
    def next_segment(self, start: int) -> Segment | None:
        segments = self._stream.storage.segments() if READY in self._states else []
        position = bisect_segments(segments, start)
        return segments[position] if position < len(segments) else None

    @override
    def first_stored(self, segment: Segment) -> int:
        return segment.first

    @override
    def read_position(self, segment: Segment, index: int) -> tuple[int, bool]:
        return FILE_HEADER_BYTES, False

    @override
    def has_stored(self, segment: Segment) -> bool:
        return segment.live() > 0

    @override
    def is_stored(self, segment: Segment, index: int, flags: int) -> bool:
        is_live = segment.live() > 0 and not segment.settled.contains(index)
        return is_live and offset_in(segment, index) < self._stream.end_offset()


def source_of(line: Line, wanted: Sequence[str]) -> LineSource:
    """Return the source of a line's messages in the `wanted` states."""
    stream = stream_of(line.queue)
    return LineSource(line, wanted) if stream is None else StreamSource(line, wanted, stream)


def consuming_channels(queue: Queue) -> list[Holder]:
    """Return the channels of a queue's consumers, which usually hold all its deliveries."""
    consumers = [each for each in queue.consumers.all if isinstance(each, ChannelConsumer)]
    return list(dict.fromkeys([consumer.channel for consumer in consumers]))


def other_holders(broker: Broker, known: list[Holder]) -> list[Holder]:
    """Return the node's holders that are not in `known`."""
    excluded = set(known)
    return [holder for holder in broker.holders() if holder not in excluded]


def held_slices(holder: Holder, queue: Queue) -> Iterator[tuple[int, list[QueueEntry]]]:
    """Yield a holder's entries from `queue` in slices, each with the number of entries examined.

    The caller may let turns pass between two slices.
    """
    for entries in unacknowledged_slices(holder):
        own = [each for each in entries if each.line.queue is queue and each.file != ON_REMOTE_NODE]
        yield len(entries), own
