"""Measure the chart recorder with many queues: its CPU time, its longest step and its disk use.

    python benchmarks/chart_recorder.py
    python benchmarks/chart_recorder.py --queues 10000 --minutes 5

The broker runs in this process, on a clock that skips the minutes. The queues have random names,
which compress badly. They are busy in the first minutes, when each gets a few messages a minute,
and then idle. Garbage collection is disabled, because stalls.py measures its pauses.
"""

import argparse
import gc
import sys
import time
from functools import partial
from pathlib import Path
from random import Random
from unittest.mock import patch
from uuid import UUID

import anyio
from _broker import machine_line, table

from amqbroker.core.broker import Broker
from amqbroker.history.files import list_files
from amqbroker.history.service import HistoryService
from amqbroker.history.store import QUEUES
from amqbroker.message import Message
from amqbroker.sessions.monitoring.sampling import SamplingPass
from amqbroker.testing import broker
from amqbroker.wire.properties import encode_header
from tests.support.history import MANAGEMENT, service_of, threads_of

IDLE_MINUTES = 3
HEADS = ("minute", "queues", "sample, ms", "recorder, ms", "longest step, ms", "written, KiB")


def declare(node: Broker, count: int, random: Random) -> None:
    for _ in range(count):
        name = f"results.{UUID(int=random.getrandbits(128))}"
        node.create_queue(node.vhosts["/"], name, False, False, 0, {})


def publish(node: Broker, random: Random) -> None:
    message = Message(0, b"\0\0", 0, encode_header(0, {}), b"", False)
    for queue in node.vhosts["/"].queues.values():
        for _ in range(random.randint(1, 2)):
            queue.traffic.published += 1
            queue.enqueue(message)


async def record(node: Broker, service: HistoryService) -> list[float]:
    """Return the CPU time of a sample, of the recorder, and of the recorder's longest step."""
    began = time.thread_time()
    sampling = SamplingPass(node)
    while sampling.step():
        pass
    sampled = time.thread_time()
    longest = 0.0

    async def watch() -> None:
        nonlocal longest
        last = sampled
        while True:
            now = time.thread_time()
            longest, last = max(longest, now - last), now
            await anyio.sleep(0.0005)

    async with anyio.create_task_group() as tasks:
        service.note_sample()
        tasks.start_soon(watch)
        await service.record_charts()
        await anyio.sleep(0.002)
        tasks.cancel_scope.cancel()
    return [sampled - began, time.thread_time() - sampled, longest]


def main() -> int:
    """Print a table."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--queues", type=int, default=100_000, help="queues (%(default)s)")
    parser.add_argument("--minutes", type=int, default=2, help="busy minutes (%(default)s)")
    options, random, rows = parser.parse_args(), Random(0), []
    gc.disable()
    memory = {"queue_bytes_max": 1 << 30}
    # The node's own timer would take readings in between.
    no_timer = patch.object(HistoryService, "_wait_for_minute", lambda _: anyio.sleep_forever())
    with no_timer, broker(management=MANAGEMENT, memory=memory) as running:
        (thread,) = threads_of(running)
        node, service, written = thread.runner.node.broker, service_of(thread), 0

        async def administer(action: partial[None]) -> None:
            thread.runner.administer(action)

        thread.run(partial(administer, partial(declare, count=options.queues, random=random)))
        for minute in range(options.minutes + IDLE_MINUTES):
            is_busy = minute < options.minutes
            if is_busy:
                thread.run(partial(administer, partial(publish, random=random)))
            running.pass_time(60)
            seconds = thread.run(partial(record, node, service))
            files = list_files(Path(running.config.data_dir))
            before, written = written, sum(file.size for file in files if file.log == QUEUES)
            figures = [*(each * 1000 for each in seconds), (written - before) / 1024]
            rows.append(
                [str(minute), "busy" if is_busy else "idle", *map("{:.0f}".format, figures)]
            )
    print(f"{options.queues:,} queues, on {machine_line()}\n\n{table(HEADS, rows)}")
    return 0


if __name__ == "__main__":
    sys.exit(main())
