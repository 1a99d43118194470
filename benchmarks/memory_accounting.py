"""Compare the broker's own memory accounting with the resident memory of its process.

    python benchmarks/memory_accounting.py
    python benchmarks/memory_accounting.py --scale 0.1 --json
    python benchmarks/memory_accounting.py --only messages

For each scenario this starts the installed broker, populates it, and reports accounted memory,
resident memory and their difference. It then removes everything, waits for the broker to release
memory, and measures again. Messages are also measured at half their number, and are removed in
three ways: consumed, purged, and deleted with their queues.

With only one type of object in the broker, the growth in resident memory divided by their number is
the cost per object. amqbroker/core/resources/memory_usage.py holds these costs.
"""

import contextlib
import json
import resource
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

from _broker import Installed, machine_line, parser_of, table
from pamqp import commands

from tests.support.client import OPEN_STEPS, PROTOCOL_HEADER, Client, method, publish
from tests.support.process import BrokerProcess

# Longer than the broker's minimum interval between two heap trims.
SETTLE_S = 13.0
MIB = 1024 * 1024
MESSAGE_QUEUES = 100
COUNT_MIN = 1000


class Situation:
    """A broker, and the clients that populate it for one scenario."""

    def __init__(self, installed: Installed, broker: BrokerProcess, folder: Path) -> None:
        self.broker = broker
        self._installed = installed
        self._folder = folder
        self.client = Client(broker.port)
        self.sockets: list[socket.socket] = []

    def status(self) -> dict[str, object]:
        """Return the parsed output of `amqbroker status`."""
        done = subprocess.run(
            [
                *(self._installed.python, "-m", "amqbroker", "status", "--json"),
                *("--data-dir", str(self._folder / "data")),
            ],
            cwd="/",
            env=self._installed.environment,
            capture_output=True,
            text=True,
            check=True,
        )
        found: dict[str, object] = json.loads(done.stdout)
        return found

    def messages(self, count: int, size: int) -> None:
        """Publish `count` messages of `size` bytes to queues that are too short to be paged out."""
        self.queues(MESSAGE_QUEUES)
        part = count // MESSAGE_QUEUES
        for number in range(MESSAGE_QUEUES):
            frames = publish("", f"queue-{number:06d}", bytes(size), persistent=False)
            self.client.send(frames * part)
        self.client.call(commands.Queue.Declare(0, "queue-000000", passive=True))

    def consumed(self) -> None:
        """Consume all messages."""
        with socket.create_connection(("127.0.0.1", self.broker.port), timeout=60) as consumer:
            self._open(consumer)
            for number in range(MESSAGE_QUEUES):
                name = f"queue-{number:06d}"
                consume = commands.Basic.Consume(0, name, no_ack=True, nowait=True)
                consumer.sendall(method(1, consume))
            while int(str(self.status()["messages_ready"])) > 0:
                # Discard the buffered deliveries, including those sent during the status request.
                consumer.setblocking(False)
                with contextlib.suppress(BlockingIOError):
                    while consumer.recv(1 << 20):
                        pass
                consumer.setblocking(True)

    def purged(self) -> None:
        """Purge all messages."""
        for number in range(MESSAGE_QUEUES):
            self.client.call(commands.Queue.Purge(0, f"queue-{number:06d}"))

    def queues(self, count: int, *, durable: bool = False) -> None:
        """Declare `count` queues."""
        for number in range(count):
            name = f"queue-{number:06d}"
            self.client.send(
                method(1, commands.Queue.Declare(0, name, durable=durable, nowait=True))
            )
        self.client.call(commands.Queue.Declare(0, name, passive=True))

    def bindings(self, count: int) -> None:
        """Create `count` bindings to one queue."""
        self.client.call(commands.Queue.Declare(0, "bound"))
        for number in range(count):
            key = f"key.{number:06d}"
            bind = commands.Queue.Bind(0, "bound", "amq.topic", key, nowait=True)
            self.client.send(method(1, bind))
        self.client.call(commands.Queue.Declare(0, "bound", passive=True))

    def connections(self, count: int) -> None:
        """Open `count` connections with one channel each."""
        for _ in range(count):
            one = socket.create_connection(("127.0.0.1", self.broker.port), timeout=60)
            one.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            self.sockets.append(one)
            self._open(one)

    def _open(self, one: socket.socket) -> None:
        one.sendall(PROTOCOL_HEADER)
        one.recv(4096)
        for channel, value in OPEN_STEPS:
            one.sendall(method(channel, value))
            if not isinstance(value, commands.Connection.TuneOk):
                one.recv(4096)

    def channels(self, count: int) -> None:
        """Open `count` channels, ten per connection, each with a consumer."""
        self.client.call(commands.Queue.Declare(0, "consumed"))
        self.connections(count // 10)
        for one in self.sockets:
            for number in range(1, 11):
                if number > 1:
                    one.sendall(method(number, commands.Channel.Open()))
                    one.recv(4096)
                one.sendall(method(number, commands.Basic.Consume(0, "consumed")))
                one.recv(4096)

    def empty(self) -> None:
        """Close the scenario's connections and delete all queues."""
        for one in self.sockets:
            one.close()
        self.sockets = []
        for name in ("bound", "consumed"):
            self.client.call(commands.Queue.Delete(0, name))
        count = int(str(self.status()["queues"]))
        for number in range(count):
            name = f"queue-{number:06d}"
            self.client.send(method(1, commands.Queue.Delete(0, name, nowait=True)))
        if count:
            self.client.call(commands.Queue.Delete(0, "bound"))


# A step's name, its action, and whether to wait afterwards for the broker to release memory.
Step = tuple[str, Callable[[Situation], None], bool]


def measure(
    installed: Installed, what: str, steps: list[Step], settle_s: float
) -> list[dict[str, object]]:
    """Run a scenario, and return the status after each step and after removing everything."""
    found: list[dict[str, object]] = []
    with tempfile.TemporaryDirectory(prefix="amqbroker-bench-") as name:
        folder = Path(name)
        installed.environment["AMQBROKER_MEMORY_QUEUE_BYTES_MAX"] = "8GiB"
        with installed.broker(folder) as broker:
            situation = Situation(installed, broker, folder)
            before = situation.status()
            for step, act, settles in [*steps, (", all gone", Situation.empty, True)]:
                act(situation)
                if settles:
                    # The broker releases memory when it measures its usage, once a second.
                    time.sleep(settle_s)
                status = situation.status()
                status["what"] = what + step
                status["grown"] = int(str(status["memory_resident_bytes"])) - int(
                    str(before["memory_resident_bytes"])
                )
                found.append(status)
                print(f"  {status}", file=sys.stderr)
    return found


def situations(scale: float) -> list[tuple[str, list[Step]]]:
    """Return the name and steps of each scenario, with sizes multiplied by `scale`."""

    def many(count: int) -> int:
        return max(COUNT_MIN, int(count * scale))

    def come_and_go(count: int, size: int) -> list[Step]:
        return [
            (", half of them", lambda s: s.messages(count // 2, size), False),
            ("", lambda s: s.messages(count - count // 2, size), False),
            (", consumed", Situation.consumed, True),
            (", there again", lambda s: s.messages(count, size), False),
            (", purged", Situation.purged, True),
        ]

    def all_at_once(fill: Callable[[Situation], None]) -> list[Step]:
        return [("", fill, False)]

    return [
        (f"{many(1_000_000):,} messages of 100 B", come_and_go(many(1_000_000), 100)),
        (f"{many(100_000):,} messages of 4 KiB", come_and_go(many(100_000), 4096)),
        (f"{many(10_000):,} connections", all_at_once(lambda s: s.connections(many(10_000)))),
        (
            f"{many(10_000):,} channels with consumers",
            all_at_once(lambda s: s.channels(many(10_000))),
        ),
        (f"{many(20_000):,} queues", all_at_once(lambda s: s.queues(many(20_000)))),
        (
            f"{many(20_000):,} durable queues",
            all_at_once(lambda s: s.queues(many(20_000), durable=True)),
        ),
        (f"{many(20_000):,} bindings", all_at_once(lambda s: s.bindings(many(20_000)))),
    ]


def report(found: list[dict[str, object]]) -> str:
    """Format the results as a table."""
    rows = []
    for each in found:
        accounted = int(str(each["memory_accounted_bytes"]))
        resident = int(str(each["memory_resident_bytes"]))
        parts = each["memory"]
        assert isinstance(parts, dict)
        rows.append(
            (
                str(each["what"]),
                f"{accounted / MIB:,.1f}",
                f"{int(parts['unused']) / MIB:,.1f}",
                f"{resident / MIB:,.1f}",
                f"{(accounted / resident - 1) * 100:+.0f} %",
                f"{int(str(each['grown'])) / MIB:,.1f}",
            )
        )
    return table(
        ("situation", "accounted, MiB", "of it unused", "resident, MiB", "apart", "grown, MiB"),
        rows,
    )


def main() -> int:
    """Run the benchmark and print the results."""
    parser = parser_of(__doc__)
    parser.add_argument(
        "--scale", type=float, default=1.0, help="scale factor for all object counts"
    )
    parser.add_argument(
        "--only", default="", help="run only scenarios whose names contain this string"
    )
    parser.add_argument(
        "--settle", type=float, default=SETTLE_S, help="seconds to wait after draining"
    )
    options = parser.parse_args()
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft, hard), hard))
    installed = Installed(options.python)
    found: list[dict[str, object]] = []
    for what, steps in situations(options.scale):
        if options.only in what:
            print(what, file=sys.stderr)
            found.extend(measure(installed, what, steps, options.settle))
    if options.json:
        print(json.dumps({"broker": str(installed), "situations": found}))
        return 0
    print(f"{installed} on {machine_line()}\n")
    print(report(found))
    return 0


if __name__ == "__main__":
    sys.exit(main())
