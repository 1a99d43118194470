"""Measure the CPU time of realistic traffic: headers, varying keys, expiration and TLS.

    make bench ARGS="realistic"
    make bench ARGS="realistic --against ../before --workloads R1,R4"
    make bench ARGS="realistic --rabbitmq PREFIX"       a conda prefix that contains RabbitMQ

In R1 to R10, one connection publishes pre-encoded frames, and another consumes with auto-ack and
only counts. `fill` publishes persistent messages to a queue without consumers. `connect` opens
connections with one channel each. The brokers take turns, and each cell is a median in µs.
"""

from __future__ import annotations

import argparse
import json
import socket
import ssl
import sys
import tempfile
import time
import uuid
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import trustme
from _broker import (
    Broker,
    Installed,
    build_amqload,
    machine_line,
    median,
    parser_of,
    run_amqload,
    table,
)
from _client import Client
from load.run_workloads import cpu_seconds, listeners
from pamqp import body, commands, frame, header

from interop.beside import brokers
from interop.beside.installed import in_prefix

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


WORKLOADS = {
    "R1": Workload("Celery's headers", celery_task),
    "R2": Workload("the same, quorum queue", celery_task, "direct", {"x-queue-type": "quorum"}),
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
}
TITLES = {name: workload.title for name, workload in WORKLOADS.items()} | {
    "fill": "persistent messages into a queue",
    "connect": "opening a connection and a channel",
}


@dataclass(frozen=True)
class Target:
    """A running broker."""

    port: int
    tls_port: int
    pids: list[int]

    def load(self, amqload: Path, *options: str) -> dict[str, float]:
        """Run the load generator against this broker."""
        pids = ",".join(map(str, self.pids))
        return run_amqload(amqload, f"127.0.0.1:{self.port}", "--pid", pids, *options)


def measure(
    target: Target, workload: Workload, batches: list[Batch], seconds: float, tls: ssl.SSLContext
) -> float:
    """Return the broker's CPU time per message, in microseconds."""
    publisher, consumer = (
        Client(target.tls_port, tls=tls) if workload.uses_tls else Client(target.port)
        for _ in range(2)
    )
    consumer.call(commands.Exchange.Declare(0, NAME, workload.exchange_type))
    consumer.call(commands.Queue.Declare(0, NAME, durable=True, arguments=workload.queue_arguments))
    for key, arguments in workload.bindings():
        consumer.call(commands.Queue.Bind(0, NAME, NAME, key, arguments=arguments))
    consumer.call(commands.Basic.Consume(0, NAME, "c", no_ack=True))
    sent = received = 0
    tail = b""
    before, deadline = cpu_seconds(target.pids), time.monotonic() + seconds
    while received == 0 or time.monotonic() < deadline:
        for data, count in batches:
            publisher.send(data)
            sent += count
            while sent - received > 2 * count:
                tail = tail[1 - len(MARK) :] + consumer.read_some()
                received += tail.count(MARK)
    used = cpu_seconds(target.pids) - before
    consumer.drop()
    publisher.call(commands.Queue.Delete(0, NAME))
    publisher.call(commands.Exchange.Delete(0, NAME))
    publisher.drop()
    return used / received * 1e6


def measure_fill(target: Target, amqload: Path, count: int) -> float:
    """Return the CPU time to enqueue one of `count` persistent messages, in microseconds."""
    queue = ("--prefix", NAME, "--count", str(count))
    found = target.load(amqload, "--mode", "publish", *BACKLOG, *queue)
    target.load(amqload, "--mode", "drain", *BACKLOG, *queue, "--delete")
    return found["broker_cpu_us_per_message"]


def measure_connect(target: Target, amqload: Path, count: int) -> float:
    """Return the CPU time to open one of `count` connections, in microseconds."""
    found = target.load(amqload, "--mode", "idle", "--connections", str(count), "--seconds", "0.1")
    return found["broker_cpu_ms_per_open"] * 1000


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as server:
        return int(server.getsockname()[1])


