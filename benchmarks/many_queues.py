"""Measure the broker's CPU time with many queues, with a stream and with delayed messages.

    make bench ARGS="many_queues"
    make bench ARGS="many_queues --against ../before --workloads M6,M7 --queues 1000"

M1 to M7 use the same durable queues, which are empty until M6 fills them. Messages are persistent,
have 1 KiB, and are published with confirms. The builds take turns, each on a new data directory,
and each cell is the median of the rounds.
"""

import argparse
import json
import sys
import tempfile
import time
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from pathlib import Path

from _broker import Installed, machine_line, parser_of, rss_kib, table
from _testbed import OTHER, THIS, Figures, builds, in_turns
from http_api import Ports, get
from pamqp import base, commands

from tests.support.client import CHANNEL, Client, method, publish
from tests.support.process import BrokerProcess

TITLES = {
    "M1": "declare a durable queue, µs",
    "M2": "memory per empty queue, KiB",
    "M3": "idle, % of a core",
    "M4": "GET /metrics, ms",
    "M5": "GET /api/queues, ms",
    "M6": "fill all queues in turn, µs per message",
    "M7": "drain them, µs per message",
    "M8": "write to a stream, µs per message",
    "M9": "delay by 3 to 7 s and deliver, µs per message",
}
QUEUE_WORKLOADS = ("M1", "M2", "M3", "M4", "M5", "M6", "M7")
# Each body starts with this mark, so that the consumer can count messages without parsing.
MARK = b"<body>"
BODY = MARK.ljust(1024, b".")
TIMEOUT_S = 300
PUBLISHES_PER_WRITE = 500
CONSUMERS_PER_WRITE = 100
# A request is repeated this many times, unless the repetitions take longer than REQUESTS_S.
REQUESTS_MAX = 100
REQUESTS_S = 5.0
DISTINCT_DELAYS = 100


def cpu_seconds(pid: int) -> float:
    """Return the CPU time of all threads of a process. /proc would round it to 10 ms."""
    # This is the clock id that clock_getcpuclockid(3) returns on Linux.
    return time.clock_gettime(~pid << 3 | 2)


def publish_all(port: int, messages: Sequence[bytes]) -> None:
    """Publish with confirms, with at most two writes unconfirmed."""
    client = Client(port, timeout_s=TIMEOUT_S)
    client.call(commands.Confirm.Select())
    for first in range(0, len(messages), PUBLISHES_PER_WRITE):
        client.send(b"".join(messages[first : first + PUBLISHES_PER_WRITE]))
        client.await_confirms(first)
    client.await_confirms(len(messages))
    client.drop()


def receive_all(port: int, queues: Sequence[str], per_queue: int) -> None:
    """Consume `per_queue` messages from each queue, without acknowledgements."""
    client = Client(port, timeout_s=TIMEOUT_S)
    tail, received = b"", 0
    for first in range(0, len(queues), CONSUMERS_PER_WRITE):
        names = queues[first : first + CONSUMERS_PER_WRITE]
        consumes = (commands.Basic.Consume(0, n, n, no_ack=True, nowait=True) for n in names)
        client.send(b"".join(method(CHANNEL, each) for each in consumes))
        while received < per_queue * (first + len(names)):
            tail = tail[1 - len(MARK) :] + client.read_some()
            received += tail.count(MARK)
    client.drop()


