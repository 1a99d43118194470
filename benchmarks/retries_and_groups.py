"""Compare delayed retries and message groups with their conventional alternatives.

    python benchmarks/retries_and_groups.py --beside rabbitmq=127.0.0.1:5673

Workers drain a queue of persistent messages. "CPU" is the broker's CPU time per message, from the
first delivery to the last ack. Methods of retrying each message once, after 100 ms:

    none           baseline in which no message fails
    retries        the queue delays the message itself (x-delayed-retry-type)
    dead letters   the message waits in a second queue, then expires back into the first

Methods of processing each customer's messages in order, with 8 workers and 1,000 customers:

    groups         one queue with x-group-header
    partitions     one queue per worker

Other brokers are measured only with none, dead letters and partitions.
"""

import struct
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

from _broker import Installed, machine_line, median, parser_of, table
from load.run_workloads import Endpoint, cpu_seconds, listeners
from pamqp import commands
from pamqp.common import FieldTable

from tests.support.client import FRAME_HEAD, Client, method, publish

QUEUE, SECOND = "bench-work", "bench-waiting"
DELAY_MS = 100
WORKERS = 8
CUSTOMERS = 1_000
PREFETCH = 100
HEADER = "customer"
BODY = bytes(100)
PUBLISH_AT_ONCE = 500

METHOD, CONTENT_HEADER = 1, 2
DELIVER = (60, 60)
ACK, REJECT = (60, 80), (60, 90)
TAGGED = struct.Struct(">BHIHHQBB")
FRAME_END = 0xCE


def answer(kind: tuple[int, int], tag: int, *, requeue: bool = False) -> bytes:
    """Encode a basic.ack or basic.reject."""
    return TAGGED.pack(METHOD, 1, 13, *kind, tag, requeue, FRAME_END)


class Worker(Client):
    """A client that acknowledges or rejects deliveries."""

    def work(self, count: int, decide: Callable[[int, bool, bytes], bytes]) -> None:
        """Process deliveries until `count` have arrived.

        `decide` receives the delivery tag, the redelivered flag and the encoded properties, and
        returns the frames to send in response.
        """
        data = b""
        tag, is_again = 0, False
        while count > 0:
            data += self.read_some()
            answers, at = [], 0
            while len(data) - at >= FRAME_HEAD.size:
                kind, _, size = FRAME_HEAD.unpack_from(data, at)
                start, end = at + FRAME_HEAD.size, at + FRAME_HEAD.size + size
                if len(data) <= end:
                    break
                if kind == METHOD:
                    if struct.unpack_from(">HH", data, start) != DELIVER:
                        raise SystemExit(f"not a delivery: {data[start:end]!r}")
                    # The delivery tag and the redelivered flag follow the consumer tag.
                    tag, is_again = struct.unpack_from(">Q?", data, start + 5 + data[start + 4])
                elif kind == CONTENT_HEADER:
                    answers.append(decide(tag, is_again, data[start:end]))
                    count -= 1
                at = end + 1
            data = data[at:]
            self.send(b"".join(answers))


def accept(tag: int, is_again: bool, properties: bytes) -> bytes:
    """Acknowledge every message."""
    return answer(ACK, tag)


def return_once(tag: int, is_again: bool, properties: bytes) -> bytes:
    """Requeue a message on its first delivery, and acknowledge its redelivery."""
    return answer(ACK, tag) if is_again else answer(REJECT, tag, requeue=True)


def refuse_once(tag: int, is_again: bool, properties: bytes) -> bytes:
    """Reject a message so that it is dead-lettered, and acknowledge it when it returns."""
    return answer(ACK if b"x-death" in properties else REJECT, tag)


class Way(NamedTuple):
    """A method of processing messages: its queues and the behaviour of its consumers."""

    queues: dict[str, FieldTable]
    decide: Callable[[int, bool, bytes], bytes] = accept
    attempts: int = 1
    consumers: int = 1


