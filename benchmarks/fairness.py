"""Measure how long an expensive request from one client delays another client.

    python benchmarks/fairness.py
    python benchmarks/fairness.py --cases fanout,close --scale 0.1

In each case a small request causes a lot of work: a fanout to a thousand queues, deleting an
exchange with many bindings, closing a connection with many unacknowledged messages, and so on.
Meanwhile a probe polls the length of an empty queue. "Waited" is the most CPU time that the broker
used between a probe and its reply, which is independent of other activity on the machine. "Memory"
is the broker's peak memory use.
"""

import json
import multiprocessing
import sys
import tempfile
import threading
import time
from collections.abc import Callable
from pathlib import Path

from _broker import Installed, machine_line, parser_of, rss_kib, table
from pamqp import commands

from tests.support.client import Client, method, publish
from tests.support.process import BrokerProcess

PROBE = "fairness-probe"
PAUSE_S = 0.001
PUBLISHERS = 20
FANOUT_QUEUES = 1_000
PUBLISH_S = 10.0
SETTLE_S = 0.5
QUIET_S = 1.0


def cpu_ms(broker: BrokerProcess) -> float:
    """Return the CPU time of the broker's main thread, in milliseconds."""
    path = Path(f"/proc/{broker.pid}/task/{broker.pid}/schedstat")
    return int(path.read_text().split()[0]) / 1e6


class Probe(threading.Thread):
    """A thread that polls a queue's length for the duration of a `with` block.

    `waited_ms` holds the CPU time that the broker used between each request and its reply.
    """

    def __init__(self, broker: BrokerProcess) -> None:
        super().__init__()
        self._broker = broker
        self._client = Client(broker.port)
        self._client.call(commands.Queue.Declare(0, PROBE))
        self._is_over = threading.Event()
        self.waited_ms: list[float] = []
        self.rss_kib = 0

    def run(self) -> None:
        while not self._is_over.wait(PAUSE_S):
            before = cpu_ms(self._broker)
            self._client.queue_depth(PROBE)
            self.waited_ms.append(cpu_ms(self._broker) - before)
            self.rss_kib = max(self.rss_kib, rss_kib(self._broker))

    def __enter__(self) -> Probe:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._is_over.set()
        self.join()
        self._client.close()


