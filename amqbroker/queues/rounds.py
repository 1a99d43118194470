"""Rounds: how message groups with a rate limit share the rate limit of their queue.

If the oldest message always came first, the oldest groups would use all of the queue's tokens.
Instead, each group gets at most one delivery in a round. A round ends when none of the messages
that the queue held at its start can be delivered, so new arrivals cannot prolong it. For example,
a1 a2 a3 b1 b2 c1 are delivered in three rounds: a1 b1 c1, a2 b2, and a3. All messages without a
group count as one group.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, final

from mypy_extensions import i64

if TYPE_CHECKING:
    from amqbroker.queues.line import Line

# The memory that a round needs for a group without its key. A round ends early at the maximum.
GROUP_BYTES: Final = 100
ROUND_BYTES_MAX: Final = 4 * 1024 * 1024


@final
class Round:
    """The groups that have had a delivery in the current round."""

    __slots__ = ("_bytes", "_end_index", "_line", "served")

    def __init__(self, line: Line) -> None:
        self._line = line
        # The keys, in the order of their deliveries.
        self.served: dict[bytes, None] = {}
        self._bytes: i64 = 0
        self._end_index: i64 = 0

    def add(self, key: bytes) -> None:
        """Record a delivery. The first one starts the round."""
        if not self.served:
            self._end_index = self._line.next_index
        self.served[key] = None
        self._bytes += GROUP_BYTES + len(key)

    def is_over(self) -> bool:
        """Return whether a round has started, and the ready list has nothing left for it."""
        line = self._line
        if not self.served:
            return False
        if line.ready.count == 0 or self._bytes >= ROUND_BYTES_MAX:
            return True
        return line.is_head_uncommitted() or (
            line.is_head_loaded() and line.ready.head().index >= self._end_index
        )
