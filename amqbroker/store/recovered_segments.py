"""The segments of one queue during recovery, indexed so that no record walks through all of them.

The live segments of a queue never overlap. But the journal may still name a dead segment when a
new one covers its indexes. Such rare segments leave the sorted list and are searched one by one.
"""

from __future__ import annotations

from typing import final

from mypy_extensions import i64

from amqbroker.store.records import SegmentPart
from amqbroker.store.segment import Segment


@final
class RecoveredSegments:
    """The segments that the records so far have named."""

    __slots__ = ("_by_number", "_overlapped", "_sorted")

    def __init__(self) -> None:
        self._by_number: dict[int, Segment] = {}
        self._sorted: list[Segment] = []
        self._overlapped: list[Segment] = []

    def is_empty(self) -> bool:
        """Whether there is no segment."""
        return not self._by_number

    def put(self, part: SegmentPart) -> None:
        """Apply a SEGMENT record, which adds, changes or removes a segment."""
        segment = self._by_number.pop(part.number, None)
        if segment is not None:
            place = self._place(segment.first)
            if place < len(self._sorted) and self._sorted[place] is segment:
                del self._sorted[place]
            else:
                self._overlapped.remove(segment)
        if part.count == 0:
            return
        if segment is None:
            segment = Segment(part.queue_id, part.number, part.seed, part.first)
        segment.last = part.last
        segment.count = part.count
        segment.size = part.size
        segment.kept_size = part.size
        segment.body_bytes = part.body_bytes
        segment.expires_from = part.expires_from
        segment.expires_until = part.expires_until
        segment.settled.cut(part.last)
        self._by_number[part.number] = segment
        place = self._place(segment.first)
        while place < len(self._sorted) and self._sorted[place].first <= segment.last:
            self._overlapped.append(self._sorted.pop(place))
        self._sorted.insert(place, segment)

    def settle(self, first: i64, last: i64) -> None:
        """Settle the messages with these indexes in the segments that have them."""
        for segment in self.touching(first, last):
            segment.settled.add(max(first, segment.first), min(last, segment.last))

    def has(self, index: i64) -> bool:
        """Whether a segment has this message and it is not settled there. In a cluster a settled
        message may come again."""
        if not self._overlapped and (not self._sorted or index > self._sorted[-1].last):
            return False
        return any(not each.settled.contains(index) for each in self.touching(index, index))

    def touching(self, first: i64, last: i64) -> list[Segment]:
        """The segments with any of these indexes."""
        found = [each for each in self._overlapped if each.first <= last and first <= each.last]
        place = self._place(first)
        while place < len(self._sorted) and self._sorted[place].first <= last:
            found.append(self._sorted[place])
            place += 1
        return found

    def live(self) -> list[Segment]:
        """The segments with live messages, in index order. The files of others may be gone."""
        return sorted([each for each in self._by_number.values() if each.live() > 0], key=_first_of)

    def _place(self, index: i64) -> i64:
        """The position of the first sorted segment that ends at this index or later."""
        low: i64 = 0
        high: i64 = len(self._sorted)
        while low < high:
            middle = (low + high) // 2
            if self._sorted[middle].last < index:
                low = middle + 1
            else:
                high = middle
        return low


def _first_of(segment: Segment) -> int:
    return segment.first
