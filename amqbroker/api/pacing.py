"""Makes all HTTP requests share their time slices, so that many do not delay AMQP clients."""

import asyncio
from collections.abc import Iterable
from itertools import chain, islice
from typing import Final, final

from amqbroker.api.large_responses import claim_slot
from amqbroker.server.loop.time_slices import collect

# A list with more items than this is a large response.
SMALL_LIST_ITEMS_MAX: Final = 2_000


@final
class Pacer:
    """Schedules the work of all HTTP requests, running one slice per event-loop iteration."""

    def __init__(self) -> None:
        self._lock = asyncio.Lock()

    async def collect[T](self, items: Iterable[T | None]) -> list[T]:
        """Collect the items into a list in time slices, skipping None."""
        return await collect(items, self._lock)

    async def collect_response[T](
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
