"""The size of a stream's messages, as `max-length-bytes` counts it.

A message counts with its properties, and a segment with the size of its file. Messages that release
0.4 stored count only by their bodies, as they did in that release, so an upgrade removes nothing.
"""

from typing import final

from mypy_extensions import i64

from amqbroker.message import Message
from amqbroker.queues.streams.stamps import offset_of
from amqbroker.queues.streams.storage import Storage, live_bytes, offset_in
from amqbroker.store.segments.segment import Segment


@final
class Sizes:
    """Measures messages: by their bodies below offset `full_size_from`, and in full from there.

    The messages from offset `end` onward are uncommitted. They do not count, nor does a segment
    that contains one.
    """

    def __init__(self, full_size_from: i64, end: i64) -> None:
        self._full_size_from = full_size_from
        self._end = end

    def of_message(self, message: Message) -> i64:
        """Return the size of a message in the journal."""
        offset = offset_of(message)
        if offset >= self._end:
            return 0
        if offset < self._full_size_from:
            return len(message.body)
        return len(message.address) + len(message.header) + len(message.body)

    def of_segment(self, segment: Segment) -> i64:
        """Return the size of a segment. It is an estimate if the segment is partly settled."""
        if offset_in(segment, segment.last) >= self._end:
            return 0
        if segment.first_offset < self._full_size_from:
            return live_bytes(segment)
        return segment.size * segment.live() // segment.count

    def total(self, storage: Storage) -> i64:
        """Return the size of a whole stream."""
        in_journal = sum(self.of_message(entry.message) for entry in storage.entries().values())
        return in_journal + sum(self.of_segment(segment) for segment in storage.segments())
