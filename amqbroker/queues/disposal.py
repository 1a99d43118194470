"""Frees large data structures that are no longer used over several turns.

Dropping the last reference to 100,000 groups would free all of them in one long pause. Their owner
instead passes a list of them to `Disposal`, which only keeps them alive a little longer.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, final

from amqbroker.timers import Timers, TimerTarget

# The number of references that are dropped in one batch, and the pause between two batches.
REFERENCES_PER_BATCH: Final = 32_768
BATCH_PAUSE_S: Final = 0.001


@final
class Disposal(TimerTarget):
    """The unused objects of one node that remain to be freed."""

    def __init__(self, timers: Timers) -> None:
        self._timers = timers
        self.references_per_batch = REFERENCES_PER_BATCH
        self.batches: list[list[object]] = []

    def add(self, unused: Iterable[object], references: int, now: float) -> None:
        """Keep objects that hold about this many references in all, unless they are few."""
        if references <= self.references_per_batch:
            return
        if not self.batches:
            self._timers.set(now + BATCH_PAUSE_S, self, 0)
        objects = list(unused)
        size = max(len(objects) * self.references_per_batch // references, 1)
        for start in range(0, len(objects), size):
            self.batches.append(objects[start : start + size])

    def on_timer(self, kind: int, now: float) -> None:
        del self.batches[-1:]
        if self.batches:
            self._timers.set(now + BATCH_PAUSE_S, self, 0)
