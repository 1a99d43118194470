"""The wall clock, on which message deadlines are based."""

from __future__ import annotations

from collections.abc import Callable
from typing import final

from mypy_extensions import i64

from amqbroker.queues.clock_history import ClockHistory


@final
class WallClock:
    """Unix time, corrected to the time that the cluster has agreed on.

    The methods take `now`, the monotonic time of the current input.
    """

    def __init__(self) -> None:
        # Returns the Unix time in seconds. If it is None, the monotonic time is used instead.
        self.source: Callable[[], float] | None = None
        # The number of seconds by which `source` lags the cluster's time.
        self.offset = 0.0
        self.history = ClockHistory()
        self._arrival_ms: i64 = 0
        self._arrival_read_at = -1.0

    def read_ms(self, now: float) -> i64:
        """Return the time in Unix milliseconds.

        It is not cached, because the wall clock can be set and keeps running while the machine is
        suspended.
        """
        source = self.source
        return i64(((now if source is None else source()) + self.offset) * 1000)

    def stamp_ms(self, now: float) -> i64:
        """Return the time in Unix milliseconds, for a stamp or a deadline that will be stored."""
        time_ms = self.read_ms(now)
        if time_ms > self.history.latest_ms:
            self.history.latest_ms = time_ms
        return time_ms

    def arrival_ms(self, now: float) -> i64:
        """Return the time at which the current input arrived, in Unix milliseconds.

        The source is read only once for all the messages of one socket read.
        """
        if self.source is None or self._arrival_read_at != now:
            self._arrival_read_at = now
            self._arrival_ms = self.stamp_ms(now)
        return self._arrival_ms
