"""Measure queues larger than memory while they fill, across a restart, and while they drain.

    python -m benchmarks.paging --messages 10000000
    python -m benchmarks.paging --messages 10000000 --queues 1000
    python -m benchmarks.paging --messages 5000000 --body 1024 --transient
    python -m benchmarks.paging --beside --messages 5000000
    python -m benchmarks.paging --drop --messages 10000000
    python -m benchmarks.paging --unacked --messages 5000000

Use `--set`, as in `--set AMQBROKER_MEMORY_HIGH_WATERMARK=512MiB`, to change the broker's limits.

Starts a private broker on a free loopback port, with a temporary data directory. The publisher
waits for confirms after each batch, and the consumer checks that every message arrives once and in
order. Each step prints one JSON line, with rates in messages per second and memory and disk in MiB.

With a single queue, each batch is also published to a queue that is kept short, as a baseline
(`rate_short`). Likewise, a short queue is drained from memory between the batches of the backlog.

  restart  Time from process start to the first delivery, after SIGKILL with the full backlog.
  beside   Peak disk use while one queue holds a backlog and messages flow through another.
  drop     Time to purge and to delete a queue of ten messages, and a large one.
  unacked  A consumer without a prefetch limit receives everything, acks nothing and disconnects.
           Another consumer must then receive all messages in order.
"""

import argparse
import json
import os
import statistics
import struct
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from pamqp import commands, frame, header

from tests.support.client import Client, ack_frame
from tests.support.process import BrokerProcess

PART = 500_000
CHUNK = 512
# A queue within both of these limits stays in memory.
MEMORY_MESSAGES = 25_000
MEMORY_BYTES = 14_000_000
MEMORY_ROUNDS = 20
# The number of messages drained per batch, and an upper bound on the number that socket buffers
# hold while a client is not reading.
DRAIN_PART = 1_000_000
BUFFERED = 100_000
SHORT = "short"
MIB = 1024 * 1024


@contextmanager
def running(arguments: argparse.Namespace) -> Iterator[BrokerProcess]:
    """Run a broker with the settings of `--set`, and a temporary data directory in `--folder`."""
    environment = os.environ | dict(setting.split("=", 1) for setting in arguments.set)
    # Allow bytecode caching, so that restarts do not recompile, as in an installed broker.
    environment.pop("PYTHONDONTWRITEBYTECODE", None)
    with tempfile.TemporaryDirectory(dir=arguments.folder) as name:
        command = [sys.executable, "-m", "amqbroker", "--data-dir", name, "--bind", "127.0.0.1:0"]
        with BrokerProcess(command, Path(name), environment=environment) as broker:
            yield broker


def memory_mib(broker: BrokerProcess) -> float:
    """Return the broker's resident memory."""
    return broker.resident_bytes() / MIB


class Publisher:
    """A publisher of numbered messages of one size, which cycles through `priorities` levels."""

    def __init__(
        self, client: Client, body_bytes: int, persistent: bool, priorities: int = 1
    ) -> None:
        self.client = client
        self.body_bytes = body_bytes
        self._contents: list[bytes] = []
        for priority in range(priorities):
            properties = commands.Basic.Properties(
                delivery_mode=2 if persistent else 1,
                priority=priority if priorities > 1 else None,
            )
            content = header.ContentHeader(0, body_bytes, properties)
            self._contents.append(frame.marshal(content, 1))
        client.call(commands.Confirm.Select(), commands.Confirm.SelectOk)
        self._seq = 0

    def publish(self, queue: str, first: int, count: int) -> None:
        """Publish `count` messages numbered from `first`, and wait for their confirms."""
        method = frame.marshal(commands.Basic.Publish(exchange="", routing_key=queue), 1)
        body = struct.pack(">BHI", 3, 1, self.body_bytes) + bytes(self.body_bytes) + b"\xce"
        messages = [method + content + body for content in self._contents]
        message = messages[0]
        number_at = len(method) + len(self._contents[0]) + 7
        chunk_of_all = b"".join([messages[place % len(messages)] for place in range(CHUNK)])
        done = 0
        while done < count:
            size = min(CHUNK, count - done)
            chunk = bytearray(chunk_of_all[: len(message) * size])
            for place in range(size):
                struct.pack_into(
                    ">Q", chunk, place * len(message) + number_at, first + done + place
                )
            self.client.socket.sendall(chunk)
            done += size
            self._read_acks(False)
        self._seq += count
        self._confirmed_to(self._seq)

    _acked = 0
    _left = b""

    def _read_acks(self, wait: bool) -> None:
        connection = self.client.socket
        connection.setblocking(wait)
        try:
            data = self._left + connection.recv(1 << 16)
        except BlockingIOError:
            data = self._left
        finally:
            connection.setblocking(True)
        whole = len(data) // 21 * 21
        if whole:
            tag, multiple = struct.unpack_from(">QB", data, whole - 21 + 11)
            assert data[whole - 14 : whole - 10] == b"\0\x3c\0\x50", "not an ack"
            assert multiple in (0, 1)
            self._acked = tag
        self._left = data[whole:]

    def _confirmed_to(self, seq: int) -> None:
        while self._acked < seq:
            self._read_acks(True)


