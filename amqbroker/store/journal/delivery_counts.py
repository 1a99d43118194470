"""Persistent delivery counts for queues with a delivery limit.

A message record includes the count at the time of writing. If the message is requeued later, the
next batch records its index and new count. Like settled ranges, these records are not synced, so a
crash may lose the latest increments.

Journal files are deleted oldest first, so the count of a message in the journal lasts as long as
the message. A message in a segment can outlive every journal file. Its count is therefore kept in
memory and written to each snapshot. These counts are kept in *pages*: the sorted (index, count)
pairs of PAGE_INDEXES consecutive indexes, encoded as in a DELIVERIES record. A snapshot copies a
page without decoding it, and cuts out the ranges of messages that have been settled.
"""

from typing import Final, final

from librt.strings import BytesWriter, read_i64_be, write_i64_be
from mypy_extensions import i64

from amqbroker.message import IN_SEGMENT, Entry
from amqbroker.store.format.records import RANGE_BYTES
from amqbroker.store.segments.backlog import Backlog

PAGE_INDEXES: Final = 128
COUNT_OFFSET: Final = 8


@final
class DeliveryCounts:
    """The delivery counts of one queue's requeued messages.

    `pages` holds the counts of the messages in segments, by page number. No page is empty.
    """

    __slots__ = ("_pending_counts", "pages")

    def __init__(self, in_segments: dict[int, int]) -> None:
        self._pending_counts: dict[int, int] = {}
        self.pages: dict[int, bytes] = {}
        for index, count in in_segments.items():
            self.remember(index, count)

    def record(self, entry: Entry) -> bool:
        """Record the new count of a requeued entry. Return True if no other count was pending."""
        is_first = not self._pending_counts
        self._pending_counts[entry.index] = entry.deliveries
        if entry.file == IN_SEGMENT:
            self.remember(entry.index, entry.deliveries)
        return is_first

    def take(self) -> dict[int, int]:
        """Remove and return the pending counts by index, for the next batch."""
        pending, self._pending_counts = self._pending_counts, {}
        return pending

    def put_back(self, counts: dict[int, int]) -> bool:
        """Make the counts of a failed batch pending again. Return True if none were pending."""
        is_first = not self._pending_counts
        for index, count in counts.items():
            self._pending_counts.setdefault(index, count)
        return is_first

    def for_snapshot(self, backlog: Backlog) -> list[bytes]:
        """Forget the messages that are not in `backlog`, and return the remaining pages."""
        kept: dict[int, bytes] = {}
        for number, page in self.pages.items():
            unsettled = _without_settled(page, backlog)
            if unsettled:
                kept[number] = unsettled
        self.pages = kept
        return list(kept.values())

    def current_count(self, index: i64, written: i64) -> i64:
        """Return a message's delivery count. `written` is the count stored in its segment file."""
        page = self.pages.get(index // PAGE_INDEXES, b"")
        offset = _offset_of(page, index)
        if offset < len(page) and read_i64_be(page, offset) == index:
            return max(written, read_i64_be(page, offset + COUNT_OFFSET))
        return written

    def indexes_in_segments(self) -> list[int]:
        """Return the indexes of the requeued messages that are stored in segments."""
        return [
            int(read_i64_be(page, offset))
            for page in self.pages.values()
            for offset in range(0, len(page), RANGE_BYTES)
        ]

    def remember(self, index: i64, count: i64) -> None:
        """Keep the count of a message that is in a segment."""
        number = index // PAGE_INDEXES
        page = self.pages.get(number, b"")
        start = _offset_of(page, index)
        is_stored = start < len(page) and read_i64_be(page, start) == index
        end = start + RANGE_BYTES if is_stored else start
        pair = BytesWriter()
        write_i64_be(pair, index)
        write_i64_be(pair, count)
        self.pages[number] = page[:start] + pair.getvalue() + page[end:]


def _offset_of(page: bytes, index: i64) -> i64:
    """Return the offset of the first pair whose index is at least `index`, or the page's size."""
    low: i64 = 0
    high: i64 = len(page) // RANGE_BYTES
    while low < high:
        middle = (low + high) // 2
        if read_i64_be(page, middle * RANGE_BYTES) < index:
            low = middle + 1
        else:
            high = middle
    return low * RANGE_BYTES


def _without_settled(page: bytes, backlog: Backlog) -> bytes:
    """Return the pairs of a page whose messages are unsettled in `backlog`."""
    first, last = read_i64_be(page, 0), read_i64_be(page, len(page) - RANGE_BYTES)
    unsettled = backlog.unsettled_ranges(first, last)
    if unsettled == [(int(first), int(last))]:
        return page
    return b"".join(
        [page[_offset_of(page, low) : _offset_of(page, high + 1)] for low, high in unsettled]
    )