class Load:
    """The client that sets up a case, and the scale factor of that case."""

    def __init__(self, broker: BrokerProcess, scale: float) -> None:
        self.broker = broker
        self.client = Client(broker.port)
        self._scale = scale

    def count(self, number: int) -> int:
        """Return `number` multiplied by the scale factor, but at least 1."""
        return max(1, int(number * self._scale))

    def send(self, *frames: bytes) -> None:
        """Send frames without waiting for replies."""
        self.client.send(b"".join(frames))

    def queues(
        self, count: int, exchange: str = "", *, exclusive: bool = False, durable: bool = False
    ) -> None:
        """Declare `count` queues. If `exchange` is given, bind them to that fanout exchange."""
        if exchange:
            self.client.call(commands.Exchange.Declare(0, exchange, "fanout", durable=durable))
        for number in range(count):
            name = f"fairness-{number}"
            flags = {"durable": durable, "exclusive": exclusive, "nowait": True}
            self.send(method(1, commands.Queue.Declare(0, name, **flags)))
            if exchange:
                self.send(method(1, commands.Queue.Bind(0, name, exchange, "", nowait=True)))
        self.client.queue_depth(PROBE)

    def fill(self, queue: str, count: int) -> None:
        """Declare a queue, and fill it with at least `count` one-byte messages."""
        self.client.call(commands.Queue.Declare(0, queue))
        frames = publish("", queue, b"x", persistent=False)
        for _ in range(count // 1000 + 1):
            self.send(frames * 1000)
        self.client.queue_depth(PROBE)

    def control(self, *words: str) -> None:
        """Run an `amqbroker ctl` command."""
        self.broker.control(*words)


def _publish_for_ever(port: int, frames: bytes) -> None:
    client = Client(port)
    while True:
        client.send(frames)


def fanout(load: Load, *, durable: bool = False) -> Callable[[], None]:
    """Publish from twenty clients at full speed through a fanout to a thousand queues."""
    load.queues(load.count(FANOUT_QUEUES), "fairness", durable=durable)
    frames = publish("fairness", "", bytes(10), persistent=durable) * 100

    def act() -> None:
        publishers = [
            multiprocessing.Process(target=_publish_for_ever, args=(load.broker.port, frames))
            for _ in range(PUBLISHERS)
        ]
        for publisher in publishers:
            publisher.start()
        time.sleep(PUBLISH_S)
        for publisher in publishers:
            publisher.terminate()
            publisher.join()

    return act


def persistent(load: Load) -> Callable[[], None]:
    """Run the `fanout` case with persistent messages and durable queues."""
    return fanout(load, durable=True)


def purge(load: Load) -> Callable[[], None]:
    """Purge a queue with 500,000 messages."""
    load.fill("fairness", load.count(500_000))
    return lambda: load.client.call(commands.Queue.Purge(0, "fairness"))


def delete(load: Load) -> Callable[[], None]:
    """Delete a queue with 500,000 messages."""
    load.fill("fairness", load.count(500_000))
    return lambda: load.client.call(commands.Queue.Delete(0, "fairness"))


def unbind(load: Load) -> Callable[[], None]:
    """Delete an exchange with 20,000 bindings."""
    load.queues(load.count(20_000), "fairness")
    return lambda: load.client.call(commands.Exchange.Delete(0, "fairness"))


def _consume(load: Load) -> None:
    """Receive 500,000 messages without acknowledging them."""
    count = load.count(500_000)
    load.fill("fairness", count)
    load.client.call(commands.Basic.Consume(0, "fairness", "c"))
    load.client.skip(QUIET_S)


def nack(load: Load) -> Callable[[], None]:
    """Requeue 500,000 deliveries with one nack."""
    _consume(load)
    load.client.call(commands.Basic.Cancel("c"))
    return lambda: load.send(method(1, commands.Basic.Nack(0, True, True)))


def ack(load: Load) -> Callable[[], None]:
    """Acknowledge 500,000 deliveries with one ack."""
    _consume(load)
    return lambda: load.send(method(1, commands.Basic.Ack(0, True)))


def close(load: Load) -> Callable[[], None]:
    """Drop a connection with 500,000 unacknowledged messages."""
    _consume(load)
    return load.client.drop


def exclusive(load: Load) -> Callable[[], None]:
    """Drop a connection with 20,000 exclusive queues."""
    load.queues(load.count(20_000), exclusive=True)
    return load.client.drop


def commit(load: Load) -> Callable[[], None]:
    """Commit a transaction of 2,000 publishes to a thousand queues."""
    load.queues(load.count(FANOUT_QUEUES), "fairness")
    load.client.call(commands.Tx.Select())
    load.send(publish("fairness", "", bytes(10), persistent=False) * 2_000)
    return lambda: load.client.call(commands.Tx.Commit())


def policy(load: Load) -> Callable[[], None]:
    """Apply a policy to 20,000 queues."""
    load.queues(load.count(20_000))
    return lambda: load.control("set_policy", "fairness", "^fairness", '{"max-length": 10}')


def definitions(load: Load) -> Callable[[], None]:
    """Import definitions with 20,000 queues."""
    queues = [
        {"name": f"fairness-{number}", "vhost": "/", "durable": True, "auto_delete": False}
        | {"arguments": {}}
        for number in range(load.count(20_000))
    ]
    file = load.broker.data_dir.with_name("definitions.json")
    file.write_text(json.dumps({"vhosts": [{"name": "/"}], "queues": queues}))
    return lambda: load.control("import_definitions", str(file))


CASES = {
    each.__name__: each
    for each in (
        *(fanout, persistent, commit, purge, delete, unbind, ack, nack, close, exclusive, policy),
        definitions,
    )
}


def measure(installed: Installed, name: str, scale: float) -> dict[str, float]:
    """Run one case on a dedicated broker."""
    with (
        tempfile.TemporaryDirectory(prefix="amqbroker-bench-") as folder,
        installed.broker(Path(folder)) as broker,
    ):
        load = Load(broker, scale)
        load.client.call(commands.Queue.Declare(0, PROBE))
        act = CASES[name](load)
        with Probe(broker) as probe:
            time.sleep(SETTLE_S)
            quiet = max(probe.waited_ms)
            started = time.monotonic()
            act()
            took = time.monotonic() - started
            time.sleep(SETTLE_S)
    return {
        "quiet_ms": quiet,
        "waited_ms": max(probe.waited_ms),
        "took_s": took,
        "memory_mib": probe.rss_kib / 1024,
    }


def main() -> int:
    """Run the benchmark and print the results."""
    parser = parser_of(__doc__)
    parser.add_argument(
        "--cases", default=",".join(CASES), help="comma-separated cases (%(default)s)"
    )
    parser.add_argument(
        "--scale", type=float, default=1.0, help="scale factor for the size of each case"
    )
    options = parser.parse_args()
    installed = Installed(options.python)
    found = {name: measure(installed, name, options.scale) for name in options.cases.split(",")}
    if options.json:
        print(json.dumps({"broker": str(installed), "cases": found}))
        return 0
    print(f"{installed} on {machine_line()}\n")
    rows = [
        [name, f"{one['waited_ms']:.1f}", f"{one['took_s']:.1f}", f"{one['memory_mib']:.0f}"]
        for name, one in found.items()
    ]
    print(table(["case", "waited, ms", "took, s", "memory, MiB"], rows))
    return 0


if __name__ == "__main__":
    sys.exit(main())
