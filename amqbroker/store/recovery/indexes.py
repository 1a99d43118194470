"""Recovery's indexes of one queue's messages and segments.

The first index covers the messages in the journal file that is being read. Most messages are
settled or moved to a segment before the file ends, so the index is built to be cheap. Adding a
message appends two integers to a buffer, and dropped ranges are applied only once, at the end.
Messages that appear out of order, because compaction rewrote them, go into a dictionary instead.

The index of segments avoids a linear scan per record. The live segments of a queue never overlap.
However, the journal may still reference a dead segment when a new one covers its indexes. Such
segments are rare, so they move from the sorted list to a second list that is searched linearly.
"""

from typing import Final, final

from librt.strings import BytesWriter, read_i64_le, write_i64_le
from mypy_extensions import i64

from amqbroker.store.format.records import SegmentRecord
from amqbroker.store.ranges import Ranges
from amqbroker.store.segments.segment import Segment, bisect_segments

# Size of an (index, offset) pair in the buffer.
PAIR_BYTES: Final = 16
# A value larger than any message index, used to terminate a list of ranges.
SENTINEL_INDEX: Final = (1 << 63) - 1


def remove_range[Value](table: dict[int, Value], first: i64, last: i64) -> dict[int, Value]:
    """Remove the keys from `first` to `last` and return the result, which may be `table` itself.

    The cost is proportional to the smaller of the range and the table.
    """
    if not table:
        return table
    if last - first >= len(table):
        return {index: each for index, each in table.items() if not first <= index <= last}
    for index in range(first, last + 1):
        table.pop(index, None)
    return table


@final
class FileIndex:
    """A mapping from message index to record offset, for one queue.

    An index that exceeds every index added or dropped so far is appended to a compact buffer. If a
    dropped range contains such an index, the drop must have come later, so drops can be applied to
    the buffer at the end. All other indexes are kept in a dictionary.
    """

    __slots__ = ("_dropped_ranges", "_in_order_pairs", "_largest_index", "_out_of_order_offsets")

    def __init__(self) -> None:
        self._in_order_pairs = BytesWriter()
        self._dropped_ranges = Ranges()
        self._largest_index: i64 = -1
        self._out_of_order_offsets: dict[int, int] = {}

    def add(self, index: i64, offset: i64) -> None:
        """Record the offset of a message."""
        if index > self._largest_index:
            self._largest_index = index
            write_i64_le(self._in_order_pairs, index)
            write_i64_le(self._in_order_pairs, offset)
        else:
            self._out_of_order_offsets[index] = offset

    def drop(self, first: i64, last: i64) -> None:
        """Remove any messages with indexes from `first` to `last`."""
        self._dropped_ranges.add(first, last)
        self._largest_index = max(self._largest_index, last)
        self._out_of_order_offsets = remove_range(self._out_of_order_offsets, first, last)

    def offsets(self) -> list[int]:
        """Return the record offsets of the messages that were not dropped."""
        found: list[int] = []
        dropped = self._dropped_ranges.items()
        dropped.append((SENTINEL_INDEX, SENTINEL_INDEX))
        position = 0
        first: i64 = dropped[0][0]
        last: i64 = dropped[0][1]
        data = self._in_order_pairs.getvalue()
        for at in range(0, len(data), PAIR_BYTES):
            index = read_i64_le(data, at)
            while index > last:
                position += 1
                first = dropped[position][0]
                last = dropped[position][1]
            if index < first:
                found.append(read_i64_le(data, at + 8))
        found += self._out_of_order_offsets.values()
        return found


@final
class RecoveredSegments:
    """The segments referenced by the records replayed so far."""

    __slots__ = ("_by_number", "_overlapped_segments", "_sorted_segments", "closed_numbers")

    def __init__(self) -> None:
        self._by_number: dict[int, Segment] = {}
        self._sorted_segments: list[Segment] = []
        self._overlapped_segments: list[Segment] = []
        # The segments that a journal record has shortened or deleted, and that cannot grow again.
        self.closed_numbers: set[int] = set()

    def is_empty(self) -> bool:
        return not self._by_number

    def get(self, number: int) -> Segment | None:
        return self._by_number.get(number)

    def remove(self, number: int) -> Segment | None:
        """Remove a segment if it exists, and return it."""
        segment = self._by_number.pop(number, None)
        if segment is not None:
            position = bisect_segments(self._sorted_segments, segment.first)
            if position < len(self._sorted_segments) and self._sorted_segments[position] is segment:
                del self._sorted_segments[position]
            else:
                self._overlapped_segments.remove(segment)
        return segment

    def put(self, record: SegmentRecord) -> None:
        """Apply a SEGMENT record, which adds, changes or removes a segment."""
        segment = self.remove(record.number)
        if record.count == 0:
            return
        if segment is None:
            segment = Segment(record.queue_id, record.number, record.seed, record.first)
        segment.last = record.last
        segment.count = record.count
        segment.size = record.size
        segment.durable_size = record.size
        segment.body_bytes = record.body_bytes
        segment.expires_from = record.expires_from
        segment.expires_until = record.expires_until
        segment.first_offset = record.first_offset
        segment.newest_ms = record.newest_ms
        segment.settled.remove_after(record.last)
        self.insert(segment)

    def insert(self, segment: Segment) -> None:
        """Add a segment whose number is not in use."""
        self._by_number[segment.number] = segment
        position = bisect_segments(self._sorted_segments, segment.first)
        while (
            position < len(self._sorted_segments)
            and self._sorted_segments[position].first <= segment.last
        ):
            self._overlapped_segments.append(self._sorted_segments.pop(position))
        self._sorted_segments.insert(position, segment)

    def settle(self, first: i64, last: i64) -> None:
        """Settle an index range in the segments that it overlaps."""
        for segment in self.overlapping(first, last):
            segment.settled.add(max(first, segment.first), min(last, segment.last))

    def has(self, index: i64) -> bool:
        """Return whether a segment holds an unsettled copy of message `index`.

        Settled copies are ignored, because in a cluster the same index may be appended again.
        """
        if not self._overlapped_segments and (
            not self._sorted_segments or index > self._sorted_segments[-1].last
        ):
            return False
        return any(not each.settled.contains(index) for each in self.overlapping(index, index))

    def overlapping(self, first: i64, last: i64) -> list[Segment]:
        """Return the segments that overlap an index range."""
        found = [
            each for each in self._overlapped_segments if each.first <= last and first <= each.last
        ]
        position = bisect_segments(self._sorted_segments, first)
        while (
            position < len(self._sorted_segments) and self._sorted_segments[position].first <= last
        ):
            found.append(self._sorted_segments[position])
            position += 1
        return found

    def live(self) -> list[Segment]:
        """Return the segments that have unsettled messages, in index order."""
        live = [each for each in self._by_number.values() if each.live() > 0]
        return sorted(live, key=lambda each: each.first)
