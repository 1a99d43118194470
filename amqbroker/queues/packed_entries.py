"""A sorted list of entries that stores the paged-out ones in 20 bytes each.

Such an entry is *packed*: its object is replaced by a row in the arrays of a page, which covers
PAGE_INDEXES consecutive indexes. Every lookup of a packed entry creates a new object, so callers
must compare indexes, and may change an entry only after removing it.

A packed entry is in a segment and has no message in memory. Paging and compaction have no use for
it, so `chunks` and `paging_chunks` omit it. `last`, `pop_last` and `copy` are not supported.
"""

from array import array
from bisect import bisect_left, insort
from typing import TYPE_CHECKING, Final, final, override

from mypy_extensions import i64

from amqbroker.message import ENTRY_OVERHEAD_BYTES, IN_SEGMENT, VOLATILE, WRITTEN, index_of
from amqbroker.queues.entry import QueueEntry
from amqbroker.queues.sorted_entries import SortedEntries
from amqbroker.store.line_ids import rank_of
from amqbroker.store.segments.backlog import INDEX_MAX

if TYPE_CHECKING:
    from amqbroker.queues.line import Line

PAGE_INDEXES: Final = 1024
TAG_MAX: Final = 0xFFFFFFFF
NEVER: Final = (1 << 62) - 1
# A row has, from its highest bits: the offset of the index in its page, two flags, the body size.
OFFSET_SHIFT: Final = 34
IS_DURABLE: Final = 1 << 33
IS_REDELIVERED: Final = 1 << 32
SIZE_MASK: Final = IS_REDELIVERED - 1
# The memory for a row with its share of spare capacity, for a page, and for each tag of a page.
ROW_BYTES: Final = 21
PAGE_BYTES: Final = 500
TAG_BYTES: Final = 8


@final
class Page:
    """The packed entries from index `start` on, as parallel arrays in index order."""

    __slots__ = (
        "deadlines",
        "earliest",
        "expires_in_order",
        "may_have_flags",
        "rows",
        "start",
        "tags",
    )

    def __init__(self, start: int) -> None:
        self.start = start
        self.rows: array[int] = array("q")
        self.tags: array[int] = array("I")
        self.deadlines: array[int] = array("q")
        self.earliest: i64 = NEVER
        self.expires_in_order = True
        # False if no entry is redelivered.
        self.may_have_flags = False

    def position_of(self, index: int) -> int:
        """Return the position of the first row at or after an index."""
        return bisect_left(self.rows, (index - self.start) << OFFSET_SHIFT)

    def index_at(self, position: int) -> int:
        return self.start + (self.rows[position] >> OFFSET_SHIFT)

    def insert(self, entry: QueueEntry) -> None:
        position, deadlines = self.position_of(entry.index), self.deadlines
        row: i64 = (entry.index - self.start) << OFFSET_SHIFT | entry.message.body_bytes()
        if entry.state == WRITTEN:
            row |= IS_DURABLE
        if entry.redelivered:
            row |= IS_REDELIVERED
            self.may_have_flags = True
        deadline = _deadline_of(entry)
        if (position > 0 and deadlines[position - 1] > deadline) or (
            position < len(deadlines) and deadlines[position] < deadline
        ):
            self.expires_in_order = False
        self.rows.insert(position, row)
        self.tags.insert(position, entry.waiting_key())
        deadlines.insert(position, deadline)

    def remove(self, index: int) -> None:
        position = self.position_of(index)
        assert self.index_at(position) == index, index
        del self.rows[position]
        del self.tags[position]
        del self.deadlines[position]

    def find_earliest(self) -> i64:
        if len(self.deadlines) == 0:
            return NEVER
        return self.deadlines[0] if self.expires_in_order else min(self.deadlines)


