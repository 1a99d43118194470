"""Measure an on-disk backlog with TTLs and limits: resource use, restart time and time to expire.

    python -m benchmarks.expiry --messages 10000000 --ttl 120
    python -m benchmarks.expiry --messages 10000000 --ttl 120 --priorities 10 --max-length 10000000
    python -m benchmarks.expiry --messages 10000000 --ttl 120 --dead-letter
    python -m benchmarks.expiry --messages 10000000 --ttl 0 --policy '{"max-length": 10}'

Fills one durable queue with messages that expire after `--ttl` seconds (0: never) and cycle through
`--priorities`, up to `--max-length`. The broker is then killed and restarted. `restart` is the time
from process start to the first delivery.

`expired`: the broker is killed again, and restarted after every message has expired. This reports
the time to empty the queue without a consumer, and the latency of a publish and a purge on another
queue in the meantime.

`policy`: with `--policy`, that policy is applied instead, and this reports the time for the queue
to shrink to its max-length.

`--read` sets a nonexistent dead-letter exchange, which forces every message to be read from disk.
`--dead-letter` routes all expired messages to a third queue.
"""

from __future__ import annotations

import argparse
import json
import time

from pamqp import commands

from benchmarks.paging import Publisher, disk_mib, memory_mib, running, show
from tests.support.client import Client, Delivery, publish
from tests.support.process import BrokerProcess

QUEUE, OTHER, DEAD = "expiring", "other", "dead"


def arguments_of(arguments: argparse.Namespace) -> dict[str, object]:
    """Return the arguments with which the queue is declared."""
    table: dict[str, object] = {}
    if arguments.ttl:
        table["x-message-ttl"] = arguments.ttl * 1000
    if arguments.priorities:
        table["x-max-priority"] = arguments.priorities - 1
    if arguments.max_length:
        table["x-max-length"] = arguments.max_length
    if arguments.read:
        table["x-dead-letter-exchange"] = "nowhere"
    if arguments.dead_letter:
        table["x-dead-letter-exchange"] = ""
        table["x-dead-letter-routing-key"] = DEAD
    return table


def fill(broker: BrokerProcess, arguments: argparse.Namespace) -> None:
    """Declare the queues, publish all messages, and report the rate and resource use."""
    client = Client(broker.port)
    table = arguments_of(arguments)
    declare = commands.Queue.Declare(queue=QUEUE, durable=True, arguments=table)  # type: ignore[arg-type]
    client.call(declare, commands.Queue.DeclareOk)
    for name in (OTHER, DEAD):
        client.call(commands.Queue.Declare(queue=name, durable=True), commands.Queue.DeclareOk)
    publisher = Publisher(client, arguments.body, True, max(arguments.priorities, 1))
    start, processor = time.monotonic(), broker.cpu_s()
    publisher.publish(QUEUE, 0, arguments.messages)
    took = time.monotonic() - start
    show(
        "publish",
        messages=arguments.messages,
        rate=round(arguments.messages / took),
        processor_us=round((broker.cpu_s() - processor) / arguments.messages * 1e6, 2),
        memory_mib=round(memory_mib(broker), 1),
        disk_mib=round(disk_mib(broker.data_dir), 1),
    )
    client.drop()


def round_trip(client: Client) -> float:
    """Return the seconds needed to publish one message to the other queue and purge it."""
    start = time.monotonic()
    client.send(publish("", OTHER, b"x", persistent=False))
    client.call(commands.Queue.Purge(queue=OTHER), commands.Queue.PurgeOk)
    return time.monotonic() - start


def first_delivery(broker: BrokerProcess) -> None:
    """Kill and restart the broker, and report the time to the first delivery."""
    broker.restart(kill=True)
    client = Client(broker.port)
    connected = time.monotonic() - broker.started_at
    client.call(commands.Basic.Qos(prefetch_count=1), commands.Basic.QosOk)
    client.call(commands.Basic.Consume(queue=QUEUE), commands.Basic.ConsumeOk)
    client.expect(Delivery)
    show(
        "restart",
        connected_s=round(connected, 3),
        first_delivery_s=round(time.monotonic() - broker.started_at, 3),
        processor_s=round(broker.cpu_s(), 3),
        memory_mib=round(memory_mib(broker), 1),
    )
    client.drop()


def watch(step: str, broker: BrokerProcess, left: int, arguments: argparse.Namespace) -> None:
    """Wait until the queue has shrunk to `left` messages and all dead letters have arrived.

    Report the elapsed time, the resource use and the latency of another queue.
    """
    start, processor = time.monotonic(), broker.cpu_s()
    client = Client(broker.port)
    trips: list[float] = []
    memory_max = 0.0
    expected = arguments.messages - left if arguments.dead_letter else 0
    while client.queue_depth(QUEUE) > left or client.queue_depth(DEAD) < expected:
        trips.append(round_trip(client))
        memory_max = max(memory_max, memory_mib(broker))
        # Pause, so that polling does not distort the measurement.
        time.sleep(0.001)
    took = time.monotonic() - start
    trips.append(round_trip(client))
    # The files of removed messages are deleted after a short delay.
    time.sleep(0.5)
    show(
        step,
        left=client.queue_depth(QUEUE),
        took_s=round(took, 3),
        dead_letters=client.queue_depth(DEAD),
        processor_s=round(broker.cpu_s() - processor, 2),
        trip_median_ms=round(sorted(trips)[len(trips) // 2] * 1000, 2),
        trip_p99_ms=round(sorted(trips)[len(trips) * 99 // 100] * 1000, 2),
        trip_max_ms=round(max(trips) * 1000, 2),
        memory_max_mib=round(max(memory_max, memory_mib(broker)), 1),
        disk_mib=round(disk_mib(broker.data_dir), 1),
    )
    client.drop()


def expired(broker: BrokerProcess, arguments: argparse.Namespace) -> None:
    """Restart the broker after all messages have expired, and measure until the queue is empty."""
    broker.kill()
    # The broker is down, so there is no event to wait for. Sleep for the whole TTL.
    time.sleep(arguments.ttl)
    broker.start_serving()
    watch("expired", broker, 0, arguments)


def limited(broker: BrokerProcess, arguments: argparse.Namespace) -> None:
    """Apply the policy, and measure until the queue has shrunk to its length limit."""
    broker.control("set_policy", "bench", QUEUE, arguments.policy)
    left = json.loads(arguments.policy).get("max-length", arguments.messages)
    watch("policy", broker, left, arguments)


def main() -> None:
    """Run the steps."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--messages", type=int, default=1_000_000)
    parser.add_argument("--body", type=int, default=100, help="body size in bytes (at least 8)")
    parser.add_argument(
        "--ttl",
        type=int,
        default=60,
        help="message TTL in seconds; must exceed the time to fill the queue",
    )
    parser.add_argument("--priorities", type=int, default=0, help="number of priority levels")
    parser.add_argument("--max-length", type=int, default=0)
    parser.add_argument(
        "--policy",
        default="",
        help="policy definition (JSON) to apply instead of waiting for expiry",
    )
    parser.add_argument("--read", action="store_true")
    parser.add_argument("--dead-letter", action="store_true")
    parser.add_argument("--folder", default=None, help="parent of the temporary data directory")
    parser.add_argument(
        "--set", action="append", default=[], help="set a broker environment variable (NAME=VALUE)"
    )
    arguments = parser.parse_args()
    with running(arguments) as broker:
        fill(broker, arguments)
        first_delivery(broker)
        if arguments.policy:
            limited(broker, arguments)
        elif arguments.ttl:
            expired(broker, arguments)


if __name__ == "__main__":
    main()
