"""Divides the long loops of the I/O layer into time slices, between which clients are served.

    async for connection in paced(connections): ...    a loop with a body
    rows = await collect(map(row_of, queues))          cheaper, if the iterator does the work

A slice can end only between two items. A generator that filters should therefore yield None for
each rejected item. The broker's state changes between slices, so iterate over a copy of it.
The pure layers have no clock, and use runtime/scheduler.py instead.
"""

import asyncio
from collections.abc import AsyncIterator, Generator, Iterable, Iterator
from contextlib import nullcontext
from time import monotonic
from typing import Final, final

# The length of a time slice. Replying to an AMQP client takes up to three event-loop iterations, so
# the reply may be delayed by up to three slices.
SLICE_S: Final = 0.0005
# The number of cheap items that are handled together, so that the clock is not read for each.
CHUNK_SIZE: Final = 100
# The same for work with a high cost per chunk, such as merging it into a sorted list.
LARGE_CHUNK_SIZE: Final = 1000


@final
class TimeSlices[T]:
    """Items that are taken one slice at a time, for a caller that acts on each whole slice."""

    def __init__(self, items: Iterable[T]) -> None:
        self._items = iter(items)
        self.is_done = False

    def take(self) -> Iterator[T]:
        """Yield at least one item, and stop after SLICE_S, including the caller's time."""
        end = monotonic() + SLICE_S
        for item in self._items:
            yield item
            if monotonic() >= end:
                return
        self.is_done = True


async def paced[T](items: Iterable[T]) -> AsyncIterator[T]:
    """Yield the items, and let the event loop run between time slices."""
    slices = TimeSlices(items)
    while True:
        for item in slices.take():
            yield item
        if slices.is_done:
            return
        await asyncio.sleep(0)


async def collect[T](items: Iterable[T | None], lock: asyncio.Lock | None = None) -> list[T]:
    """Return the items other than None, and let the event loop run between time slices.

    Callers that share a lock also share one slice per iteration of the event loop.
    """
    found: list[T] = []
    remaining = iter(items)
    while True:
        async with lock or nullcontext():
            end = monotonic() + SLICE_S
            for item in remaining:
                if item is not None:
                    found.append(item)
                if monotonic() >= end:
                    break
            else:
                return found
            await asyncio.sleep(0)


async def complete[T](steps: Generator[None, None, T]) -> T:
    """Return the result of a generator, and let the event loop run between time slices."""

    def with_result() -> Iterator[tuple[T] | None]:
        result = yield from steps
        yield (result,)

    return (await collect(with_result()))[0][0]


async def result_of[T](work: Generator[None, None, T]) -> T:
    """Run a generator in time slices, and return its value."""

    def run() -> Iterator[list[T] | None]:
        yield [(yield from work)]

    return (await collect(run()))[0][0]


def chunks_of[T](items: list[T], size: int = CHUNK_SIZE) -> Iterator[list[T]]:
    """Yield consecutive parts of a list."""
    for start in range(0, len(items), size):
        yield items[start : start + size]


def drained[T](items: list[T]) -> Iterator[T]:
    """Remove and yield the items in order, so that they are freed one at a time."""
    items.reverse()
    while items:
        yield items.pop()
