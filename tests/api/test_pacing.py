"""Time-sliced work runs to completion and lets other tasks run in between."""

import asyncio
import time

from amqbroker.api.pacing import Pacer
from amqbroker.server.loop.time_slices import SLICE_S


def slow(count):
    """Yield numbers that each take a quarter of a time slice."""
    for number in range(count):
        end = time.monotonic() + SLICE_S / 4
        while time.monotonic() < end:
            pass
        yield number


def test_the_event_loop_runs_between_the_slices_of_concurrent_jobs():
    async def run():
        pace = Pacer()
        rounds = 0
        works = [asyncio.ensure_future(pace.collect(slow(20))) for _ in range(5)]
        while not all(work.done() for work in works):
            await asyncio.sleep(0)
            rounds += 1
        return rounds, [work.result() for work in works]

    rounds, found = asyncio.run(run())
    assert found == [list(range(20))] * 5
    # Each loop iteration runs one slice of one job.
    assert rounds >= 5 * 20 / 4 - 5


def test_an_exception_in_one_job_does_not_affect_the_others():
    async def run():
        pace = Pacer()
        works = [pace.collect(1 // number for number in (1, 0)), pace.collect(slow(9))]
        return await asyncio.gather(*works, return_exceptions=True)

    failed, found = asyncio.run(run())
    assert isinstance(failed, ZeroDivisionError)
    assert len(found) == 9
