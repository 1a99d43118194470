"""An index of one queue's messages in the journal file that recovery is reading.

Most messages are settled or moved to a segment before the file ends, so the index is built to be
cheap. Adding a message appends two integers to a buffer, and dropped ranges are applied only once,
at the end. Messages that appear out of order, because compaction rewrote them, go into a dictionary
instead.
"""

from __future__ import annotations

from typing import Final, TypeVar, final

from librt.strings import BytesWriter, read_i64_le, write_i64_le
from mypy_extensions import i64

from amqbroker.store.ranges import Ranges

# Size of an (index, offset) pair in the buffer.
PAIR_BYTES: Final = 16
# A value larger than any message index, used to terminate a list of ranges.
SENTINEL_INDEX: Final = (1 << 63) - 1

Value = TypeVar("Value")


def remove_range(table: dict[int, Value], first: i64, last: i64) -> dict[int, Value]:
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
