"""An index of one queue's segments during recovery, which avoids a linear scan per record.

The live segments of a queue never overlap. However, the journal may still reference a dead segment
when a new one covers its indexes. Such segments are rare, so they move from the sorted list to a
second list that is searched linearly.
"""

from __future__ import annotations

from typing import final

from mypy_extensions import i64

from amqbroker.store.records import SegmentRecord
from amqbroker.store.segment import Segment, bisect_segments


@final
class RecoveredSegments:
    """The segments referenced by the records replayed so far."""

    __slots__ = ("_by_number", "_overlapped_segments", "_sorted_segments")

    def __init__(self) -> None:
        self._by_number: dict[int, Segment] = {}
        self._sorted_segments: list[Segment] = []
        self._overlapped_segments: list[Segment] = []

    def is_empty(self) -> bool:
        return not self._by_number

    def put(self, record: SegmentRecord) -> None:
        """Apply a SEGMENT record, which adds, changes or removes a segment."""
        segment = self._by_number.pop(record.number, None)
        if segment is not None:
            position = bisect_segments(self._sorted_segments, segment.first)
            if position < len(self._sorted_segments) and self._sorted_segments[position] is segment:
                del self._sorted_segments[position]
            else:
                self._overlapped_segments.remove(segment)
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
        self._by_number[record.number] = segment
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
        return sorted(
            [each for each in self._by_number.values() if each.live() > 0], key=_first_index_of
        )


def _first_index_of(segment: Segment) -> int:
    return segment.first
