"""The places of one queue's messages in the journal file that is being read.

Most of them are settled, or in a segment, before the file ends. So one that comes costs two numbers
in a buffer, and ranges that go are looked at only once, at the end. What comes out of order, which
is what was written once more, is kept by index.
"""

from __future__ import annotations

from typing import Final, TypeVar, final

from librt.strings import BytesWriter, read_i64_le, write_i64_le
from mypy_extensions import i64

from amqbroker.store.ranges import Ranges

# An index and an offset.
PLACE_BYTES: Final = 16
INDEX_MAX: Final = (1 << 63) - 1

Found = TypeVar("Found")


def without(table: dict[int, Found], first: i64, last: i64) -> dict[int, Found]:
    """The table without these indexes; it may be the same one. Neither a long range nor a long
    table is walked through if the other one is short."""
    if not table:
        return table
    if last - first >= len(table):
        return {index: each for index, each in table.items() if not first <= index <= last}
    for index in range(first, last + 1):
        table.pop(index, None)
    return table


@final
class FileIndex:
    """Indexes of one queue, and the offset of each one's record.

    `_places` has ascending indexes, each larger than all that were dropped before it came: so those
    in `_dropped` were dropped since. `_largest` is the largest index of both. `_late` has the rest.
    """

    __slots__ = ("_dropped", "_largest", "_late", "_places")

    def __init__(self) -> None:
        self._places = BytesWriter()
        self._dropped = Ranges()
        self._largest: i64 = -1
        self._late: dict[int, int] = {}

    def add(self, index: i64, offset: i64) -> None:
        """There is a message with this index, there."""
        if index > self._largest:
            self._largest = index
            write_i64_le(self._places, index)
            write_i64_le(self._places, offset)
        else:
            self._late[index] = offset

    def drop(self, first: i64, last: i64) -> None:
        """Messages with these indexes, if there are any, do not count any more."""
        self._dropped.add(first, last)
        self._largest = max(self._largest, last)
        self._late = without(self._late, first, last)

    def offsets(self) -> list[int]:
        """The offsets of what is left; if an index is there twice, the record that counts is the
        last one."""
        found: list[int] = []
        dropped = self._dropped.items()
        # No queue gets that far.
        dropped.append((INDEX_MAX, INDEX_MAX))
        place = 0
        first: i64 = dropped[0][0]
        last: i64 = dropped[0][1]
        data = self._places.getvalue()
        for at in range(0, len(data), PLACE_BYTES):
            index = read_i64_le(data, at)
            while index > last:
                place += 1
                first = dropped[place][0]
                last = dropped[place][1]
            if index < first:
                found.append(read_i64_le(data, at + 8))
        found += self._late.values()
        return found
