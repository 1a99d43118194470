"""Measure a million entries of per-queue state: memory, CPU time and restart time.

    python benchmarks/feature_memory.py

    none       acknowledged messages, as a baseline
    retries    messages waiting for a retry
    ids        deduplication ids of acknowledged messages
    groups     message groups with one message in flight each

"in" is the broker's CPU time per publish, and "out" per delivery and settlement. "memory" is the
growth of the process per message. "first delivery" is the time from a restart after `kill -9` until
a consumer receives a message.
"""

from __future__ import annotations

import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

from _broker import Installed, machine_line, parser_of, rss_kib, table
from load.run_workloads import cpu_seconds
from pamqp import commands
from pamqp.common import FieldTable
from retries_and_groups import BODY, PUBLISH_AT_ONCE, REJECT, Worker, accept, answer

from tests.support.client import Client, publish

QUEUE = "bench-remembered"
HEADER = "x-deduplication-header"
PLACE = "0123456789"
# The broker releases free memory within seconds, but does not report when it has done so.
SETTLE_S = 8.0


def reject(tag: int, is_again: bool, properties: bytes) -> bytes:
    """Requeue the message for another attempt."""
    return answer(REJECT, tag, requeue=True)


def keep(tag: int, is_again: bool, properties: bytes) -> bytes:
    """Leave the message unacknowledged."""
    return b""


class Kind(NamedTuple):
    """A kind of per-queue state: the queue arguments and the consumer behaviour that create it."""

    arguments: FieldTable
    decide: Callable[[int, bool, bytes], bytes]


KINDS = {
    "none": Kind({}, accept),
    "retries": Kind({"x-delayed-retry-type": "all", "x-delayed-retry-min": 3_600_000}, reject),
    "ids": Kind({"x-message-deduplication": True, "x-cache-size": 2_000_000}, accept),
    "groups": Kind({"x-group-header": HEADER}, keep),
}


def fill(port: int, arguments: FieldTable, numbers: range) -> None:
    """Publish one message for each number, with that number in a header."""
    client = Client(port)
    client.call(commands.Queue.Declare(0, QUEUE, durable=True, arguments=arguments))
    client.call(commands.Confirm.Select())
    frames = publish("", QUEUE, BODY, persistent=True, headers={HEADER: PLACE})
    before, after = frames.split(PLACE.encode())
    for first in range(0, len(numbers), PUBLISH_AT_ONCE):
        some = numbers[first : first + PUBLISH_AT_ONCE]
        client.send(b"".join([before + b"%010d" % each + after for each in some]))
        client.await_confirms(first + len(some))
    client.close()


def consume(port: int) -> Worker:
    """Return a worker that consumes without a prefetch limit."""
    worker = Worker(port)
    worker.call(commands.Basic.Consume(0, QUEUE))
    return worker


def measure(installed: Installed, kind: Kind, count: int) -> list[str]:
    """Measure one kind of state, and return its row of the table."""
    with tempfile.TemporaryDirectory(prefix="amqbroker-bench-") as name:
        with installed.broker(Path(name)) as broker:
            memory, at_start = rss_kib(broker), cpu_seconds([broker.pid])
            fill(broker.port, kind.arguments, range(count))
            filled = cpu_seconds([broker.pid])
            worker = consume(broker.port)
            worker.work(count, kind.decide)
            time.sleep(SETTLE_S)
            done = cpu_seconds([broker.pid])
            memory = rss_kib(broker) - memory
            broker.kill()
        with installed.broker(Path(name)) as broker:
            fill(broker.port, kind.arguments, range(count, count + 1))
            consume(broker.port).work(1, keep)
            first_s = time.monotonic() - broker.started_at
    return [
        f"{(filled - at_start) / count * 1e6:.1f}",
        f"{(done - filled) / count * 1e6:.1f}",
        f"{memory * 1024 / count:.0f}",
        f"{first_s:.2f}",
    ]


def main() -> int:
    """Run the benchmark and print the results."""
    parser = parser_of(__doc__)
    parser.add_argument("--messages", type=int, default=1_000_000)
    parser.add_argument(
        "--kinds", default=",".join(KINDS), help="comma-separated kinds (%(default)s)"
    )
    options = parser.parse_args()
    installed = Installed(options.python)
    rows = [
        [name, *measure(installed, KINDS[name], options.messages)]
        for name in options.kinds.split(",")
    ]
    print(f"{installed} on {machine_line()}, {options.messages:,} messages\n")
    heads = ["", "in: CPU µs", "out: CPU µs", "memory: bytes", "first delivery: s"]
    print(table(heads, rows))
    return 0


if __name__ == "__main__":
    sys.exit(main())
