"""The origins of the messages that an in-sync mirror may not have stored yet.

A mirror that stops following misses the messages in flight, and gets them later from a catch-up. If
the leader fails before that catch-up ends, the mirror takes over without the leader's publish
numbers. It recognizes the resent publishes only if each of those messages came with its origin.
"""

from typing import Final, final

from librt.strings import BytesWriter, read_i64_be, write_i64_be
from mypy_extensions import i64

from amqbroker.message import Entry

RECORD_BYTES: Final = 40
LINE_RECORD_BYTES: Final = 24
NO_ORIGIN: Final = (0, 0)


@final
class LineOrigins:
    """The origins of one line's messages, packed in index order so that they need no objects."""

    def __init__(self) -> None:
        self._records = b""
        self._added = BytesWriter()
        self._last_index: i64 = -1

    def add(self, index: i64, source: i64, number: i64) -> None:
        """Append an origin. A line's indexes only increase, so a lower one is a repetition."""
        if index > self._last_index:
            self._last_index = index
            write_i64_be(self._added, index)
            write_i64_be(self._added, source)
            write_i64_be(self._added, number)

    def find(self, index: i64) -> tuple[int, int]:
        """Return a message's source id and publish number, or NO_ORIGIN."""
        if len(self._added) > 0:
            self._records += self._added.getvalue()
            self._added = BytesWriter()
        records = self._records
        low: i64 = 0
        high: i64 = len(records) // LINE_RECORD_BYTES
        while low < high:
            middle = (low + high) // 2
            at = middle * LINE_RECORD_BYTES
            found = read_i64_be(records, at)
            if found == index:
                return int(read_i64_be(records, at + 8)), int(read_i64_be(records, at + 16))
            if found < index:
                low = middle + 1
            else:
                high = middle
        return NO_ORIGIN


@final
class PublishOrigins:
    """The source id and publish number of each message that a queue's lagging replica may lack."""

    def __init__(self) -> None:
        # The messages that were in flight when a mirror was lost, by line id.
        self.in_flight: dict[int, LineOrigins] = {}
        # The messages that have arrived since, by line id and index.
        self.appended: dict[tuple[int, int], tuple[int, int]] = {}

    def find(self, line_id: i64, index: i64) -> tuple[int, int]:
        """Return a message's source id and publish number, or NO_ORIGIN."""
        origin = self.appended.get((int(line_id), int(index)))
        if origin is not None:
            return origin
        line = self.in_flight.get(line_id)
        return NO_ORIGIN if line is None else line.find(index)

    def of_line(self, line_id: i64) -> LineOrigins:
        """Return the table for a line's messages that were in flight."""
        line = self.in_flight.get(line_id)
        if line is None:
            line = self.in_flight[line_id] = LineOrigins()
        return line


@final
class RecentOrigins:
    """The origins for all queues of a leader, in two generations."""

    def __init__(self) -> None:
        self._newer = BytesWriter()
        self._older = b""
        # The journal position of the last message in the older generation.
        self.older_position: i64 = 0
        # Whether a queue has lost a mirror during this turn, and so needs its origins.
        self.is_needed = False

    def record(self, queue_id: i64, entry: Entry, source: i64, number: i64) -> None:
        """Remember the source id and the publish number of a new message."""
        out = self._newer
        write_i64_be(out, queue_id)
        write_i64_be(out, entry.queue_id)
        write_i64_be(out, entry.index)
        write_i64_be(out, source)
        write_i64_be(out, number)

    def is_empty(self) -> bool:
        return len(self._newer) == 0 and len(self._older) == 0

    def forget_older(self, position: i64) -> None:
        """Start a new generation after this turn, whose journal position is `position`."""
        self._older = self._newer.getvalue()
        self._newer.truncate(0)
        self.older_position = position

    def copy_to(self, tables: dict[int, PublishOrigins]) -> None:
        """Add the origins to the tables, which are keyed by queue id."""
        _copy(self._older, tables)
        _copy(self._newer.getvalue(), tables)


def _copy(data: bytes, tables: dict[int, PublishOrigins]) -> None:
    line_id: i64 = -1
    line: LineOrigins | None = None
    offset: i64 = 0
    while offset < len(data):
        if read_i64_be(data, offset + 8) != line_id:
            line_id = read_i64_be(data, offset + 8)
            table = tables.get(int(read_i64_be(data, offset)))
            line = None if table is None else table.of_line(line_id)
        if line is not None:
            index, source = read_i64_be(data, offset + 16), read_i64_be(data, offset + 24)
            line.add(index, source, read_i64_be(data, offset + 32))
        offset += RECORD_BYTES
