"""Splits long-running request work into time slices short enough not to delay AMQP clients."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Iterable
from itertools import chain, islice
from typing import Final, TypeVar, final

from amqbroker.api.large_responses import claim_slot

# The length of a time slice. Replying to an AMQP client takes up to three event-loop iterations, so
# the reply may be delayed by up to three slices.
SLICE_S: Final = 0.0005
# A list with more items than this is a large response.
SMALL_LIST_ITEMS_MAX: Final = 2_000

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

    async def collect_response(
        self, items: Iterable[T | None], small_max: int = SMALL_LIST_ITEMS_MAX
    ) -> list[T]:
        """Like `collect`, but wait for the large-response slot (large_responses.py) if there are
        more than `small_max` items.
        """
        remaining = iter(items)
        found = await self.collect(islice(remaining, small_max))
        following = list(islice(remaining, 1))
        if following:
            await claim_slot()
            found += await self.collect(chain(following, remaining))
        return found
