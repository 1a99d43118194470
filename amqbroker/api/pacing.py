"""Long work of requests, in slices so short that clients of the broker do not notice it."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Iterable
from typing import Final, TypeVar, final

# An answer to a client takes up to three rounds of the event loop, each with a slice.
SLICE_S: Final = 0.0005

T = TypeVar("T")


@final
class Pace:
    """Divides the work of all requests at one broker into slices. Each round of the event loop does
    one slice of one request."""

    def __init__(self) -> None:
        self._turn = asyncio.Lock()

    async def all(self, items: Iterable[T | None]) -> list[T]:
        """Make a list of these items, which may come from a generator. None is left out, so a
        generator that leaves out much need not keep anybody waiting."""
        found: list[T] = []
        left = iter(items)
        while True:
            async with self._turn:
                end = time.monotonic() + SLICE_S
                for item in left:
                    if item is not None:
                        found.append(item)
                    if time.monotonic() >= end:
                        break
                else:
                    return found
                # With the turn in hand: the next one has the next round.
                await asyncio.sleep(0)
