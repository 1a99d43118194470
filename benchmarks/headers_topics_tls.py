"""Measure the CPU time of realistic traffic: headers, keys, TLS and everyday operations.

    make bench ARGS="headers_topics_tls"
    make bench ARGS="headers_topics_tls --against ../before --workloads R1,R4"
    make bench ARGS="headers_topics_tls --rabbitmq PREFIX"    a conda prefix that contains RabbitMQ

In R1 to R13, one connection publishes pre-encoded frames, and another consumes with auto-ack and
only counts. `fill` publishes persistent messages to a queue without consumers. `connect` opens
connections with one channel each. The other workloads are everyday operations, and `--workloads
everyday` selects most of them. `--workloads features` selects BCC, hash exchanges, chains of
exchanges and stream filters, each with its floor.
The brokers take turns, and each cell is a median in µs.
"""

import argparse
import json
import sys
import time
import uuid
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from statistics import geometric_mean
from typing import Any

import _operations
import _testbed
from _broker import machine_line, parser_of, table
from _features import FEATURES
from _testbed import OTHER, THIS, Figures, Target, Testbed, in_turns, testbed
from load.run_workloads import cpu_seconds
from pamqp import body, commands, frame, header

from tests.support.client import Client

NAME = "realistic"
# Each body starts with this mark, so that the consumer can count messages without parsing.
MARK = b"<body>"
BATCH_BYTES = 200_000
BACKLOG = ("--durable", "--persistent", "--size", "100", "--confirms", "1000")

Properties = dict[str, Any]
Batch = tuple[bytes, int]


def celery_task(_: int) -> tuple[str, Properties]:
    """Return the routing key and properties that Celery gives a task."""
    task = str(uuid.uuid4())
    headers = {
        "lang": "py", "task": "shop.tasks.send_invoice", "id": task, "shadow": None, "eta": None,
        "expires": None, "group": None, "group_index": None, "retries": 0,
        "timelimit": [None, None], "root_id": task, "parent_id": None, "argsrepr": "(17, 'eu')",
        "kwargsrepr": "{}", "origin": "gen41@web-1", "ignore_result": False,
        "replaced_task_nesting": 0, "stamped_headers": None, "stamps": {},
    }  # fmt: skip
    return "k", {
        "headers": headers,
        "content_type": "application/json",
        "priority": 0,
        "correlation_id": str(uuid.uuid4()),
        "reply_to": str(uuid.uuid4()),
    }


def three_priorities(number: int) -> tuple[str, Properties]:
    return "k", {"priority": (0, 2, 9)[number % 3]}


