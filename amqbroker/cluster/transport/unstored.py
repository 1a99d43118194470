"""Counts the bytes that a peer has been sent, and has not yet stored."""

from collections import deque
from typing import final

from mypy_extensions import i64


@final
class UnstoredBytes:
    """The sizes of one kind of traffic on a connection, by journal position."""

    def __init__(self) -> None:
        # (position, `_total` before it) of each position that the peer may not have stored.
        self._starts: deque[tuple[int, int]] = deque()
        self._last_position: i64 = -1
        self._total: i64 = 0

    def add(self, position: i64, size: i64) -> None:
        if position != self._last_position:
            self._last_position = position
            self._starts.append((int(position), int(self._total)))
        self._total += size

    def after(self, stored_position: i64) -> i64:
        """Return the bytes sent after this position, and forget the others."""
        starts = self._starts
        while starts and starts[0][0] <= stored_position:
            starts.popleft()
        return self._total - starts[0][1] if starts else 0
