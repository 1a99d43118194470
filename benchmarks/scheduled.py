"""Measure the memory and punctuality of scheduled tasks: python benchmarks/scheduled.py

One queue receives `--messages` tasks, whose times are spread over 30 days. Among them, at random
positions, are `--rate` tasks for each of `--seconds` seconds that begin `--lead` seconds after the
start. A worker receives those, while `--flow` tasks a second without a time pass through the same
queue. With `--restart`, the broker is killed and restarted before the first task is due.

Each step prints one JSON line. The exit code is 1 if a task is early.
"""

import argparse
import json
import random
import struct
import sys
import threading
import time
from datetime import UTC, datetime

from pamqp import commands

from benchmarks.paging import disk_mib, memory_mib, running
from tests.support.client import CHANNEL, Client, Delivery, method, publish
from tests.support.process import BrokerProcess

QUEUE = "tasks"
DAY_S = 86_400
BATCH = 1000
FLOW_INTERVAL_S = 0.01
# The start of a body: when the task is due, and whether that time is in its header.
STAMP = struct.Struct(">d?")


def show(step: str, broker: BrokerProcess, **figures: object) -> None:
    """Print the results of a step."""
    figures["memory_mib"] = round(memory_mib(broker), 1)
    print(json.dumps({"benchmark": "scheduled", "step": step, **figures}), flush=True)


def task(due_at: float, body_bytes: int, *, is_scheduled: bool) -> bytes:
    """Encode the publish of one task."""
    eta = datetime.fromtimestamp(due_at, UTC).isoformat() if is_scheduled else None
    body = STAMP.pack(due_at, is_scheduled).ljust(body_bytes)
    return publish("", QUEUE, body, persistent=True, headers={"task": "renew", "eta": eta})


def fill(broker: BrokerProcess, first_due_at: float, arguments: argparse.Namespace) -> None:
    """Publish all scheduled tasks."""
    draw = random.Random(0)
    offsets = [number / arguments.rate for number in range(arguments.rate * arguments.seconds)]
    offsets += [draw.uniform(3600, 30 * DAY_S) for _ in range(arguments.messages - len(offsets))]
    draw.shuffle(offsets)
    client = Client(broker.port)
    table = {"x-schedule-header": "eta"}
    client.call(commands.Queue.Declare(queue=QUEUE, durable=True, arguments=table))
    client.call(commands.Confirm.Select())
    start, cpu_s, peak_mib = time.monotonic(), broker.cpu_s(), 0.0
    for first in range(0, len(offsets), BATCH):
        times = [first_due_at + offset for offset in offsets[first : first + BATCH]]
        client.send(b"".join(task(each, arguments.body, is_scheduled=True) for each in times))
        client.await_confirms(first + len(times))
        peak_mib = max(peak_mib, memory_mib(broker))
    show(
        "publish",
        broker,
        messages=len(offsets),
        seconds=round(time.monotonic() - start, 1),
        cpu_us=round((broker.cpu_s() - cpu_s) / len(offsets) * 1e6, 1),
        disk_mib=round(disk_mib(broker.data_dir)),
        peak_memory_mib=round(peak_mib, 1),
    )
    client.drop()


def flow(port: int, stop: threading.Event, arguments: argparse.Namespace) -> None:
    """Publish tasks without a time until `stop` is set."""
    client, start, sent = Client(port), time.monotonic(), 0
    while not stop.wait(FLOW_INTERVAL_S):
        count = int((time.monotonic() - start) * arguments.flow) - sent
        client.send(task(time.time(), arguments.body, is_scheduled=False) * count)
        sent += count
    client.drop()


def work(broker: BrokerProcess, arguments: argparse.Namespace) -> bool:
    """Receive the due tasks, and report how late they are. Return whether any was early."""
    client, stop = Client(broker.port), threading.Event()
    client.call(commands.Basic.Qos(prefetch_count=BATCH))
    client.call(commands.Basic.Consume(queue=QUEUE), commands.Basic.ConsumeOk)
    publisher = threading.Thread(target=flow, args=(broker.port, stop, arguments), daemon=True)
    publisher.start()
    late_ms: dict[bool, list[float]] = {True: [], False: []}
    while len(late_ms[True]) < arguments.rate * arguments.seconds:
        deliveries = [each for each in client.receive() if isinstance(each, Delivery)]
        now = time.time()
        for delivery in deliveries:
            due_at, is_scheduled = STAMP.unpack_from(delivery.body)
            late_ms[is_scheduled].append((now - due_at) * 1000)
        if deliveries:
            client.send(method(CHANNEL, commands.Basic.Ack(deliveries[-1].tag, multiple=True)))
    stop.set()
    publisher.join()
    for step, values in (("due", sorted(late_ms[True])), ("flow", sorted(late_ms[False]))):
        if values:
            shares = {"min_ms": 0.0, "p50_ms": 0.5, "p99_ms": 0.99, "max_ms": 1.0}
            last = len(values) - 1
            late = {name: round(values[int(share * last)], 1) for name, share in shares.items()}
            show(step, broker, messages=len(values), **late)
    client.drop()
    return min(late_ms[True]) < 0


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    for name, default, text in (
        ("messages", 1_000_000, "scheduled tasks"),
        ("body", 1024, "body size in bytes"),
        ("rate", 1000, "due tasks per second"),
        ("seconds", 30, "time for which tasks are due"),
        ("lead", 90, "seconds until the first task is due"),
        ("flow", 1000, "other tasks per second"),
    ):
        parser.add_argument(f"--{name}", type=int, default=default, help=f"{text} ({default})")
    parser.add_argument("--restart", action="store_true", help="kill and restart the broker")
    parser.add_argument("--folder", help="where to create the data directory")
    parser.add_argument("--set", action="append", default=[], help="environment: NAME=VALUE")
    arguments = parser.parse_args()
    with running(arguments) as broker:
        first_due_at = time.time() + arguments.lead
        fill(broker, first_due_at, arguments)
        if arguments.restart:
            broker.restart(kill=True)
            show("restart", broker, seconds=round(time.monotonic() - broker.started_at, 2))
        if time.time() > first_due_at:
            sys.exit("tasks were due before the worker could start: raise --lead")
        time.sleep(max(first_due_at - time.time() - 1, 0))
        return int(work(broker, arguments))


if __name__ == "__main__":
    sys.exit(main())