class Run:
    """One run of the selected workloads on a new broker."""

    def __init__(self, broker: BrokerProcess, ports: Ports, options: argparse.Namespace) -> None:
        self._broker = broker
        self._ports = ports
        self._options = options
        self._client = Client(broker.port, timeout_s=TIMEOUT_S)

    def figures(self) -> Figures:
        """Run the workloads, and return their figures."""
        selected = self._options.workloads
        found = self._many_queues() if set(selected) & set(QUEUE_WORKLOADS) else {}
        if "M8" in selected:
            found["M8"] = self._stream()
        if "M9" in selected:
            found["M9"] = self._delays()
        self._client.drop()
        return {key: found[key] for key in selected}

    def _cpu_s(self, *actions: Callable[[], object]) -> float:
        """Return the broker's CPU time for the actions, including the work that they leave."""
        before = cpu_seconds(self._broker.pid)
        for action in actions:
            action()
        # Include the work that the broker defers, such as writing acknowledgements.
        time.sleep(self._options.settle)
        return cpu_seconds(self._broker.pid) - before

    def _call_each(self, requests: Iterable[base.Frame]) -> None:
        for request in requests:
            self._client.call(request)

    def _many_queues(self) -> Figures:
        options, port = self._options, self._broker.port
        names = [f"many-{number}" for number in range(options.queues)]
        # The first requests load the HTTP server's modules.
        for path in ("/api/overview", "/metrics"):
            get(self._ports.of(path), path)
        empty_kib = rss_kib(self._broker)
        declares = (commands.Queue.Declare(0, name, durable=True) for name in names)
        found = {"M1": self._cpu_s(partial(self._call_each, declares)) * 1e6 / len(names)}
        found["M2"] = (rss_kib(self._broker) - empty_kib) / len(names)
        if "M3" in options.workloads:
            found["M3"] = self._idle_percent()
        for key, path in (("M4", "/metrics"), ("M5", "/api/queues")):
            if key in options.workloads:
                found[key] = self._request_ms(path)
        if {"M6", "M7"} & set(options.workloads):
            spread = [publish("", name, BODY, persistent=True) for name in names] * options.depth
            found["M6"] = self._cpu_s(partial(publish_all, port, spread)) * 1e6 / len(spread)
            drain = partial(receive_all, port, names, options.depth)
            found["M7"] = self._cpu_s(drain) * 1e6 / len(spread)
        if {"M8", "M9"} & set(options.workloads):
            self._call_each(commands.Queue.Delete(0, name) for name in names)
        return found

    def _idle_percent(self) -> float:
        seconds = self._options.idle
        # The declarations leave work for the next statistics samples.
        time.sleep(seconds * 2 / 3)
        return self._cpu_s(partial(time.sleep, seconds)) * 100 / (seconds + self._options.settle)

    def _request_ms(self, path: str) -> float:
        before, deadline = cpu_seconds(self._broker.pid), time.monotonic() + REQUESTS_S
        count = 0
        while count < REQUESTS_MAX and time.monotonic() < deadline:
            get(self._ports.of(path), path)
            count += 1
        return (cpu_seconds(self._broker.pid) - before) * 1e3 / count

    def _stream(self) -> float:
        arguments = {"x-queue-type": "stream"}
        self._client.call(commands.Queue.Declare(0, "log", durable=True, arguments=arguments))
        messages = [publish("", "log", BODY, persistent=True)] * self._options.stream_messages
        used = self._cpu_s(partial(publish_all, self._broker.port, messages))
        self._client.call(commands.Queue.Delete(0, "log"))
        return used * 1e6 / len(messages)

    def _delays(self) -> float:
        call, port, count = self._client.call, self._broker.port, self._options.delayed_messages
        kind = {"x-delayed-type": "fanout"}
        call(
            commands.Exchange.Declare(0, "later", "x-delayed-message", durable=True, arguments=kind)
        )
        call(commands.Queue.Declare(0, "due", durable=True))
        call(commands.Queue.Bind(0, "due", "later", ""))
        distinct = [
            publish("later", "", BODY, persistent=True, headers={"x-delay": 3000 + number * 37})
            for number in range(DISTINCT_DELAYS)
        ]
        messages = [distinct[number % DISTINCT_DELAYS] for number in range(count)]
        used = self._cpu_s(
            partial(publish_all, port, messages), partial(receive_all, port, ["due"], count)
        )
        return used * 1e6 / count


def measure(installed: Installed, options: argparse.Namespace) -> Figures:
    """Start a broker, and return the figures of the selected workloads."""
    with tempfile.TemporaryDirectory(prefix="amqbroker-bench-") as name:
        ports = Ports(Path(name))
        with installed.broker(Path(name), arguments=ports.arguments) as broker:
            return Run(broker, ports, options).figures()


def parse_options() -> argparse.Namespace:
    """Parse the command line."""
    parser = parser_of(__doc__)
    add = parser.add_argument
    add("--workloads", type=lambda text: text.split(","), default=list(TITLES), help="M1,M2,...")
    add("--against", type=Path, help="another checkout or virtual environment")
    add("--rounds", type=int, default=1, help="runs per build (%(default)s)")
    add("--queues", type=int, default=10_000, help="queues in M1 to M7 (%(default)s)")
    add("--depth", type=int, default=30, help="messages per queue in M6 and M7 (%(default)s)")
    add("--stream-messages", type=int, default=300_000, help="messages in M8 (%(default)s)")
    add("--delayed-messages", type=int, default=200_000, help="messages in M9 (%(default)s)")
    add("--idle", type=float, default=15.0, help="seconds to measure in M3 (%(default)s)")
    add("--settle", type=float, default=0.5, help="seconds to wait after a step (%(default)s)")
    options = parser.parse_args()
    if unknown := set(options.workloads) - set(TITLES):
        parser.error(f"unknown workloads: {', '.join(sorted(unknown))}")
    if min(options.queues, options.depth, options.stream_messages, options.delayed_messages) < 1:
        parser.error("the numbers of queues and messages must be at least 1")
    return options


def main() -> int:
    """Print a table, or JSON."""
    options = parse_options()
    installed = builds(options)
    runs = {name: partial(measure, each, options) for name, each in installed.items()}
    found = in_turns(runs, options.rounds)
    if options.json:
        print(json.dumps(found))
        return 0
    rows = []
    for key in options.workloads:
        row = [f"{key}: {TITLES[key]}", *(f"{figures[key]:.2f}" for figures in found.values())]
        if options.against:
            row.append(f"{found[THIS][key] / found[OTHER][key]:.3f}" if found[OTHER][key] else "")
        rows.append(row)
    heads = ["workload", *map(str, installed.values()), *(["ratio"] if options.against else [])]
    print(f"{options.queues:,} queues, on {machine_line()}\n\n{table(heads, rows)}")
    return 0


if __name__ == "__main__":
    sys.exit(main())
