"""Long loops let the event loop run after each time slice, and short ones do not."""

import asyncio

import anyio
import pytest

from amqbroker.server.loop import time_slices
from amqbroker.server.loop.time_slices import TimeSlices, chunks_of, collect, paced


@pytest.fixture
def done(monkeypatch):
    """Return a list whose length is the time. A slice lasts for three appends."""
    items = []
    monkeypatch.setattr(time_slices, "monotonic", items.__len__)
    monkeypatch.setattr(time_slices, "SLICE_S", 3)
    return items


async def append_in_body(done, count):
    async for number in paced(range(count)):
        done += [number]


async def append_in_iterator(done, count, lock=None):
    await collect(map(done.append, range(count)), lock)


async def progress(done, *works):
    """Return the length of `done` after each iteration of the event loop."""
    tasks, lengths = list(map(asyncio.create_task, works)), []
    while not all(task.done() for task in tasks):
        await asyncio.sleep(0)
        lengths.append(len(done))
    await asyncio.gather(*tasks)
    return lengths


@pytest.mark.parametrize("work", [append_in_body, append_in_iterator])
@pytest.mark.parametrize(("count", "lengths"), [(0, [0]), (2, [2]), (8, [3, 6, 8])])
def test_each_iteration_of_the_event_loop_runs_one_slice(done, work, count, lengths):
    assert asyncio.run(progress(done, work(done, count))) == lengths
    assert done == list(range(count))


@pytest.mark.parametrize("work", [append_in_body, append_in_iterator])
def test_cancelled_work_ends_with_its_slice(done, work):
    async def run():
        with anyio.CancelScope() as scope:
            scope.cancel()
            await work(done, 100)

    anyio.run(run)
    assert done == [0, 1, 2]


def test_callers_that_share_a_lock_take_turns(done):
    lock = asyncio.Lock()
    lengths = asyncio.run(progress(done, *[append_in_iterator(done, 6, lock) for _ in range(2)]))
    assert set(lengths) == {3, 6, 9, 12}
    assert done == [0, 1, 2, 0, 1, 2, 3, 4, 5, 3, 4, 5]


def test_only_none_is_left_out_of_a_collection():
    assert asyncio.run(collect([0, None, "", False])) == [0, "", False]


def test_a_slice_has_at_least_one_item(monkeypatch):
    monkeypatch.setattr(time_slices, "SLICE_S", 0)
    slices = TimeSlices("ab")
    taken = [("".join(slices.take()), slices.is_done) for _ in range(3)]
    assert taken == [("a", False), ("b", False), ("", True)]


def test_the_last_chunk_has_the_remainder():
    assert list(chunks_of([1, 2, 3], 2)) == [[1, 2], [3]]
    assert list(chunks_of([])) == []
