"""The origins of the messages that an in-sync mirror may not have stored yet.

A mirror that stops following misses the messages in flight, and gets them later from a catch-up. If
the leader fails before that catch-up ends, the mirror takes over without the leader's publish
numbers. It recognizes the resent publishes only if each of those messages came with its origin.
"""

from __future__ import annotations

from typing import Final, final

from librt.strings import BytesWriter, read_i64_be, write_i64_be
from mypy_extensions import i64

from amqbroker.message import Entry

RECORD_BYTES: Final = 40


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

    def copy_to(self, tables: dict[int, dict[tuple[int, int], tuple[int, int]]]) -> None:
        """Add the origins to the tables, by queue id, which map a line id and an index to them."""
        data = self._older + self._newer.getvalue()
        offset: i64 = 0
        while offset < len(data):
            table = tables.get(int(read_i64_be(data, offset)))
            if table is not None:
                key = (int(read_i64_be(data, offset + 8)), int(read_i64_be(data, offset + 16)))
                source = int(read_i64_be(data, offset + 24))
                table[key] = (source, int(read_i64_be(data, offset + 32)))
            offset += RECORD_BYTES