@final
class PackedEntries(SortedEntries):
    """Outstanding entries of one line in delivery order. `count` includes the packed ones, which
    can also be found by their `waiting_key` and by their deadline.
    """

    def __init__(self, line: Line) -> None:
        super().__init__()
        self._line = line
        # The pages by their start. The lists of starts are sorted.
        self._pages: dict[int, Page] = {}
        self._starts: list[int] = []
        self._starts_by_tag: dict[int, list[int]] = {}
        # The earliest deadline and the start of each page that has a deadline, sorted.
        self._by_deadline: list[tuple[int, int]] = []
        self.packed_count: i64 = 0
        self.packed_bytes: i64 = 0

    def holds_object(self, entry: QueueEntry) -> bool:
        """Return whether this very object is in the list, which implies that it is not packed."""
        return super().first_from(entry.queue_id, entry.index, 0) is entry

    def is_packed(self, entry: QueueEntry) -> bool:
        """Return whether an entry of the list is packed."""
        return self.packed_count > 0 and not self.holds_object(entry)

    def pack(self, entry: QueueEntry) -> bool:
        """Pack an entry of the list. Return False if a row cannot describe it."""
        is_on_disk = entry.file == IN_SEGMENT and entry.message.is_evicted()
        if not is_on_disk or entry.deliveries > 0 or entry.state not in (VOLATILE, WRITTEN):
            return False
        super().remove(entry)
        start, size = _start_of(entry.index), ROW_BYTES
        page = self._pages.get(start)
        if page is None:
            page = self._pages[start] = Page(start)
            insort(self._starts, start)
            size += PAGE_BYTES
        starts = self._starts_by_tag.setdefault(entry.waiting_key(), [])
        position = bisect_left(starts, start)
        if position == len(starts) or starts[position] != start:
            # All lists share one integer object.
            starts.insert(position, self._starts[bisect_left(self._starts, start)])
            size += TAG_BYTES
        page.insert(entry)
        self._set_earliest(page, min(page.earliest, _deadline_of(entry)))
        self._account(1, size)
        return True

    @override
    def remove(self, entry: QueueEntry) -> None:
        if not self.is_packed(entry):
            super().remove(entry)
            return
        start, size, tag = _start_of(entry.index), ROW_BYTES, int(entry.waiting_key())
        page = self._pages[start]
        page.remove(entry.index)
        if entry.expires_at == page.earliest:
            self._set_earliest(page, page.find_earliest())
        if tag not in page.tags:
            starts = self._starts_by_tag[tag]
            del starts[bisect_left(starts, start)]
            if not starts:
                del self._starts_by_tag[tag]
            size += TAG_BYTES
        if len(page.rows) == 0:
            del self._pages[start]
            del self._starts[bisect_left(self._starts, start)]
            size += PAGE_BYTES
        self._account(-1, -size)

    def mark_durable(self, first: i64, last: i64) -> list[QueueEntry]:
        """Mark the packed entries in an index range as stored, and return them."""
        entries = self._packed_between(first, last + 1, INDEX_MAX)
        for entry in entries:
            page = self._pages[_start_of(entry.index)]
            page.rows[page.position_of(entry.index)] |= IS_DURABLE
        return entries

    def clear_packed(self) -> None:
        """Remove all packed entries without visiting them."""
        self._pages = {}
        self._starts = []
        self._starts_by_tag = {}
        self._by_deadline = []
        self._account(-self.packed_count, -self.packed_bytes)

    def abandon_packed(self) -> None:
        """Like `clear_packed`, if nobody will settle or requeue the entries."""
        self._line.memory.evicted_unacked_count -= self.packed_count
        self.clear_packed()

    def _account(self, count: i64, size: i64) -> None:
        self.count += count
        self.packed_count += count
        self.packed_bytes += size
        self._line.memory.saved_by_packing += count * ENTRY_OVERHEAD_BYTES - size

    def _set_earliest(self, page: Page, deadline: i64) -> None:
        if deadline == page.earliest:
            return
        if page.earliest != NEVER:
            del self._by_deadline[bisect_left(self._by_deadline, (int(page.earliest), page.start))]
        page.earliest = deadline
        if deadline != NEVER:
            insort(self._by_deadline, (int(deadline), page.start))

    # Lookups of all entries.

    @override
    def first(self) -> QueueEntry | None:
        return self.first_from(self._line.id, 0)

    @override
    def first_from(self, line_id: i64, index: i64, key: i64 = 0) -> QueueEntry | None:
        entry = super().first_from(line_id, index, key)
        is_own = line_id == self._line.id
        if self.packed_count == 0 or not (is_own or rank_of(line_id) > rank_of(self._line.id)):
            return entry
        end: i64 = INDEX_MAX if entry is None else entry.index
        packed = self._packed_between(index if is_own else 0, end, 1)
        return packed[0] if packed else entry

    @override
    def between(self, line_id: i64, start: i64, end: i64, count_max: i64) -> list[QueueEntry]:
        entries = super().between(line_id, start, end, count_max)
        if line_id != self._line.id:
            return entries
        return merged(entries, self._packed_between(start, end, count_max), count_max)

    @override
    def first_n(self, count_max: i64) -> list[QueueEntry]:
        return self.between(self._line.id, 0, INDEX_MAX, count_max)

    # Lookups of packed entries.

    def packed_with_tag(self, tag: int, count_max: i64) -> list[QueueEntry]:
        """Return the first `count_max` packed entries with a tag, which at least one must have."""
        found: list[QueueEntry] = []
        for start in self._starts_by_tag[tag]:
            page, position = self._pages[start], -1
            while position < 0 or tag in page.tags[position + 1 :]:
                position = page.tags.index(tag, position + 1)
                found.append(self._unpack(page, position))
                if len(found) >= count_max:
                    return found
        return found

    def packed_expiring_first(self) -> QueueEntry | None:
        if not self._by_deadline:
            return None
        deadline, start = self._by_deadline[0]
        page = self._pages[start]
        return self._unpack(page, page.deadlines.index(deadline))

    def packed_redelivered(self) -> list[QueueEntry]:
        return [
            self._unpack(page, position)
            for page in self._pages.values()
            if page.may_have_flags
            for position in range(len(page.rows))
            if page.rows[position] & IS_REDELIVERED != 0
        ]

    def packed_ranges(self) -> list[tuple[int, int]]:
        """Return the indexes of the packed entries, as sorted ranges."""
        ranges: list[tuple[int, int]] = []
        for start in self._starts:
            page = self._pages[start]
            for position in range(len(page.rows)):
                index = page.index_at(position)
                first = ranges.pop()[0] if ranges and ranges[-1][1] == index - 1 else index
                ranges.append((first, index))
        return ranges

    def _packed_between(self, start: i64, end: i64, count_max: i64) -> list[QueueEntry]:
        found: list[QueueEntry] = []
        for number in range(bisect_left(self._starts, _start_of(start)), len(self._starts)):
            page = self._pages[self._starts[number]]
            for position in range(page.position_of(start), len(page.rows)):
                if len(found) >= count_max or page.index_at(position) >= end:
                    return found
                found.append(self._unpack(page, position))
        return found

    def _unpack(self, page: Page, position: int) -> QueueEntry:
        line, row, deadline = self._line, page.rows[position], page.deadlines[position]
        entry = QueueEntry(line.memory.placeholder(row & SIZE_MASK), line, page.index_at(position))
        entry.file = IN_SEGMENT
        entry.state = WRITTEN if row & IS_DURABLE != 0 else VOLATILE
        entry.redelivered = row & IS_REDELIVERED != 0
        entry.expires_at = 0 if deadline == NEVER else deadline
        entry.set_waiting_key(page.tags[position])
        entry.outstanding = True
        return entry


def merged(entries: list[QueueEntry], packed: list[QueueEntry], count_max: i64) -> list[QueueEntry]:
    """Return the first `count_max` entries of two sorted lists, neither of which has more."""
    if not entries or not packed:
        return entries or packed
    return sorted(entries + packed, key=index_of)[:count_max]


def _start_of(index: i64) -> int:
    return int(index - index % PAGE_INDEXES)


def _deadline_of(entry: QueueEntry) -> i64:
    return NEVER if entry.expires_at == 0 else entry.expires_at