class Consumer:
    """A consumer that checks that the numbered messages of a queue arrive in order."""

    def __init__(
        self, client: Client, queue: str, body_bytes: int, no_ack: bool, acks: bool = True
    ) -> None:
        self.client = client
        self._acks = acks and not no_ack
        method = commands.Basic.Consume(queue=queue, consumer_tag="c", no_ack=no_ack)
        client.call(method, commands.Basic.ConsumeOk)
        self._data = b""
        deliver = commands.Basic.Deliver("c", 1, False, "", queue)
        properties = commands.Basic.Properties(delivery_mode=1)
        content = header.ContentHeader(0, body_bytes, properties)
        before = len(frame.marshal(deliver, 1)) + len(frame.marshal(content, 1)) + 7
        self._size = before + body_bytes + 1
        self._record = struct.Struct(f">{before}xQ{self._size - before - 8}x")
        self._acked = 0
        self._next = 0
        self.count = 0

    def take_until(self, end: int) -> None:
        """Consume all messages numbered below `end`, and any others in the same read."""
        number = self._next
        while number < end:
            data = self._data
            if len(data) < self._size:
                data += self.client.read_some()
            whole = len(data) // self._size * self._size
            for (found,) in self._record.iter_unpack(memoryview(data)[:whole]):
                assert found == number, f"message {found} where {number} was due"
                number += 1
            self._data = data[whole:]
            self.count += whole // self._size
            self._next = number
            if self._acks and (self.count - self._acked >= 1000 or number >= end):
                self._acked = self.count
                self.client.send(ack_frame(self.count, True))


def show(step: str, **figures: object) -> None:
    """Print the results of a step as one JSON line."""
    print(json.dumps({"benchmark": "paging", "step": step, **figures}), flush=True)


def disk_mib(folder: Path) -> float:
    """Return the total size of the files in a directory tree."""
    sizes = 0
    for path in folder.rglob("*"):
        try:
            sizes += path.stat().st_size
        except FileNotFoundError:
            continue
    return sizes / MIB


