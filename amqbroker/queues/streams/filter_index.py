"""Lets the filtering consumers of a stream skip the messages that one of them has examined.

The first consumer that reaches new messages notes their filter values. The others go directly to
their own messages, so a message is examined by the consumers that want it, and by one more. The
index lasts until all consumers have had their turn.
"""

from bisect import bisect_left
from typing import Final, final

from mypy_extensions import i64

from amqbroker.queues.streams.subscription import Subscription

# The limits on the size of the index. Longer values share an entry with their prefix.
MESSAGES_MAX: Final = 16_384
VALUE_BYTES_MAX: Final = 128
# A filter with more values examines every message, which is cheaper than looking up each value.
VALUES_MAX: Final = 16


@final
class FilterIndex:
    """The offsets of consecutive messages by their filter values. None stands for no value."""

    def __init__(self) -> None:
        self._start: i64 = 0
        self._end: i64 = 0
        self._offsets: dict[bytes | None, list[int]] = {}

    def clear(self) -> None:
        if self._offsets:
            self._start, self._end, self._offsets = 0, 0, {}

    def add(self, offset: i64, value: bytes | None) -> None:
        """Note a message, unless it is before the end of the index."""
        if offset < self._end:
            return
        if offset > self._end or offset - self._start >= MESSAGES_MAX:
            self._start, self._offsets = offset, {}
        self._end = offset + 1
        key = None if value is None else value[:VALUE_BYTES_MAX]
        self._offsets.setdefault(key, []).append(int(offset))

    def skip(self, subscription: Subscription, offset: i64) -> i64:
        """Return the first offset from `offset` on whose message the filter may select."""
        if not self._start <= offset < self._end or len(subscription.values) > VALUES_MAX:
            return offset
        first = self._first(None, offset) if subscription.matches_unfiltered else self._end
        for value in subscription.values:
            first = min(first, self._first(value[:VALUE_BYTES_MAX], offset))
        return first

    def _first(self, key: bytes | None, offset: i64) -> i64:
        offsets = self._offsets.get(key)
        if offsets is None or offsets[-1] < offset:
            return self._end
        return offsets[bisect_left(offsets, int(offset))]
