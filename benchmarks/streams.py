"""Measure streams: CPU time per message, the cost of a long stream, and the cost of idle streams.

    python benchmarks/streams.py                               all parts, at small sizes
    python benchmarks/streams.py --part cpu --rabbitmq PREFIX  also the RabbitMQ in a conda prefix
    python benchmarks/streams.py --part long --length 50000000
    python benchmarks/streams.py --part idle --streams 1000

cpu   Writes with 500 confirms outstanding, then replays with a prefetch of 1,000 and of 10,000.
long  Fills one stream with 100-byte messages (200 bytes each on disk), then measures memory, the
      time to restart after SIGKILL and SIGTERM, and the time from basic.consume to the first
      delivery at random offsets and times. The page cache is not dropped.
idle  Gives many streams a few messages each, then passes 1 KiB messages through a durable queue.
      Memory must level off. The journal grows until it has more than four files, and is then
      compacted, so use enough traffic to see it shrink.
"""

import argparse
import json
import random
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from datetime import UTC, datetime
from pathlib import Path
from typing import NamedTuple

from _broker import (
    Installed,
    build_amqload,
    machine_line,
    median,
    parser_of,
    rss_kib,
    run_amqload,
    table,
)
from load.run_workloads import listeners
from pamqp import commands

from tests.support.client import Client, method, publish
from tests.support.process import BrokerProcess

MIB = 1024 * 1024
SEEKS = 50
IDLE_MESSAGES = 10
ROUNDS = 4
# The options that make amqload use a stream, and the name that it gives this stream.
STREAM = ("--durable", "--queue-arg", "x-queue-type=stream")
STREAM_NAME = "amqload-d-0"

Row = dict[str, str | float]


class Target(NamedTuple):
    """A broker whose CPU time is measured."""

    name: str
    port: int
    pids: list[int]


class Bench:
    """Starts brokers and runs the load generator, in one temporary directory."""

    def __init__(self, options: argparse.Namespace, directory: Path) -> None:
        self.options = options
        self.installed = Installed(options.python)
        self._directory = directory
        self._amqload = build_amqload(directory)

    @contextmanager
    def home(self) -> Iterator[Path]:
        """Provide an empty directory for a broker."""
        with tempfile.TemporaryDirectory(dir=self._directory) as name:
            yield Path(name)

    def load(self, port: int, *options: object) -> dict[str, float]:
        """Run the load generator with persistent messages."""
        return run_amqload(self._amqload, f"127.0.0.1:{port}", "--persistent", *map(str, options))


def measure_cpu(bench: Bench) -> list[Row]:
    """Write and replay each message size on each broker."""
    options = bench.options
    with bench.home() as home, bench.installed.broker(home) as ours, ExitStack() as stack:
        targets = [Target(str(bench.installed), ours.port, [ours.pid])]
        if options.rabbitmq:
            from interop.rabbitmq_comparison import brokers
            from interop.rabbitmq_comparison.installed import in_prefix

            node = brokers.rabbitmq("", False, installed=in_prefix(options.rabbitmq.resolve()))
            port = stack.enter_context(node).address.port
            targets.append(Target("RabbitMQ", port, sorted(listeners(port))))
        rows: list[Row] = []
        for size in (100, 1024):
            for target in targets:
                runs = [write_and_replay(bench, target, size) for _ in range(options.runs)]
                medians = {key: median(run[key] for run in runs) for key in runs[0]}
                rows.append({"body": f"{size} B", "broker": target.name, **medians})
        return rows


def write_and_replay(bench: Bench, target: Target, size: int) -> dict[str, float]:
    """Fill a new stream, replay it twice, and delete it."""
    common = (*STREAM, "--size", size, "--count", bench.options.messages)
    common += ("--pid", ",".join(map(str, target.pids)))
    replay = (*common, "--mode", "drain", "--ack", "multi:200", "--prefetch")
    written = bench.load(target.port, *common, "--mode", "publish", "--confirms", 500)
    narrow = bench.load(target.port, *replay, 1000)
    wide = bench.load(target.port, *replay, 10_000, "--delete")
    if not narrow["consumed"] == wide["consumed"] == bench.options.messages:
        sys.exit(f"{target.name} did not replay every message")
    return {
        "write µs": written["broker_cpu_us_per_message"],
        "replay µs": narrow["broker_cpu_us_per_message"],
        "replayed/s": narrow["consume_rate"],
        "replayed/s, prefetch 10,000": wide["consume_rate"],
    }


def measure_long_stream(bench: Bench) -> list[Row]:
    """Fill one stream, and measure the broker after that and after each kind of restart."""
    length = bench.options.length
    with bench.home() as home:
        with bench.installed.broker(home) as broker:
            started = time.time()
            fill = ("--mode", "publish", "--count", length, "--confirms", 20_000)
            bench.load(broker.port, *STREAM, *fill)
            period = started, time.time()
            rows = [inspect_long_stream("filling", broker, length, period)]
            broker.kill()
        for event in ("SIGKILL", "SIGTERM"):
            with bench.installed.broker(home) as broker:
                rows.append(inspect_long_stream(event, broker, length, period))
        return rows