def publish_all(broker: BrokerProcess, names: list[str], arguments: argparse.Namespace) -> None:
    """Publish equally many messages to each queue in rotation, and report on each batch."""
    client = Client(broker.port)
    for name in [*names, SHORT]:
        client.call(
            commands.Queue.Declare(queue=name, durable=not arguments.transient),
            commands.Queue.DeclareOk,
        )
    publisher = Publisher(client, arguments.body, not arguments.transient)
    ratios: list[float] = []
    each = arguments.messages // len(names)
    step = PART if len(names) == 1 else max(1, PART // len(names))
    done = 0
    while done < each:
        size = min(step, each - done)
        start, processor = time.monotonic(), broker.cpu_s()
        for name in names:
            publisher.publish(name, done, size)
        took = time.monotonic() - start
        count = size * len(names)
        done += size
        figures = {
            "waiting": done * len(names),
            "rate": round(count / took),
            "processor_us": round((broker.cpu_s() - processor) / count * 1e6, 2),
            "memory_mib": round(memory_mib(broker), 1),
            "disk_mib": round(disk_mib(broker.data_dir), 1),
        }
        if len(names) == 1:
            rate = publish_short(broker, publisher, size, arguments)
            figures["rate_short"] = round(rate)
            ratios.append(count / took / rate)
        show("publish", **figures)
    client.drop()
    show_ratios("publish to a long queue and to a short one", ratios)


def short_count(arguments: argparse.Namespace) -> int:
    """Return the number of messages that a queue can hold without being paged out."""
    return min(MEMORY_MESSAGES, MEMORY_BYTES // (arguments.body + 400))


def publish_short(
    broker: BrokerProcess, publisher: Publisher, count: int, arguments: argparse.Namespace
) -> float:
    """Publish `count` messages to a short queue, purging it before it pages. Return the rate."""
    purger = Client(broker.port)
    size = min(count, short_count(arguments))
    took = 0.0
    done = 0
    while done < count:
        start = time.monotonic()
        publisher.publish(SHORT, 0, size)
        took += time.monotonic() - start
        done += size
        purger.call(commands.Queue.Purge(queue=SHORT), commands.Queue.PurgeOk)
    purger.drop()
    return done / took


def drain(broker: BrokerProcess, names: list[str], arguments: argparse.Namespace) -> None:
    """Drain the queues one after another, and report the rate and resource use."""
    each = arguments.messages // len(names)
    memory_max = took = spent = 0.0
    ratios: list[float] = []
    for name in names:
        client = Client(broker.port)
        consumer = Consumer(client, name, arguments.body, arguments.no_ack)
        while consumer.count < each:
            start, processor, before = time.monotonic(), broker.cpu_s(), consumer.count
            consumer.take_until(min(before + DRAIN_PART, each))
            part = time.monotonic() - start
            took += part
            spent += broker.cpu_s() - processor
            memory_max = max(memory_max, memory_mib(broker))
            if len(names) == 1 and consumer.count + BUFFERED < each:
                rate, _ = drain_memory(broker, arguments)
                ratios.append((consumer.count - before) / part / rate)
                # Exclude the messages that were buffered meanwhile from the next batch's timing.
                consumer.take_until(consumer.count + BUFFERED)
        assert client.queue_depth(name) == 0
        client.drop()
    count = each * len(names) - len(ratios) * BUFFERED
    time.sleep(0.5)
    show(
        "drain",
        messages=count,
        rate=round(count / took),
        processor_us=round(spent / count * 1e6, 2),
        memory_max_mib=round(memory_max, 1),
        disk_mib=round(disk_mib(broker.data_dir), 1),
        segments=len(list(broker.data_dir.glob("queues/*"))),
    )
    show_ratios("drain from disk and from memory", ratios)


def show_ratios(step: str, ratios: list[float]) -> None:
    """Report the ratios of a long queue's rate to a short queue's rate, measured batch by batch."""
    if ratios:
        show(step, lowest=round(min(ratios), 2), median=round(statistics.median(ratios), 2))


def drain_memory(broker: BrokerProcess, arguments: argparse.Namespace) -> tuple[float, float]:
    """Measure consumption from memory, by repeatedly filling and draining a short queue.

    Return the rate, and the CPU time per message in microseconds.
    """
    client = Client(broker.port)
    client.call(
        commands.Queue.Declare(queue=SHORT, durable=not arguments.transient),
        commands.Queue.DeclareOk,
    )
    # The last purge may not have been on disk when the broker was killed.
    client.call(commands.Queue.Purge(queue=SHORT), commands.Queue.PurgeOk)
    publisher = Publisher(client, arguments.body, not arguments.transient)
    size = short_count(arguments)
    took = spent = 0.0
    for _ in range(MEMORY_ROUNDS):
        publisher.publish(SHORT, 0, size)
        start, processor = time.monotonic(), broker.cpu_s()
        consumer = Consumer(Client(broker.port), SHORT, arguments.body, arguments.no_ack)
        consumer.take_until(size)
        took += time.monotonic() - start
        # A round trip, so that the CPU time includes the last acks.
        client.queue_depth(SHORT)
        spent += broker.cpu_s() - processor
        consumer.client.drop()
    client.drop()
    count = size * MEMORY_ROUNDS
    return count / took, spent / count * 1e6


def restart(broker: BrokerProcess, name: str, arguments: argparse.Namespace) -> None:
    """Kill and restart the broker, and report the time to the first delivery from a queue."""
    broker.restart(kill=True)
    client = Client(broker.port)
    connected = time.monotonic() - broker.started_at
    client.call(commands.Basic.Qos(prefetch_count=1), commands.Basic.QosOk)
    consumer = Consumer(client, name, arguments.body, False, acks=False)
    consumer.take_until(1)
    show(
        "restart",
        connected_s=round(connected, 3),
        first_delivery_s=round(time.monotonic() - broker.started_at, 3),
        processor_s=round(broker.cpu_s(), 3),
        memory_mib=round(memory_mib(broker), 1),
    )
    client.drop()


def beside(broker: BrokerProcess, arguments: argparse.Namespace) -> None:
    """Measure disk use while one queue holds a backlog and messages flow through another."""
    client = Client(broker.port)
    for name in ("old", "busy"):
        client.call(commands.Queue.Declare(queue=name, durable=True), commands.Queue.DeclareOk)
    publisher = Publisher(client, arguments.body, True)
    publisher.publish("old", 0, arguments.backlog)
    time.sleep(0.5)
    before = disk_mib(broker.data_dir)
    consumer = Consumer(Client(broker.port), "busy", arguments.body, False)
    highest = 0.0
    done = 0
    start = time.monotonic()
    while done < arguments.messages:
        publisher.publish("busy", done, CHUNK)
        done += CHUNK
        consumer.take_until(done)
        if done % (CHUNK * 50) == 0:
            highest = max(highest, disk_mib(broker.data_dir))
    show(
        "beside",
        messages=done,
        rate=round(done / (time.monotonic() - start)),
        backlog_mib=round(arguments.backlog * arguments.body / MIB, 1),
        disk_before_mib=round(before, 1),
        disk_highest_mib=round(highest, 1),
    )
    old = Consumer(Client(broker.port), "old", arguments.body, False)
    old.take_until(arguments.backlog)


def drop(broker: BrokerProcess, arguments: argparse.Namespace) -> None:
    """Measure the time to purge and to delete a short queue and a long one."""
    client = Client(broker.port)
    publisher = Publisher(Client(broker.port), arguments.body, not arguments.transient)
    for count in (10, arguments.messages):
        took: list[int] = []
        for method, answer in (
            (commands.Queue.Purge(queue="q"), commands.Queue.PurgeOk),
            (commands.Queue.Delete(queue="q"), commands.Queue.DeleteOk),
        ):
            declare = commands.Queue.Declare(queue="q", durable=not arguments.transient)
            client.call(declare, commands.Queue.DeclareOk)
            publisher.publish("q", 0, count)
            start = time.perf_counter()
            ok = client.call(method, answer)
            took.append(round((time.perf_counter() - start) * 1e6))
            assert ok.message_count == count
        show("drop", messages=count, purge_us=took[0], delete_us=took[1])


def unacked(broker: BrokerProcess, arguments: argparse.Namespace) -> None:
    """Measure a consumer that never acknowledges, and then drain the requeued messages."""
    publish_all(broker, ["q"], arguments)
    client = Client(broker.port)
    consumer = Consumer(client, "q", arguments.body, False, acks=False)
    memory_max = 0.0
    start, processor = time.monotonic(), broker.cpu_s()
    done = 0
    while done < arguments.messages:
        done = min(done + PART, arguments.messages)
        consumer.take_until(done)
        memory_max = max(memory_max, memory_mib(broker))
    took = time.monotonic() - start
    show(
        "unacked",
        messages=arguments.messages,
        rate=round(arguments.messages / took),
        processor_us=round((broker.cpu_s() - processor) / arguments.messages * 1e6, 2),
        memory_max_mib=round(memory_max, 1),
        memory_mib=round(memory_mib(broker), 1),
    )
    client.drop()
    drain(broker, ["q"], arguments)


def main() -> None:
    """Run the steps."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--messages", type=int, default=1_000_000)
    parser.add_argument("--queues", type=int, default=1)
    parser.add_argument("--body", type=int, default=100, help="body size in bytes (at least 8)")
    parser.add_argument("--transient", action="store_true")
    parser.add_argument("--no-ack", action="store_true")
    parser.add_argument("--no-drain", action="store_true")
    parser.add_argument("--beside", action="store_true")
    parser.add_argument("--drop", action="store_true")
    parser.add_argument("--unacked", action="store_true")
    parser.add_argument("--backlog", type=int, default=20_000, help="backlog size for --beside")
    parser.add_argument("--folder", default=None, help="parent of the temporary data directory")
    parser.add_argument(
        "--set", action="append", default=[], help="set a broker environment variable (NAME=VALUE)"
    )
    arguments = parser.parse_args()
    with running(arguments) as broker:
        if arguments.beside:
            beside(broker, arguments)
            return
        if arguments.drop:
            drop(broker, arguments)
            return
        if arguments.unacked:
            unacked(broker, arguments)
            return
        rate, processor_us = drain_memory(broker, arguments)
        show("drain from memory", rate=round(rate), processor_us=round(processor_us, 2))
        names = [f"q{number:05d}" for number in range(arguments.queues)]
        publish_all(broker, names, arguments)
        if not arguments.transient:
            restart(broker, names[-1], arguments)
        if not arguments.no_drain:
            drain(broker, names, arguments)


if __name__ == "__main__":
    main()
