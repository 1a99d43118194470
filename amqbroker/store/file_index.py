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
# Larger than any message index, and so suitable for terminating a list of ranges.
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

    An index enters `_in_order` only if it exceeds `_largest`, the largest index added or dropped so
    far. Any match in `_dropped` must therefore have been dropped after it was added. All other
    indexes go into `_out_of_order`.
    """

    __slots__ = ("_dropped", "_in_order", "_largest", "_out_of_order")

    def __init__(self) -> None:
        self._in_order = BytesWriter()
        self._dropped = Ranges()
        self._largest: i64 = -1
        self._out_of_order: dict[int, int] = {}

    def add(self, index: i64, offset: i64) -> None:
        """Record the offset of a message."""
        if index > self._largest:
            self._largest = index
            write_i64_le(self._in_order, index)
            write_i64_le(self._in_order, offset)
        else:
            self._out_of_order[index] = offset

    def drop(self, first: i64, last: i64) -> None:
        """Remove any messages with indexes from `first` to `last`."""
        self._dropped.add(first, last)
        self._largest = max(self._largest, last)
        self._out_of_order = remove_range(self._out_of_order, first, last)

    def offsets(self) -> list[int]:
        """Return the offsets of the remaining records. For a repeated index, the last one wins."""
        found: list[int] = []
        dropped = self._dropped.items()
        dropped.append((SENTINEL_INDEX, SENTINEL_INDEX))
        position = 0
        first: i64 = dropped[0][0]
        last: i64 = dropped[0][1]
        data = self._in_order.getvalue()
        for at in range(0, len(data), PAIR_BYTES):
            index = read_i64_le(data, at)
            while index > last:
                position += 1
                first = dropped[position][0]
                last = dropped[position][1]
            if index < first:
                found.append(read_i64_le(data, at + 8))
        found += self._out_of_order.values()
        return found