def inspect_long_stream(
    event: str, broker: BrokerProcess, length: int, period: tuple[float, float]
) -> Row:
    """Seek in a stream of `length` messages that arrived during `period`."""
    client = Client(broker.port)
    if client.queue_depth(STREAM_NAME) != length:
        sys.exit(f"the stream does not have {length} messages after {event}")
    client.close()
    choose = random.Random(event)
    # AMQP timestamps are whole seconds. Rounding down keeps them before the last message.
    seconds = (int(choose.uniform(*period) - 1) for _ in range(SEEKS))
    by_time = [seek_ms(broker, datetime.fromtimestamp(each, UTC)) for each in seconds]
    by_offset = [seek_ms(broker, choose.randrange(length)) for _ in range(SEEKS)]
    return {
        "after": event,
        "start s": broker.start_s,
        "memory MiB": rss_kib(broker) / 1024,
        "disk MiB": disk_mib(broker.data_dir, "*"),
        "offset seek ms": median(by_offset),
        "slowest offset seek": max(by_offset),
        "time seek ms": median(by_time),
        "slowest time seek": max(by_time),
    }


def seek_ms(broker: BrokerProcess, start: int | datetime) -> float:
    """Return the time from basic.consume to the first delivery."""
    client = Client(broker.port)
    client.call(commands.Basic.Qos(prefetch_count=1))
    arguments = {"x-stream-offset": start}
    consume = method(1, commands.Basic.Consume(0, STREAM_NAME, nowait=True, arguments=arguments))
    started = time.perf_counter()
    client.send(consume)
    received = client.read_some()
    taken = time.perf_counter() - started
    if b"x-stream-time" not in received:
        sys.exit(f"expected a delivery from {start}, but received {received[:200]!r}")
    client.drop()
    return taken * 1000


def measure_idle_streams(bench: Bench) -> list[Row]:
    """Report the journal and the memory after each round of traffic through a queue."""
    options = bench.options
    with bench.home() as home, bench.installed.broker(home) as broker:
        client = Client(broker.port)
        client.call(commands.Confirm.Select())
        for number in range(1, options.streams + 1):
            name, arguments = f"idle-{number}", {"x-queue-type": "stream"}
            client.call(commands.Queue.Declare(0, name, durable=True, arguments=arguments))
            client.send(publish("", name, bytes(100), persistent=True) * IDLE_MESSAGES)
            client.await_confirms(number * IDLE_MESSAGES)
        rows: list[Row] = []
        queue = ("--durable", "--size", 1024, "--count", options.messages)
        for number in range(ROUNDS + 1):
            if number > 0:
                # Messages that are consumed as they arrive might never reach the journal.
                for _ in range(options.runs):
                    bench.load(broker.port, *queue, "--mode", "publish", "--confirms", 500)
                    bench.load(broker.port, *queue, "--mode", "drain")
            rows.append(
                {
                    "MiB through the queue": number * options.runs * options.messages / 1024,
                    "journal MiB": disk_mib(broker.data_dir, "journal*"),
                    "disk MiB": disk_mib(broker.data_dir, "*"),
                    "memory MiB": rss_kib(broker) / 1024,
                }
            )
        names = (f"idle-{number}" for number in range(1, options.streams + 1))
        if any(client.queue_depth(name) != IDLE_MESSAGES for name in names):
            sys.exit("an idle stream has lost messages")
        return rows


def disk_mib(directory: Path, pattern: str) -> float:
    """Return the total size of the matching files, which the broker may be deleting."""
    total = 0
    for path in directory.rglob(pattern):
        try:
            total += path.stat().st_size
        except FileNotFoundError:
            continue
    return total / MIB


def format_cell(value: str | float) -> str:
    """Format a label or a measurement."""
    if isinstance(value, str):
        return value
    return f"{value:,.2f}" if value < 100 else f"{value:,.0f}"


PARTS = {"cpu": measure_cpu, "long": measure_long_stream, "idle": measure_idle_streams}


def main() -> None:
    """Parse the arguments, measure and print."""
    parser = parser_of(__doc__)
    parser.add_argument("--part", choices=PARTS, action="append", help="may be repeated (all)")
    parser.add_argument("--messages", type=int, default=300_000, help="per run (%(default)s)")
    parser.add_argument("--runs", type=int, default=3, help="per figure or round (%(default)s)")
    parser.add_argument("--length", type=int, default=2_000_000, help="long stream (%(default)s)")
    parser.add_argument("--streams", type=int, default=1000, help="idle streams (%(default)s)")
    parser.add_argument("--rabbitmq", type=Path, metavar="PREFIX", help="a conda environment")
    parser.add_argument("--dir", help="the parent of the data directories (the system's default)")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="streams-", dir=options.dir) as directory:
        bench = Bench(options, Path(directory).resolve())
        results = {part: PARTS[part](bench) for part in options.part or PARTS}
    if options.json:
        print(json.dumps(results))
        return
    print(f"{bench.installed} on {machine_line()}")
    for rows in results.values():
        print(f"\n{table(rows[0], (map(format_cell, row.values()) for row in rows))}")


if __name__ == "__main__":
    main()
