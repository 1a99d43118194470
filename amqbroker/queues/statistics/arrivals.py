"""Approximate arrival times, from which the age of a line's oldest message is estimated.

Messages carry no arrival time. Instead, a line periodically records a checkpoint: the current time
and the index that its next message will get. Every message with a smaller index arrived before that
time. A channel does the same with delivery tags.
"""

from __future__ import annotations

from bisect import bisect_right
from math import inf
from typing import Final, final

from mypy_extensions import i64

# The maximum number of checkpoints. At the limit, every other checkpoint is dropped.
CHECKPOINTS_MAX: Final = 64

NO_INDEXES: Final[list[int]] = []
NO_TIMES: Final[list[float]] = []


@final
class ArrivalTimes:
    """The arrival-time checkpoints of one line or channel."""

    __slots__ = ("_all_state_checkpoints", "_indexes", "_starts", "_times", "first_timed_index")

    def __init__(self) -> None:
        # Messages below this index arrived before a restart or a failover, at an unknown time.
        self.first_timed_index: i64 = 0
        # Unused lines share two empty lists, to save memory.
        self._indexes = NO_INDEXES
        self._times = NO_TIMES
        # For each checkpoint, the first sample that saw one of its messages. One more item follows
        # while messages wait for a checkpoint.
        self._starts = NO_TIMES
        # A second set of checkpoints, which also covers older messages that are no longer ready.
        # With a single set, one old unacknowledged message would make the ages of ready messages
        # less precise.
        self._all_state_checkpoints: ArrivalTimes | None = None

    def record_all_states(
        self, now: float, oldest_index: i64, first_index: i64, next_index: i64
    ) -> None:
        """Record a checkpoint for a line whose oldest message in any state has `oldest_index`, and
        whose oldest ready message has `first_index`.
        """
        if oldest_index >= first_index:
            self._all_state_checkpoints = None
        else:
            if self._all_state_checkpoints is None:
                self._all_state_checkpoints = ArrivalTimes()
                self._all_state_checkpoints._indexes = self._indexes.copy()
                self._all_state_checkpoints._times = self._times.copy()
                self._all_state_checkpoints._starts = self._starts.copy()
            self._all_state_checkpoints.record(now, oldest_index, next_index)
        self.record(now, first_index, next_index)

    def record(self, now: float, first_index: i64, next_index: i64) -> None:
        """Record a checkpoint. `first_index` is the index of the oldest message, and `next_index`
        is the index that the next message will get.
        """
        obsolete: i64 = 0
        while obsolete < len(self._indexes) and self._indexes[obsolete] <= first_index:
            obsolete += 1
        del self._indexes[:obsolete]
        del self._times[:obsolete]
        del self._starts[:obsolete]
        if self.covers(first_index, next_index):
            del self._starts[len(self._times) :]
            return
        if not self._starts:
            self._starts = []
        if len(self._starts) == len(self._times):
            self._starts.append(now)
        if self._times and now - self._times[-1] < (now - self._times[0]) / CHECKPOINTS_MAX:
            # Keep checkpoints well apart, or new checkpoints would soon displace the old ones.
            return
        if len(self._indexes) == CHECKPOINTS_MAX:
            # Drop every other checkpoint, but keep the first: it gives the age of the oldest
            # messages.
            del self._indexes[1::2]
            del self._times[1::2]
            del self._starts[2::2]
        if not self._indexes:
            self._indexes = []
            self._times = []
        self._indexes.append(int(next_index))
        self._times.append(now)

    def covers(self, first_index: i64, next_index: i64) -> bool:
        """Return whether every message has a checkpoint, so that `record` has nothing to add."""
        return first_index == next_index or (
            len(self._indexes) > 0 and self._indexes[-1] == next_index
        )

    def arrived_by(self, index: i64) -> float:
        """Return a time by which the message with this index had arrived; infinity if unknown."""
        others = self._all_state_checkpoints
        time = inf if others is None else others.arrived_by(index)
        for position, following in enumerate(self._indexes):
            if following > index:
                return min(time, self._times[position])
        return time

    def age_max(self, now: float, index: i64) -> float:
        """Return an upper bound on the age of a ready message, to within one sampling interval."""
        if index < self.first_timed_index:
            return inf
        position = bisect_right(self._indexes, int(index))
        return now - self._starts[position] if position < len(self._starts) else 0.0

    def age(self, now: float, first_index: i64) -> float:
        """Return a lower bound, in seconds, on the age of the message with this index."""
        return max(0.0, now - self.arrived_by(first_index))
