"""A sorted list of entries, for the messages of a queue that are not in its ready list.

It is a list of short chunks, so that adding, finding and removing an entry take logarithmic time
wherever the entry is, and an entry costs only one pointer.
"""

from __future__ import annotations

from typing import Final, final

from mypy_extensions import i64

from amqbroker.queues.entry import QueueEntry

CHUNK_MAX: Final = 512

# The orders. By place is the order of delivery: the highest priority first, then by index. It also
# breaks the ties of the other two.
BY_PLACE: Final = 0
BY_EXPIRY: Final = 1
BY_TAG: Final = 2


def precedes(entry: QueueEntry, line_id: i64, index: i64) -> bool:
    """Whether an entry is delivered before the one with this index in this line."""
    return entry.queue_id > line_id or (entry.queue_id == line_id and entry.index < index)


@final
class SortedEntries:
    """Entries in one of the orders. The field that sorts an entry must not change while it is in
    the list."""

    __slots__ = ("_chunks", "_order", "count")

    def __init__(self, order: i64 = BY_PLACE) -> None:
        self._order: i64 = order
        # No chunk is empty.
        self._chunks: list[list[QueueEntry]] = []
        self.count: i64 = 0

    def add(self, entry: QueueEntry) -> None:
        """Insert an entry behind all that do not sort after it."""
        self.count += 1
        chunks = self._chunks
        rank = self._rank(entry)
        line_id, behind = entry.queue_id, entry.index + 1
        if not chunks or self._is_before(chunks[-1][-1], rank, line_id, behind):
            if chunks and len(chunks[-1]) < CHUNK_MAX:
                chunks[-1].append(entry)
            else:
                chunks.append([entry])
            return
        number = self._find_chunk(rank, line_id, behind)
        chunk = chunks[number]
        chunk.insert(self._find_place(chunk, rank, line_id, behind), entry)
        if len(chunk) > CHUNK_MAX:
            chunks.insert(number + 1, chunk[CHUNK_MAX // 2 :])
            del chunk[CHUNK_MAX // 2 :]

    def remove(self, entry: QueueEntry) -> None:
        """Remove an entry that is in the list."""
        chunks = self._chunks
        number: i64 = 0
        place: i64 = 0
        if chunks[0][0] is not entry:
            rank = self._rank(entry)
            number = self._find_chunk(rank, entry.queue_id, entry.index)
            place = self._find_place(chunks[number], rank, entry.queue_id, entry.index)
            # Refused messages that become dead letters share an index.
            while chunks[number][place] is not entry:
                place += 1
                if place == len(chunks[number]):
                    number += 1
                    place = 0
        del chunks[number][place]
        if not chunks[number]:
            del chunks[number]
        self.count -= 1

    def first(self) -> QueueEntry | None:
        """Return the first entry."""
        return self._chunks[0][0] if self._chunks else None

    def first_from(self, line_id: i64, index: i64) -> QueueEntry | None:
        """Return the first entry at this place or behind it. The list must be sorted by place."""
        number = self._find_chunk(0, line_id, index)
        if number == len(self._chunks):
            return None
        chunk = self._chunks[number]
        return chunk[self._find_place(chunk, 0, line_id, index)]

    def some(self, count_max: i64) -> list[QueueEntry]:
        """List the first entries."""
        found: list[QueueEntry] = []
        for chunk in self._chunks:
            if len(found) >= count_max:
                break
            found.extend(chunk[: count_max - len(found)])
        return found

    def entries(self) -> list[QueueEntry]:
        """List all entries."""
        return self.some(self.count)

    def _rank(self, entry: QueueEntry) -> i64:
        if self._order == BY_PLACE:
            return 0
        return entry.expires_at if self._order == BY_EXPIRY else entry.delivery_tag

    def _is_before(self, entry: QueueEntry, rank: i64, line_id: i64, index: i64) -> bool:
        own = self._rank(entry)
        return own < rank or (own == rank and precedes(entry, line_id, index))

    def _find_chunk(self, rank: i64, line_id: i64, index: i64) -> i64:
        """Find the first chunk whose last entry is not before this key."""
        low: i64 = 0
        high: i64 = len(self._chunks)
        while low < high:
            middle = (low + high) // 2
            if self._is_before(self._chunks[middle][-1], rank, line_id, index):
                low = middle + 1
            else:
                high = middle
        return low

    def _find_place(self, chunk: list[QueueEntry], rank: i64, line_id: i64, index: i64) -> i64:
        """Find the first entry of a chunk that is not before this key."""
        low: i64 = 0
        high: i64 = len(chunk)
        while low < high:
            middle = (low + high) // 2
            if self._is_before(chunk[middle], rank, line_id, index):
                low = middle + 1
            else:
                high = middle
        return low
