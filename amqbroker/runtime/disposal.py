"""Frees large data structures that are no longer used over several turns.

Dropping the last reference to 100,000 groups would free all of them in one long pause. Their owner
instead passes a list of them to `Disposal`, which only keeps them alive a little longer.
"""

from __future__ import annotations

from typing import Final, TypeVar, cast, final

from amqbroker.runtime.timers import Timers, TimerTarget

# The number of references that are dropped in one batch, and the pause between two batches.
REFERENCES_PER_BATCH: Final = 32_768
BATCH_PAUSE_S: Final = 0.001

T = TypeVar("T")


@final
class Disposal(TimerTarget):
    """The unused objects of one node that remain to be freed."""

    def __init__(self, timers: Timers) -> None:
        self._timers = timers
        self.references_per_batch = REFERENCES_PER_BATCH
        # Each list of objects, and how many of them one batch frees.
        self.unused: list[tuple[list[object], int]] = []

    def add(self, objects: list[T], references: int, now: float) -> None:
        """Free `objects` in batches if they hold many `references`. The list is emptied."""
        if references <= self.references_per_batch:
            return
        if not self.unused:
            self._timers.set(now + BATCH_PAUSE_S, self, 0)
        batch_size = max(len(objects) * self.references_per_batch // references, 1)
        self.unused.append((cast("list[object]", objects), batch_size))

    def on_timer(self, kind: int, now: float) -> None:
        if not self.unused:
            return
        objects, batch_size = self.unused[-1]
        del objects[-batch_size:]
        if not objects:
            self.unused.pop()
        if self.unused:
            self._timers.set(now + BATCH_PAUSE_S, self, 0)
