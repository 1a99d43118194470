"""Measure the CPU time of HTTP requests and `ctl` commands, and the pauses that monitoring causes.

    make bench ARGS="request_costs"
    make bench ARGS="request_costs --against ../before --rows queue-get,pause"

The large broker has queues that each have a binding and a consumer, with ten consumers to a
connection. A figure is the CPU time of the broker and of any `ctl` process, in µs per operation.
Each row has a floor: the cost of its answer alone, or of the same request on a small broker. The
builds and the floor take turns, and each cell is the median of the rounds.

`pause` is the longest wait of an AMQP client, in µs, while an autoscaler polls one queue ten times
a second, and a monitor reads the metrics and all lists in a loop. Its floor has neither of them.
"""

import argparse
import json
import resource
import subprocess
import sys
import tempfile
import time
import uuid
from collections.abc import Callable, Iterator
from concurrent.futures import ProcessPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from functools import partial
from http.client import HTTPConnection
from itertools import cycle
from pathlib import Path
from typing import Any
from urllib.parse import quote

from _broker import Installed, machine_line, parser_of, table
from _operations import HTTP_HEADERS
from _testbed import OTHER, THIS, builds, in_turns
from fairness import PROBE
from headers_topics_tls import celery_task
from http_api import Ports, Probe, get
from load.run_workloads import cpu_seconds, listeners
from pamqp.commands import Basic, Exchange, Queue

from tests.support.client import CHANNEL, Client, method, publish

FLOOR = "floor"
# The large broker has this many times the objects of the small one.
SMALL_DIVISOR = 100
# The number of queues that share a connection, and an exchange.
GROUP_SIZE = 10
QUEUES_PER_VHOST = 20
QUEUE_ARGUMENTS = {"x-message-ttl": 600_000, "x-dead-letter-exchange": "dead"}
BODY = "<body>".ljust(200, "x")
HEADERS = celery_task(0)[1]["headers"]
# The objects have statistics only after the first sample.
FIRST_SAMPLE_S = 6
AUTOSCALER_PATHS = ("/api/queues/%2F/q5",)
AUTOSCALER_PAUSE_S = 0.1
MONITOR_PATHS = (
    "/metrics",
    *(f"/api/{name}" for name in ("overview", "nodes", "queues", "connections", "channels")),
    *(f"/api/{name}" for name in ("consumers", "exchanges", "bindings", "vhosts")),
)

# Runs one round, and returns its seconds per operation.
Round = Callable[[], float]


class Node:
    """A running broker, whose scene will have `size` queues or their equivalent."""

    def __init__(self, stack: ExitStack, installed: Installed, size: int, seconds: float) -> None:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="amqbroker-bench-")))
        self.size, self.seconds, self.stack, self.installed = size, seconds, stack, installed
        self.ports = Ports(folder)
        self.broker = stack.enter_context(installed.broker(folder, arguments=self.ports.arguments))
        self.client = self.connect()
        self.client.call(Queue.Declare(0, PROBE))
        self._pids = listeners(self.broker.port)
        self._http: dict[int, HTTPConnection] = {}
        stack.callback(self._disconnect)

    def connect(self) -> Client:
        client = Client(self.broker.port)
        self.stack.callback(client.drop)
        return client

    def _disconnect(self) -> None:
        while self._http:
            self._http.popitem()[1].close()

    def request(self, path: str, document: object = None) -> bytes:
        """Send a GET request, or a POST request with a document, on a persistent connection."""
        port = self.ports.of(path)
        http = self._http.setdefault(port, HTTPConnection("127.0.0.1", port, timeout=120))
        body = None if document is None else json.dumps(document).encode()
        http.request("GET" if body is None else "POST", path, body, HTTP_HEADERS)
        response = http.getresponse()
        text = response.read()
        assert response.status < 300, (path, text[:200])
        return text

    def filled_queue(self, count: int) -> str:
        """Return the name of a new queue with this many messages."""
        name = uuid.uuid4().hex[:8]
        self.client.call(Queue.Declare(0, name))
        frames = publish("", name, BODY.encode(), persistent=False, headers=HEADERS)
        self.client.send(frames * count)
        while self.client.queue_depth(name) < count:
            time.sleep(0.01)
        return name

    def cpu_time(self, work: Callable[[], object], repeats: int = 1) -> float:
        """Return the CPU time of the broker and of finished programs, per call of `work`."""
        # The broker may have closed an idle connection.
        self._disconnect()
        before = self._used_s()
        for _ in range(repeats):
            work()
        # The broker frees a response after it has sent it.
        time.sleep(0.01)
        return (self._used_s() - before) / repeats

    def _used_s(self) -> float:
        programs = resource.getrusage(resource.RUSAGE_CHILDREN)
        return float(programs.ru_utime + programs.ru_stime + cpu_seconds(self._pids))


