"""Measure a shovel's CPU time per message, throughput and memory, optionally against RabbitMQ's.

    python benchmarks/shovel.py
    python benchmarks/shovel.py --rabbitmq PREFIX    # also the RabbitMQ in this conda environment

A third broker runs the shovel between two amqbrokers, so its CPU time and the growth of its
resident memory belong to the link alone. The source queue is filled first. With `--route push` or
`pull`, the source or the destination runs amqbroker's shovel, and the figures include the work of
its queue.
"""

from __future__ import annotations

import json
import re
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import NamedTuple

from _broker import Installed, machine_line, median, parser_of, table
from load.run_workloads import cpu_seconds
from pamqp import commands

from tests.support.client import Client, publish
from tests.support.process import BrokerProcess

BATCH_BYTES = 1 << 20
POLL_S = 0.01
STALL_S = 60.0
SINGLE_CONSUMER = {"x-single-active-consumer": True}


class Workload(NamedTuple):
    """A message size and delivery mode. `share` scales the number of messages."""

    name: str
    body_bytes: int
    persistent: bool
    share: float


WORKLOADS = (
    Workload("transient, 100 B", 100, False, 1.0),
    Workload("persistent, 1 KiB", 1024, True, 1.0),
    # At the default prefetch count, these messages total eight times the window's byte limit.
    Workload("persistent, 64 KiB", 65_536, True, 0.01),
)


class Host(NamedTuple):
    """A broker that runs the shovel. `set_shovel` takes a value, or None to delete the shovel."""

    name: str
    pid: int
    set_shovel: Callable[[dict[str, object] | None], None]


def amqbroker_host(installed: Installed, broker: BrokerProcess) -> Host:
    """Return a host for one of the benchmark's own brokers."""

    def set_shovel(value: dict[str, object] | None) -> None:
        if value is None:
            broker.control("clear_parameter", "shovel", "s")
        else:
            broker.control("set_parameter", "shovel", "s", json.dumps(value))

    return Host(str(installed), broker.pid, set_shovel)


@contextmanager
def rabbitmq_host(prefix: Path) -> Iterator[Host]:
    """Run RabbitMQ with its shovel plugin."""
    from interop.links import servers

    with servers.rabbitmq(prefix) as server:

        def set_shovel(value: dict[str, object] | None) -> None:
            if value is None:
                server.api.ask("DELETE", "parameters/shovel/%2F/s")
            else:
                server.api.put("parameters/shovel/%2F/s", {"value": value})

        pid = re.findall(r"\d+", server.process.call("list_to_integer(os:getpid())"))[-1]
        yield Host(f"RabbitMQ ({prefix.name})", int(pid), set_shovel)


def resident_mib(pid: int) -> float:
    """Return the resident memory of a process."""
    return int(re.findall(r"VmRSS:\s+(\d+)", Path(f"/proc/{pid}/status").read_text())[0]) / 1024


def fill(client: Client, workload: Workload, count: int) -> None:
    """Publish messages to the source queue, and wait for their confirms."""
    frames = publish("", "in", bytes(workload.body_bytes), persistent=workload.persistent)
    per_batch = max(1, BATCH_BYTES // len(frames))
    for start in range(0, count, per_batch):
        size = min(per_batch, count - start)
        client.send(frames * size)
        client.await_confirms(start + size)


def measure(
    host: Host, source: BrokerProcess, destination: BrokerProcess, workload: Workload, count: int
) -> dict[str, float]:
    """Move `count` messages once."""
    publisher, observer = Client(source.port), Client(destination.port)
    publisher.call(commands.Queue.Declare(0, "in", durable=True, arguments=SINGLE_CONSUMER))
    publisher.call(commands.Confirm.Select())
    observer.call(commands.Queue.Declare(0, "out", durable=True))
    fill(publisher, workload, count)
    # The active consumer holds the shovel back until it has connected and the clock is running.
    gate = Client(source.port)
    gate.call(commands.Basic.Qos(prefetch_count=1))
    gate.call(commands.Basic.Consume(0, "in"))
    source_uri, destination_uri = (
        "amqp://" if end.pid == host.pid else f"amqp://{end.address}"
        for end in (source, destination)
    )
    idle_mib = peak_mib = resident_mib(host.pid)
    host.set_shovel(
        {"src-uri": source_uri, "src-queue": "in", "dest-uri": destination_uri, "dest-queue": "out"}
    )
    while publisher.call(commands.Queue.Declare(0, "in", passive=True)).consumer_count < 2:
        time.sleep(POLL_S)
    started_at, cpu_before = time.perf_counter(), cpu_seconds([host.pid])
    gate.drop()
    depth, moved_at = 0, started_at
    while depth < count:
        time.sleep(POLL_S)
        peak_mib = max(peak_mib, resident_mib(host.pid))
        before, depth = depth, observer.queue_depth("out")
        moved_at = time.perf_counter() if depth > before else moved_at
        if time.perf_counter() > moved_at + STALL_S:
            sys.exit(f"{host.name} stopped after {depth} of {count} messages")
    cpu_s = cpu_seconds([host.pid]) - cpu_before
    host.set_shovel(None)
    if (observer.queue_depth("out"), publisher.queue_depth("in")) != (count, 0):
        sys.exit(f"{host.name} did not move each message exactly once")
    for client, name in ((publisher, "in"), (observer, "out")):
        client.call(commands.Queue.Delete(0, name))
        client.close()
    return {
        "cpu_us": 1e6 * cpu_s / count,
        "per_second": count / (moved_at - started_at),
        "memory_mib": peak_mib - idle_mib,
    }


def main() -> None:
    """Parse the arguments, measure and print."""
    parser = parser_of(__doc__)
    parser.add_argument("--messages", type=int, default=500_000, help="per run (%(default)s)")
    parser.add_argument("--runs", type=int, default=3, help="runs per workload (%(default)s)")
    parser.add_argument("--route", choices=("between", "push", "pull"), default="between")
    parser.add_argument("--rabbitmq", type=Path, metavar="PREFIX", help="a conda environment")
    options = parser.parse_args()
    installed = Installed(options.python)
    results = []
    with ExitStack() as stack:

        def start() -> BrokerProcess:
            directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="shovel-")))
            return stack.enter_context(installed.broker(directory))

        source, destination = start(), start()
        runner = {"push": source, "pull": destination}.get(options.route) or start()
        hosts = [amqbroker_host(installed, runner)]
        if options.rabbitmq:
            hosts.append(stack.enter_context(rabbitmq_host(options.rabbitmq)))
        for workload in WORKLOADS:
            count = max(1, int(options.messages * workload.share))
            for host in hosts:
                runs = [
                    measure(host, source, destination, workload, count) for _ in range(options.runs)
                ]
                found = {key: median(run[key] for run in runs) for key in ("cpu_us", "per_second")}
                # The allocator keeps memory, so only the first run shows all of the growth.
                found["memory_mib"] = max(run["memory_mib"] for run in runs)
                results.append({"workload": workload.name, "shovel": host.name, **found})
    print(json.dumps(results) if options.json else report(results))


def report(results: list[dict]) -> str:
    """Format the results as a table."""
    heads = ("workload", "shovel", "CPU per message", "messages/s", "memory growth")
    rows = (
        (
            *(row["workload"], row["shovel"], f"{row['cpu_us']:.1f} µs"),
            *(f"{row['per_second']:,.0f}", f"{row['memory_mib']:.1f} MiB"),
        )
        for row in results
    )
    return f"{machine_line()}\n\n{table(heads, rows)}"


if __name__ == "__main__":
    main()