@dataclass(frozen=True)
class Workload:
    """One kind of traffic. `message` returns the routing key and properties of the nth message."""

    title: str
    message: Callable[[int], tuple[str, Properties]] = lambda _: ("k", {})
    exchange_type: str = "direct"
    queue_arguments: Properties = field(default_factory=dict)
    body_bytes: int = 100
    uses_tls: bool = False

    def encode(self, count: int) -> list[Batch]:
        """Encode about `count` messages, in batches with their message counts."""
        per_batch = max(2, BATCH_BYTES // (self.body_bytes + 300))
        total = count if self.body_bytes < 2000 else 100
        return [
            (b"".join(map(self._frames, range(first, first + per_batch))), per_batch)
            for first in range(0, total, per_batch)
        ]

    def _frames(self, number: int) -> bytes:
        key, properties = self.message(number)
        values = (
            commands.Basic.Publish(0, NAME, key),
            header.ContentHeader(0, self.body_bytes, commands.Basic.Properties(**properties)),
            body.ContentBody(MARK.ljust(self.body_bytes, b".")),
        )
        return b"".join(frame.marshal(value, 1) for value in values)

    def bindings(self) -> list[tuple[str, Properties]]:
        """Return the binding keys and arguments. Exactly one binding matches each message."""
        if self.exchange_type == "topic":
            return [("order.*.created", {}), *((f"other{n}.#", {}) for n in range(100))]
        is_headers = self.exchange_type == "headers"
        return [("k", {"x-match": "all", "kind": "order"} if is_headers else {})]


QUORUM: Properties = {"x-queue-type": "quorum"}
WORKLOADS = {
    "R1": Workload("Celery's headers", celery_task),
    "R2": Workload("the same, quorum queue", celery_task, "direct", QUORUM),
    "R3": Workload("the same, priority queue", celery_task, "direct", {"x-max-priority": 10}),
    "R4": Workload("topic, unique keys", lambda n: (f"order.{n}.created", {}), "topic"),
    "R5": Workload("topic, 20 keys", lambda n: (f"order.{n % 20}.created", {}), "topic"),
    "R6": Workload(
        "headers exchange", lambda n: ("", {"headers": {"kind": "order", "id": n}}), "headers"
    ),
    "R7": Workload("per-message expiration", lambda _: ("k", {"expiration": "60000"})),
    "R8": Workload("TLS, 100 bytes", uses_tls=True),
    "R9": Workload("TLS, 1 KiB", body_bytes=1024, uses_tls=True),
    "R10": Workload("TLS, 64 KiB", body_bytes=65536, uses_tls=True),
    "R11": Workload("quorum queue, no priority", queue_arguments=QUORUM),
    "R12": Workload("quorum queue, 3 priorities", three_priorities, queue_arguments=QUORUM),
    "R13": Workload(
        "the same, x-strict-priorities",
        three_priorities,
        queue_arguments=QUORUM | {"x-strict-priorities": True},
    ),
}
EVERYDAY = {
    "retry": ("reject, wait in a TTL queue, return", _operations.retry),
    "retry-celery": (
        "the same with Celery's headers",
        partial(_operations.retry, properties=lambda: celery_task(0)[1]),
    ),
    "overflow": ("a full queue dead-letters its head", _operations.overflow),
    "bind": ("durable bind, publish and unbind", _operations.bind),
    "http-get": ("connect by HTTP, and get one queue", _operations.http_get),
    "http-publish": ("connect by HTTP, and publish", _operations.http_publish),
    "requeue": ("reject with requeue", _operations.requeue),
    "redeclare": ("declare exchange, queue and binding, and publish", _operations.redeclare),
    "reconnect": ("a connection per message", _operations.reconnect),
    "reconnect-tls": ("the same with TLS", partial(_operations.reconnect, uses_tls=True)),
    "commit": ("a transaction of one persistent message", _operations.commit),
    "get": ("basic.get and ack", _operations.get),
}
OPERATIONS = (
    EVERYDAY
    | FEATURES
    | {
        f"prefetch-{count}": (
            f"a channel-wide prefetch on {count:,} busy queues",
            partial(_operations.shared_prefetch, queues=count),
        )
        for count in (10, 100, 1000)
    }
)
TITLES = {name: workload.title for name, workload in WORKLOADS.items()} | {
    "fill": "persistent messages into a queue",
    "connect": "opening a connection and a channel",
    **{name: title for name, (title, _) in OPERATIONS.items()},
}


def measure(target: Target, workload: Workload, batches: list[Batch], seconds: float) -> float:
    """Return the broker's CPU time per message, in microseconds."""
    publisher, consumer = (
        Client(target.tls_port, tls=target.tls) if workload.uses_tls else Client(target.port)
        for _ in range(2)
    )
    consumer.call(commands.Exchange.Declare(0, NAME, workload.exchange_type))
    consumer.call(commands.Queue.Declare(0, NAME, durable=True, arguments=workload.queue_arguments))
    for key, arguments in workload.bindings():
        consumer.call(commands.Queue.Bind(0, NAME, NAME, key, arguments=arguments))
    consumer.call(commands.Basic.Consume(0, NAME, "c", no_ack=True))
    sent = received = 0
    tail = b""
    pids = target.pids()
    before, deadline = cpu_seconds(pids), time.monotonic() + seconds
    while received == 0 or time.monotonic() < deadline:
        for data, count in batches:
            publisher.send(data)
            sent += count
            while sent - received > 2 * count:
                tail = tail[1 - len(MARK) :] + consumer.read_some()
                received += tail.count(MARK)
    used = cpu_seconds(pids) - before
    consumer.drop()
    publisher.call(commands.Queue.Delete(0, NAME))
    publisher.call(commands.Exchange.Delete(0, NAME))
    publisher.drop()
    return used / received * 1e6


def measure_fill(target: Target, count: int) -> float:
    """Return the CPU time to enqueue one of `count` persistent messages, in microseconds."""
    queue = ("--prefix", NAME, "--count", str(count))
    found = target.load("--mode", "publish", *BACKLOG, *queue)
    target.load("--mode", "drain", *BACKLOG, *queue, "--delete")
    return found["broker_cpu_us_per_message"]


def measure_connect(target: Target, count: int) -> float:
    """Return the CPU time to open one of `count` connections, in microseconds."""
    found = target.load("--mode", "idle", "--connections", str(count), "--seconds", "0.1")
    return found["broker_cpu_ms_per_open"] * 1000


def measure_workload(bed: Testbed, key: str, options: argparse.Namespace) -> dict[str, Figures]:
    """Return each broker's median CPU time for a workload, as the figure `cpu_us`."""
    batches = WORKLOADS[key].encode(options.distinct) if key in WORKLOADS else []

    def run(target: Target) -> Figures:
        if key in OPERATIONS:
            return {"cpu_us": _operations.measure(target, OPERATIONS[key][1], options.seconds)}
        if key == "fill":
            return {"cpu_us": measure_fill(target, options.messages)}
        if key == "connect":
            return {"cpu_us": measure_connect(target, options.connections)}
        return {"cpu_us": measure(target, WORKLOADS[key], batches, options.seconds)}

    runs = {name: partial(run, target) for name, target in bed.targets.items()}
    return in_turns(runs, options.rounds)


def add_options(parser: argparse.ArgumentParser) -> None:
    """Add the options that select the brokers and the size of the workloads."""
    _testbed.add_options(parser)
    parser.add_argument("--seconds", type=float, default=1.0, help="duration of each run")
    parser.add_argument("--distinct", type=int, default=50_000, help="distinct messages to encode")
    parser.add_argument("--messages", type=int, default=1_000_000, help="messages in a backlog")
    parser.add_argument("--connections", type=int, default=900, help="connections to open")


def main() -> int:
    """Print a table, or JSON."""
    parser = parser_of(__doc__)
    parser.add_argument("--workloads", default=",".join(TITLES), help="default: %(default)s")
    add_options(parser)
    options = parser.parse_args()
    groups = {"everyday": list(EVERYDAY), "features": list(FEATURES)}
    keys = [key for name in options.workloads.split(",") for key in groups.get(name, [name])]
    if unknown := set(keys) - set(TITLES):
        parser.error(f"unknown workloads: {', '.join(sorted(unknown))}")
    found = {}
    with testbed(options, any(key.startswith("http") for key in keys)) as bed:
        for key in keys:
            by_broker = measure_workload(bed, key, options)
            found[key] = {broker: figures["cpu_us"] for broker, figures in by_broker.items()}
    if options.json:
        print(json.dumps({"cpu_us": found}))
        return 0
    heads = ["workload", *next(iter(found.values())), *(["ratio"] if options.against else [])]
    rows = [
        [f"{key}: {TITLES[key]}", *(f"{value:.2f}" for value in values.values())]
        + ([f"{values[THIS] / values[OTHER]:.2f}"] if options.against else [])
        for key, values in found.items()
    ]
    print(f"CPU time in µs, on {machine_line()}\n\n{table(heads, rows)}")
    if options.against:
        mean = geometric_mean(values[THIS] / values[OTHER] for values in found.values())
        print(f"\nGeometric mean of the ratios: {mean:.2f}")
    return 0


if __name__ == "__main__":
    sys.exit(main())