# Scenes.


def nothing(_node: Node) -> None:
    pass


def many_queues(node: Node) -> None:
    for group in range(node.size // GROUP_SIZE):
        client, exchange = node.connect(), f"x{group}"
        names = [f"q{group * GROUP_SIZE + number}" for number in range(GROUP_SIZE)]
        requests: list[Any] = [Exchange.Declare(0, exchange, "topic", nowait=True)]
        for name in names:
            requests += [
                Queue.Declare(0, name, nowait=True, arguments=QUEUE_ARGUMENTS),
                Queue.Bind(0, name, exchange, f"event.{name}", nowait=True),
                Basic.Consume(0, name, name, no_ack=True, nowait=True),
            ]
        client.send(b"".join(method(CHANNEL, each) for each in requests))
        client.queue_depth(PROBE)


def many_vhosts(node: Node) -> None:
    names = [f"v{number}" for number in range(max(1, node.size // QUEUES_PER_VHOST))]
    rights = {"user": "guest", "configure": ".*", "write": ".*", "read": ".*"}
    permissions = [{"vhost": name, **rights} for name in names]
    vhosts = [{"name": name} for name in names]
    node.request("/api/definitions", {"vhosts": vhosts, "permissions": permissions})


# Operations and floors.


def getting(path: str, expected: bytes, repeats: int, node: Node) -> Round:
    assert expected in node.request(path), path
    return partial(node.cpu_time, partial(node.request, path), repeats)


def getting_a_channel(node: Node) -> Round:
    (consumer,) = json.loads(node.request(AUTOSCALER_PATHS[0]))["consumer_details"]
    path = f"/api/channels/{quote(consumer['channel_details']['name'], '')}"
    return getting(path, b"consumer_tag", 10, node)


def encoding(text: str | bytes, count: int = 1) -> Round:
    """Time `json.dumps` of an answer."""
    document = json.loads(text)

    def one_round() -> float:
        before = time.process_time()
        json.dumps(document)
        return (time.process_time() - before) / count

    return one_round


def running(words: str, repeats: int, node: Node) -> Round:
    return partial(node.cpu_time, partial(node.broker.control, *words.split()), repeats)


def starting_python(node: Node) -> Round:
    command = [node.installed.python, "-S", "-c", "import json, socket"]
    return partial(node.cpu_time, partial(subprocess.check_call, command), 3)


def _peek_words(node: Node, *options: str) -> list[str]:
    count = node.size * 3 // 10
    return ["peek", node.filled_queue(count), *options, "--count", str(count)]


def peeking(node: Node) -> Round:
    words = _peek_words(node)
    whole, start = running(" ".join(words), 1, node), running("ping", 1, node)
    return lambda: (whole() - start()) / int(words[-1])


def encoding_a_peek(node: Node) -> Round:
    words = _peek_words(node, "--json")
    return encoding(node.broker.control(*words), int(words[-1]))


def publishing(node: Node) -> Round:
    fields = {
        "properties": {"headers": HEADERS},
        "routing_key": node.filled_queue(0),
        "payload": BODY,
        "payload_encoding": "string",
    }

    def work() -> None:
        assert b"true" in node.request("/api/exchanges/%2F/amq.default/publish", fields)

    return partial(node.cpu_time, work, node.size // 20)


def _fetch(node: Node, queue: str, count: int) -> bytes:
    fields = {"count": count, "ackmode": "ack_requeue_false", "encoding": "auto"}
    text = node.request(f"/api/queues/%2F/{queue}/get", fields)
    assert text.count(BODY.encode()) == count
    return text


def fetching(count: int, share: float, node: Node) -> Round:
    """Fetch `count` messages per request. `share` relates their total to the node's size."""
    total = int(node.size * share)
    count = min(count, total)

    def one_round() -> float:
        work = partial(_fetch, node, node.filled_queue(total), count)
        return node.cpu_time(work, total // count) / count

    return one_round


def encoding_a_batch(node: Node) -> Round:
    return encoding(_fetch(node, node.filled_queue(100), 100), 100)


def poll(ports: Ports, paths: tuple[str, ...], pause_s: float, seconds: float) -> None:
    """Request each path at least once, and repeat them for `seconds`."""
    end = time.monotonic() + seconds
    for number, path in enumerate(cycle(paths)):
        if number >= len(paths) and time.monotonic() > end:
            return
        get(ports.of(path), path)
        time.sleep(pause_s)


def longest_pause(node: Node, *pollers: tuple[tuple[str, ...], float]) -> Round:
    def one_round() -> float:
        # Requests from this process would delay the probe.
        with ProcessPoolExecutor(2) as others:
            others.submit(int).result()
            with Probe(node.broker.port) as probe:
                polls = [others.submit(poll, node.ports, *each, node.seconds) for each in pollers]
                time.sleep(node.seconds)
                for each in polls:
                    each.result()
        return probe.waited_ms / 1000

    return one_round


def pause_while_polled(node: Node) -> Round:
    return longest_pause(node, (AUTOSCALER_PATHS, AUTOSCALER_PAUSE_S), (MONITOR_PATHS, 0))


@dataclass(frozen=True)
class Row:
    """An operation in a scene. Without a `floor`, its floor is the same on a small broker."""

    title: str
    scene: Callable[[Node], None]
    prepare: Callable[[Node], Round]
    floor_title: str = "a small broker"
    floor: Callable[[Node], Round] | None = None


def _object_row(title: str, path: str, expected: bytes, scene: Any = many_queues) -> Row:
    return Row(title, scene, partial(getting, path, expected, 10))


def _list_row(title: str, path: str, repeats: int = 1) -> Row:
    prepare = partial(getting, path, b"[{", repeats)
    return Row(title, many_queues, prepare, DUMPS, lambda node: encoding(node.request(path)))


DUMPS = "json.dumps"
WHOAMI = "/api/whoami", partial(getting, "/api/whoami", b"guest", 500)
ROWS = {
    "queue-get": _object_row("one queue with a consumer", AUTOSCALER_PATHS[0], b"consumer_tag"),
    "channel-get": Row("one channel", many_queues, getting_a_channel),
    "exchange-bindings": _object_row(
        "the bindings of one exchange", "/api/exchanges/%2F/x0/bindings/source", b"event.q5"
    ),
    "metrics": _object_row("a scrape", "/metrics", b"messages_ready"),
    "queue-columns": _list_row("two columns of all queues", "/api/queues?columns=name,messages"),
    "page": _list_row("100 connections", "/api/connections?page=1&page_size=100", 5),
    "all-queues": _list_row("all queues", "/api/queues"),
    "all-bindings": _list_row("all bindings", "/api/bindings"),
    "all-consumers": _list_row("all consumers", "/api/consumers"),
    "ctl-table": Row(
        "ctl list_bindings",
        many_queues,
        partial(running, "list_bindings", 1),
        "with --json",
        partial(running, "list_bindings --json", 1),
    ),
    "pause": Row("longest wait", many_queues, pause_while_polled, "not polled", longest_pause),
    "vhost-get": _object_row("one virtual host of many", "/api/vhosts/v0", b"v0", many_vhosts),
    "health-check": Row(
        "ctl check_running",
        nothing,
        partial(running, "check_running", 3),
        "starting Python",
        starting_python,
    ),
    "ctl-peek": Row("ctl peek, per message", nothing, peeking, DUMPS, encoding_a_peek),
    "http-publish": Row("publish one message", nothing, publishing, *WHOAMI),
    "http-get": Row("get one message", nothing, partial(fetching, 1, 0.05), *WHOAMI),
    "http-batch": Row(
        "get 100, per message", nothing, partial(fetching, 100, 0.2), DUMPS, encoding_a_batch
    ),
    "big-get": Row(
        "get 10,000, per message",
        nothing,
        partial(fetching, 10_000, 1),
        "500 at a time",
        partial(fetching, 500, 0.2),
    ),
}


@contextmanager
def nodes_for(rows: list[Row], options: argparse.Namespace) -> Iterator[dict[str, Node]]:
    """Start each build with the scene of these rows, and a small broker if a floor needs one."""
    wanted = {name: (each, options.queues) for name, each in builds(options).items()}
    if any(row.floor is None for row in rows):
        wanted[FLOOR] = wanted[THIS][0], max(GROUP_SIZE, options.queues // SMALL_DIVISOR)
    with ExitStack() as stack:
        nodes = {name: Node(stack, *each, options.seconds) for name, each in wanted.items()}
        for node in nodes.values():
            rows[0].scene(node)
        time.sleep(0 if rows[0].scene is nothing else min(FIRST_SAMPLE_S, 2 * options.seconds))
        yield nodes


def measure(row: Row, nodes: dict[str, Node], rounds: int) -> dict[str, float]:
    """Return the median of each build and of the floor, in microseconds."""
    sides = {name: row.prepare(node) for name, node in nodes.items() if name != FLOOR}
    sides[FLOOR] = row.prepare(nodes[FLOOR]) if row.floor is None else row.floor(nodes[THIS])
    runs = {name: partial(lambda run: {"us": run() * 1e6}, run) for name, run in sides.items()}
    return {name: each["us"] for name, each in in_turns(runs, rounds).items()}


def main() -> int:
    """Print a table, or JSON."""
    parser = parser_of(__doc__)
    parser.add_argument("--rows", default=",".join(ROWS), help="default: %(default)s")
    parser.add_argument("--against", type=Path, help="another checkout or virtual environment")
    parser.add_argument("--rounds", type=int, default=3, help="runs per broker (%(default)s)")
    parser.add_argument("--queues", type=int, default=10_000, help="scales all rows (%(default)s)")
    parser.add_argument("--seconds", type=float, default=3.0, help="duration of a round of pause")
    options = parser.parse_args()
    keys = options.rows.split(",")
    if unknown := set(keys) - set(ROWS):
        parser.error(f"unknown rows: {', '.join(sorted(unknown))}")
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    found = {}
    for scene in dict.fromkeys(ROWS[key].scene for key in keys):
        rows = {key: ROWS[key] for key in keys if ROWS[key].scene is scene}
        with nodes_for(list(rows.values()), options) as nodes:
            found |= {key: measure(row, nodes, options.rounds) for key, row in rows.items()}
    if options.json:
        print(json.dumps({"us": found}))
        return 0
    others = [OTHER, FLOOR] if options.against else [FLOOR]
    heads = ["row", THIS, *(text for name in others for text in (name, "ratio")), "the floor is"]
    lines = []
    for key, us in found.items():
        cells = [(f"{us[name]:,.1f}", f"{us[THIS] / us[name]:.2f}") for name in others]
        figures = [f"{us[THIS]:,.1f}", *(text for pair in cells for text in pair)]
        lines.append([f"{key}: {ROWS[key].title}", *figures, ROWS[key].floor_title])
    versions = " against ".join(map(str, builds(options).values()))
    print(f"µs, for {versions} on {machine_line()}\n\n{table(heads, lines)}")
    return 0


if __name__ == "__main__":
    sys.exit(main())
