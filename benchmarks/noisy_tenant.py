"""Measure how one group's backlog affects other groups: python benchmarks/noisy_tenant.py

A noisy tenant publishes `--messages` messages, which stay blocked behind its unacknowledged first
one. A quiet tenant sends one message at a time through the same queue: before, during and after
that flood, and after a restart. Finally, the noisy tenant's first `--drain` messages are consumed.

Each step prints one JSON line. The exit code is 1 if the broker's memory exceeds the watermark.
"""

import argparse
import json
import sys
import time

from pamqp import commands

from benchmarks.paging import memory_mib, running
from tests.support.client import Client, Delivery, ack_frame, publish
from tests.support.process import BrokerProcess

QUEUE = "mail"
BATCH = 1000
PROBES = 200
RESTART_S_MAX = 300


class Worker:
    """The queue's consumer, which also publishes for the quiet tenant."""

    def __init__(self, broker: BrokerProcess) -> None:
        self.client = Client(broker.port, timeout_s=RESTART_S_MAX)
        table = {"x-group-header": "tenant"}
        self.client.call(commands.Queue.Declare(queue=QUEUE, durable=True, arguments=table))
        self.client.call(commands.Basic.Consume(queue=QUEUE), commands.Basic.ConsumeOk)
        self.noisy_tags: list[int] = []

    def receive(self) -> bool:
        """Acknowledge a message of the quiet tenant, and return whether there was one."""
        has_quiet = False
        for event in self.client.receive():
            if isinstance(event, Delivery) and event.body == b"quiet":
                self.client.send(ack_frame(event.tag, False))
                has_quiet = True
            elif isinstance(event, Delivery):
                self.noisy_tags.append(event.tag)
        return has_quiet

    def probe(self) -> float:
        """Return the seconds that a message of the quiet tenant takes."""
        start = time.monotonic()
        self.client.send(publish("", QUEUE, b"quiet", persistent=True, headers={"tenant": "quiet"}))
        while not self.receive():
            pass
        return time.monotonic() - start

    def next_noisy(self) -> float:
        """Acknowledge the noisy tenant's message, and return the seconds until its next one."""
        start = time.monotonic()
        self.client.send(ack_frame(self.noisy_tags.pop(), False))
        while not self.noisy_tags:
            self.receive()
        return time.monotonic() - start


def show(step: str, seconds: list[float], mib: float) -> None:
    """Print the latencies and the memory of a step."""
    ordered, shares = sorted(seconds), {"p50_ms": 0.5, "p99_ms": 0.99, "max_ms": 1.0}
    figures = {name: ordered[int(at * (len(ordered) - 1))] * 1000 for name, at in shares.items()}
    rounded = {name: round(value, 2) for name, value in {**figures, "memory_mib": mib}.items()}
    print(json.dumps({"benchmark": "noisy_tenant", "step": step, **rounded}), flush=True)


def flood(broker: BrokerProcess, worker: Worker, arguments: argparse.Namespace) -> float:
    """Publish the backlog with a probe after each batch. Return the peak memory in MiB."""
    client, seconds, peak_mib = Client(broker.port), [], 0.0
    client.call(commands.Confirm.Select())
    noisy = publish("", QUEUE, bytes(arguments.body), persistent=True, headers={"tenant": "noisy"})
    for first in range(0, arguments.messages, BATCH):
        client.send(noisy * BATCH)
        seconds.append(worker.probe())
        client.await_confirms(first + BATCH)
        peak_mib = max(peak_mib, memory_mib(broker))
    client.drop()
    show("during", seconds, peak_mib)
    return peak_mib


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    for name, default, text in (
        ("messages", 1_000_000, "messages of the noisy tenant"),
        ("body", 1024, "body size in bytes"),
        ("watermark", 128, "memory.high_watermark in MiB"),
        ("drain", 2000, "messages of the noisy tenant to consume"),
    ):
        parser.add_argument(f"--{name}", type=int, default=default, help=f"{text} ({default})")
    parser.add_argument("--folder", help="where to create the data directory")
    parser.add_argument("--set", action="append", default=[], help="environment: NAME=VALUE")
    arguments = parser.parse_args()
    arguments.set.append(f"AMQBROKER_MEMORY_HIGH_WATERMARK={arguments.watermark}MiB")
    arguments.set += [f"AMQBROKER_MANAGEMENT_{kind}LISTENERS=[]" for kind in ("", "METRICS_")]
    with running(arguments) as broker:
        worker = Worker(broker)
        show("before", [worker.probe() for _ in range(PROBES)], memory_mib(broker))
        peak_mib = flood(broker, worker, arguments)
        show("after", [worker.probe() for _ in range(PROBES)], memory_mib(broker))
        worker.client.close()
        broker.restart(kill=False)
        worker = Worker(broker)
        show("restart", [worker.probe()], memory_mib(broker))
        count = min(arguments.drain, arguments.messages - 1)
        show("drain", [worker.next_noisy() for _ in range(count)], memory_mib(broker))
        worker.client.drop()
        return int(max(peak_mib, memory_mib(broker)) > arguments.watermark)


if __name__ == "__main__":
    sys.exit(main())