def start_targets(
    stack: ExitStack, directory: Path, certificate: Path, options: argparse.Namespace
) -> dict[str, Target]:
    """Start this build and the brokers to compare it with."""
    builds = {"amqbroker": Installed(options.python)}
    if options.against:
        builds["against"] = Installed.at(options.against, options.python)
    targets = {}
    for name, installed in builds.items():
        home, tls_port = directory / name, free_port()
        home.mkdir()
        settings = {
            "tls_listeners": [f"127.0.0.1:{tls_port}"],
            "tls": {"certificate": str(certificate)},
        }
        (home / "config.yaml").write_text(json.dumps(settings))
        broker = Broker(installed, home, arguments=("--config", str(home / "config.yaml")))
        stack.enter_context(broker)
        targets[name] = Target(broker.port, tls_port, [broker.pid])
    if options.rabbitmq:
        tls_port = free_port()
        settings_text = (
            f"listeners.ssl.1 = 127.0.0.1:{tls_port}\nssl_options.verify = verify_none\n"
            f"ssl_options.certfile = {certificate}\nssl_options.keyfile = {certificate}\n"
        )
        installed_rabbitmq = in_prefix(options.rabbitmq.resolve())
        node = brokers.rabbitmq("", False, installed=installed_rabbitmq, settings=settings_text)
        port = stack.enter_context(node).address.port
        targets["RabbitMQ"] = Target(port, tls_port, sorted(listeners(port)))
    return targets


def measure_all(options: argparse.Namespace) -> dict[str, dict[str, float]]:
    """Return the median CPU time of each workload and broker."""
    found = {}
    with tempfile.TemporaryDirectory(prefix="amqbroker-bench-") as name, ExitStack() as stack:
        directory = Path(name)
        authority, tls = trustme.CA(), ssl.create_default_context()
        authority.configure_trust(tls)
        certificate = directory / "broker.pem"
        authority.issue_cert("127.0.0.1").private_key_and_cert_chain_pem.write_to_path(certificate)
        amqload = build_amqload(directory)
        targets = start_targets(stack, directory, certificate, options)
        for key in options.workloads.split(","):
            batches = WORKLOADS[key].encode(options.distinct) if key in WORKLOADS else []
            runs: dict[str, list[float]] = {broker: [] for broker in targets}
            for _ in range(options.rounds):
                for broker, target in targets.items():
                    if key == "fill":
                        cpu_us = measure_fill(target, amqload, options.messages)
                    elif key == "connect":
                        cpu_us = measure_connect(target, amqload, options.connections)
                    else:
                        cpu_us = measure(target, WORKLOADS[key], batches, options.seconds, tls)
                    runs[broker].append(cpu_us)
            found[key] = {broker: median(values) for broker, values in runs.items()}
    return found


def main() -> int:
    """Print a table, or JSON."""
    parser = parser_of(__doc__)
    parser.add_argument("--workloads", default=",".join(TITLES), help="default: %(default)s")
    parser.add_argument("--against", type=Path, help="another checkout or virtual environment")
    parser.add_argument("--rabbitmq", type=Path, metavar="PREFIX", help="compare with RabbitMQ")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=1.0, help="duration of each round")
    parser.add_argument("--distinct", type=int, default=50_000, help="distinct messages to encode")
    parser.add_argument("--messages", type=int, default=1_000_000, help="messages for `fill`")
    parser.add_argument("--connections", type=int, default=900, help="connections for `connect`")
    options = parser.parse_args()
    if unknown := set(options.workloads.split(",")) - set(TITLES):
        parser.error(f"unknown workloads: {', '.join(sorted(unknown))}")
    found = measure_all(options)
    if options.json:
        print(json.dumps({"cpu_us": found}))
        return 0
    heads = ["workload", *next(iter(found.values())), *(["ratio"] if options.against else [])]
    rows = [
        [f"{key}: {TITLES[key]}", *(f"{value:.2f}" for value in values.values())]
        + ([f"{values['amqbroker'] / values['against']:.2f}"] if options.against else [])
        for key, values in found.items()
    ]
    print(f"CPU time in µs, on {machine_line()}\n\n{table(heads, rows)}")
    return 0


if __name__ == "__main__":
    sys.exit(main())