WAYS = {
    "none": Way({QUEUE: {}}),
    "retries": Way(
        {QUEUE: {"x-delayed-retry-type": "all", "x-delayed-retry-min": DELAY_MS}}, return_once, 2
    ),
    "dead letters": Way(
        {
            QUEUE: {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": SECOND},
            SECOND: {
                "x-message-ttl": DELAY_MS,
                "x-dead-letter-exchange": "",
                "x-dead-letter-routing-key": QUEUE,
            },
        },
        refuse_once,
        2,
    ),
    "groups": Way({QUEUE: {"x-group-header": HEADER}}, consumers=WORKERS),
    "partitions": Way({f"{QUEUE}-{number}": {} for number in range(WORKERS)}),
}
EVERYWHERE = ("none", "dead letters", "partitions")


def fill(port: int, way: Way, count: int) -> None:
    """Recreate the queues, and publish `count` messages."""
    client = Client(port)
    for name, arguments in way.queues.items():
        client.call(commands.Queue.Delete(0, name))
        client.call(commands.Queue.Declare(0, name, durable=True, arguments=arguments))
    client.call(commands.Confirm.Select())
    targets = [name for name in way.queues if name != SECOND]
    for first in range(0, count, PUBLISH_AT_ONCE):
        numbers = range(first, min(first + PUBLISH_AT_ONCE, count))
        client.send(
            b"".join(
                publish(
                    "",
                    targets[number % CUSTOMERS % len(targets)],
                    BODY,
                    persistent=True,
                    headers={HEADER: f"customer-{number % CUSTOMERS}"},
                )
                for number in numbers
            )
        )
        client.await_confirms(numbers[-1] + 1)
    # Skip the closing handshake, because more confirms may arrive.
    client.drop()


def measure(port: int, way: Way, count: int) -> float:
    """Return the broker's CPU time per message, in microseconds."""
    fill(port, way, count)
    worker, observer = Worker(port), Client(port)
    worker.call(commands.Basic.Qos(0, PREFETCH))
    pids = listeners(port)
    before = cpu_seconds(pids)
    consume = [
        method(1, commands.Basic.Consume(0, name, f"{name}-{number}", nowait=True))
        for name in way.queues
        if name != SECOND
        for number in range(way.consumers)
    ]
    worker.send(b"".join(consume))
    worker.work(count * way.attempts, way.decide)
    # The closing handshake ensures that the broker has processed the last acks.
    worker.close()
    while any(observer.queue_depth(name) for name in way.queues):
        # Pause, so that polling does not distort the measurement.
        time.sleep(0.01)
    taken = cpu_seconds(pids) - before
    for name in way.queues:
        observer.call(commands.Queue.Delete(0, name))
    observer.close()
    return taken / count * 1e6


def main() -> int:
    """Run the benchmark and print the results."""
    parser = parser_of(__doc__)
    parser.add_argument(
        "--messages", type=int, default=50_000, help="messages per run (%(default)s)"
    )
    parser.add_argument(
        "--runs", type=int, default=3, help="number of alternating runs (%(default)s)"
    )
    parser.add_argument("--beside", action="append", default=[], type=Endpoint)
    options = parser.parse_args()
    found: dict[tuple[str, str], list[float]] = {}
    installed = Installed(options.python)
    with (
        tempfile.TemporaryDirectory(prefix="amqbroker-bench-") as folder,
        installed.broker(Path(folder)) as own,
    ):
        for _ in range(options.runs):
            for name, way in WAYS.items():
                brokers = {"amqbroker": own.port}
                if name in EVERYWHERE:
                    brokers |= {each.name: each.port for each in options.beside}
                for broker, port in brokers.items():
                    taken = measure(port, way, options.messages)
                    found.setdefault((name, broker), []).append(taken)
    print(f"{installed} on {machine_line()}; medians of {options.runs} runs\n")
    rows = [[way, broker, f"{median(each):.1f}"] for (way, broker), each in found.items()]
    print(table(["way", "broker", "CPU µs/msg"], rows))
    return 0


if __name__ == "__main__":
    sys.exit(main())
