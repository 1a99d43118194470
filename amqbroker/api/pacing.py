"""Splits long-running request work into time slices short enough not to delay AMQP clients."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Iterable
from typing import Final, TypeVar, final

# The length of a time slice. Replying to an AMQP client takes up to three event-loop iterations, so
# the reply may be delayed by up to three slices.
SLICE_S: Final = 0.0005

T = TypeVar("T")


@final
class Pacer:
    """Schedules the work of all HTTP requests, running one slice per event-loop iteration."""

    def __init__(self) -> None:
        self._lock = asyncio.Lock()

    async def collect(self, items: Iterable[T | None]) -> list[T]:
        """Collect the items into a list in time slices, skipping None.

        A generator that filters should yield None for each rejected item. Otherwise a long run of
        rejected items would give the slice no chance to end.
        """
        found: list[T] = []
        remaining = iter(items)
        while True:
            async with self._lock:
                end = time.monotonic() + SLICE_S
                for item in remaining:
                    if item is not None:
                        found.append(item)
                    if time.monotonic() >= end:
                        break
                else:
                    return found
                # Yield while holding the lock, so that no other slice runs in this iteration.
                await asyncio.sleep(0)
