"""Measure the longest pause that expensive operations cause on a large broker.

    make bench ARGS="stalls"
    make bench ARGS="stalls --against ../before --scale 0.1 --scenarios churn,connections"

A pause is the CPU time that the broker's event loop uses while a request on another connection
waits. That can be several iterations of the loop. Requests are 10 ms apart, so a pause can be
reported up to 10 ms too short. The total CPU time includes these requests. On a busy machine, run
this as root: the requesting process then has real-time priority, and reads the CPU time promptly.
"""

import http.client
import json
import multiprocessing
import os
import resource
import signal
import ssl
import sys
import tempfile
import time
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from multiprocessing.connection import Connection
from pathlib import Path

from _broker import Installed, machine_line, parser_of, table
from _testbed import builds
from http_api import LOGIN, Ports
from many_queues import cpu_seconds
from pamqp import base
from pamqp.commands import Basic, Channel, Exchange, Queue, Tx

from amqbroker.exchanges.registry import EVENT_EXCHANGE
from tests.support.auth.certificates import Authority
from tests.support.client import CHANNEL, Client, ack_frame, method, nack_frame, publish
from tests.support.process import BrokerProcess

TIMEOUT_S = 900
PROBE_INTERVAL_S = 0.01
CONNECTING_THREADS = 32
SPREAD_CHANNELS = 500
# The broker has finished once it uses less than QUIET_CPU_S in QUIET_S.
QUIET_S, QUIET_CPU_S, SETTLE_ROUNDS_MAX = 0.5, 0.04, 40
# Each body starts with this mark, so that a consumer can count messages without parsing.
MARK = b"<body>"
BODY = MARK.ljust(100, b".")
# The title of the row that combines a scenario's operations.
ALL_OPERATIONS = "all operations"
# The total CPU time and the pauses of each operation, in milliseconds.
Results = dict[str, tuple[float, list[float]]]


def probe(port: int, pid: int, pipe: Connection) -> None:
    """Send requests, and report the pauses since the last report whenever asked."""
    client, pauses_ms = Client(port, timeout_s=TIMEOUT_S), []
    with suppress(PermissionError):
        os.sched_setscheduler(0, os.SCHED_FIFO, os.sched_param(1))
    statistics = Path(f"/proc/{pid}/task/{pid}/schedstat")
    while True:
        if pipe.poll(PROBE_INTERVAL_S):
            pipe.recv()
            pipe.send(pauses_ms)
            pauses_ms = []
        before = int(statistics.read_text().split()[0])
        client.call(Basic.Qos())
        pauses_ms.append((int(statistics.read_text().split()[0]) - before) / 1e6)


def send(client: Client, items: Iterable[base.Frame | bytes]) -> None:
    """Send methods that need no reply and encoded frames, and wait until they have run."""
    client.send(b"".join(i if isinstance(i, bytes) else method(CHANNEL, i) for i in items))
    client.call(Basic.Qos(), Basic.QosOk)


def receive(client: Client, count: int) -> None:
    """Read and discard this many deliveries."""
    tail = b""
    while count > 0:
        tail = tail[1 - len(MARK) :] + client.read_some()
        count -= tail.count(MARK)


def declare(name: str, arguments: dict | None = None, *, exclusive: bool = False) -> base.Frame:
    """Return a queue.declare that needs no reply."""
    return Queue.Declare(0, name, False, not exclusive, exclusive, False, True, arguments)


def message(key: str, exchange: str = "", headers: dict | None = None) -> bytes:
    """Encode a persistent message."""
    return publish(exchange, key, BODY, persistent=True, headers=headers)


class Run:
    """One scenario on a new broker."""

    def __init__(self, broker: BrokerProcess, ports: Ports, tls: ssl.SSLContext) -> None:
        self.broker = broker
        self.results: Results = {}
        self._ports = ports
        self._tls = tls
        self._pipe, other = multiprocessing.Pipe()
        self.probe = multiprocessing.get_context("fork").Process(
            target=probe, args=(broker.port, broker.pid, other), daemon=True
        )
        self.probe.start()
        other.close()
        self.client = self.connect()
        # The first request loads the HTTP server's modules.
        self.request("GET", "overview")

    def connect(self, *, tls: bool = False) -> Client:
        """Open another connection."""
        if tls:
            return Client(self.broker.tls_port, tls=self._tls, timeout_s=TIMEOUT_S)
        return Client(self.broker.port, timeout_s=TIMEOUT_S)

    def measure[T](self, title: str, action: Callable[[], T]) -> T:
        """Record the cost of an action, including the work that it leaves. Return its result."""
        self._settle()
        self._take_pauses_ms()
        before = cpu_seconds(self.broker.pid)
        result = action()
        self._settle()
        used_ms = (cpu_seconds(self.broker.pid) - before) * 1e3
        self.results[title] = used_ms, self._take_pauses_ms()
        return result

    def _take_pauses_ms(self) -> list[float]:
        self._pipe.send(None)
        return self._pipe.recv()

    def _settle(self) -> None:
        for _ in range(SETTLE_ROUNDS_MAX):
            before = cpu_seconds(self.broker.pid)
            # The interval over which CPU time is measured.
            time.sleep(QUIET_S)
            if cpu_seconds(self.broker.pid) - before < QUIET_CPU_S:
                return

    def request(self, verb: str, path: str, body: object = None) -> None:
        """Send a request to the HTTP API, and read the response."""
        connection = http.client.HTTPConnection("127.0.0.1", self._ports.api, timeout=TIMEOUT_S)
        headers = {"Authorization": LOGIN, "Content-Type": "application/json"}
        connection.request(verb, f"/api/{path}", body and json.dumps(body), headers)
        response = connection.getresponse()
        text = response.read()
        connection.close()
        if response.status >= 300:
            sys.exit(f"{verb} {path}: {response.status} {text[:300]!r}")

    def hold(self, queue: str, count: int) -> Client:
        """Return a consumer that has received `count` messages and acknowledged none."""
        client = self.connect()
        client.send(method(CHANNEL, Basic.Consume(queue=queue, nowait=True)))
        receive(client, count)
        return client


def churn(run: Run, count: int) -> None:
    """Replace exclusive queues over and over."""
    declarations = [method(CHANNEL, declare(f"q{i}", exclusive=True)) for i in range(count)]

    def replace() -> None:
        for _ in range(5):
            owner = run.connect()
            send(owner, declarations)
            owner.close()

    run.measure("declare and delete five times", replace)


def queues(run: Run, count: int) -> None:
    """Operate on many durable queues."""
    names = [f"q{i}" for i in range(count)]
    policy = {"pattern": "^q", "definition": {"max-length": 10}}
    nothing, deletion = {"max-length": 0}, {"method": "DELETE", "path": "vhosts/%2F"}
    traffic = [publish("", "flow", bytes(65536), persistent=True)] * 600

    def roll_journal() -> None:
        for _ in range(6):
            send(run.client, [declare("flow"), *traffic, Queue.Purge(queue="flow", nowait=True)])

    run.measure("declare", lambda: send(run.client, map(declare, names)))
    run.measure("one message to each", lambda: send(run.client, map(message, names)))
    run.measure("set a policy", lambda: run.request("PUT", "policies/%2F/p", policy))
    lower = {"method": "PUT", "path": "policies/%2F/p", "body": policy | {"definition": nothing}}
    for title, request in ("a policy that empties each", lower), ("the vhost's deletion", deletion):
        run.measure(f"plan {title}", partial(run.request, "POST", "plan", {"requests": [request]}))
    same = {"definitions": {"queues": [{"name": name} for name in names]}, "prune": "^q"}
    run.measure("apply a file that lists them", lambda: run.request("POST", "apply/%2F", same))
    for path in ("overview", "attention", "queues", "definitions"):
        run.measure(f"GET /api/{path}", lambda path=path: run.request("GET", path))
    run.measure("230 MiB through another queue", roll_journal)


def imports(run: Run, count: int) -> None:
    """Import many queues that are bound to one exchange, and publish to all of them."""
    names = [f"q{i}" for i in range(count)]
    binding = {"source": "amq.fanout", "destination_type": "queue", "routing_key": ""}
    document = {
        "queues": [{"name": name, "durable": True} for name in names],
        "bindings": [{**binding, "destination": name} for name in names],
    }
    run.measure("import", lambda: run.request("POST", "definitions/%2F", document))
    run.measure("one message to all", lambda: send(run.client, [message("", "amq.fanout")]))
    expires = {"x-message-ttl": 0, "x-dead-letter-exchange": "amq.fanout"}
    send(run.client, [declare("expiring", expires)])
    run.measure("one dead letter to all", lambda: send(run.client, [message("expiring")]))
    path = "exchanges/%2F/amq.fanout/publish"
    body = {"routing_key": "", "properties": {}, "payload": "m", "payload_encoding": "string"}
    run.measure("one HTTP publish to all", lambda: run.request("POST", path, body))


def connections(run: Run, count: int, *, tls: bool = False) -> None:
    """Lose many connections at once. Each has its own queue, and also consumes shared ones."""
    send(run.client, [declare("shared"), declare("deleted")])

    def connect(number: int) -> Client:
        client, name = run.connect(tls=tls), f"q{number}"
        consumes = (Basic.Consume(0, each, nowait=True) for each in (name, "shared", "deleted"))
        binding = Queue.Bind(0, name, "amq.fanout", nowait=True)
        send(client, [declare(name, exclusive=True), binding, *consumes])
        return client

    with ThreadPoolExecutor(CONNECTING_THREADS) as pool:
        clients = list(pool.map(connect, range(count)))

    def at_once(action: Callable[[Client], object]) -> None:
        # A suspended broker finds all the sockets ready when it continues.
        run.broker.send_signal(signal.SIGSTOP)
        for client in clients:
            action(client)
        run.broker.send_signal(signal.SIGCONT)

    def publish_all() -> None:
        unroutable = message("nowhere")
        at_once(lambda client: client.send(unroutable))

    run.measure("one message to all", lambda: send(run.client, [message("", "amq.fanout")]))
    run.measure("delete a shared queue", lambda: run.client.call(Queue.Delete(queue="deleted")))
    run.measure("all publish", publish_all)
    run.measure("disk alarm", lambda: run.broker.control("set_disk_free_limit", "1000000GB"))
    run.measure("all publish during the alarm", publish_all)
    run.measure("end of the alarm", lambda: run.broker.control("set_disk_free_limit", "1MB"))
    run.measure("all disconnect", lambda: at_once(Client.drop))


def held(run: Run, count: int) -> None:
    """List, dead-letter and purge messages that are unacknowledged or delayed."""
    client = run.client
    dies = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"}
    send(client, [declare("dead"), declare("q", dies), message("q") * count])
    worker = run.measure("deliver all", lambda: run.hold("q", count))
    run.measure("list unacknowledged", lambda: run.request("GET", "queues/%2F/q/unacknowledged"))
    run.measure("reject all", lambda: worker.send(nack_frame(0, True, False)))
    worker.drop()
    retries = {"x-delayed-retry-type": "all", "x-delayed-retry-min": 10**8}
    send(client, [declare("retry", retries), message("retry") * count])
    run.measure("delay all", run.hold("retry", count).drop)
    run.measure("purge delayed", lambda: client.call(Queue.Purge(queue="retry")))


def spread(run: Run, count: int, *, queue_count: int) -> None:
    """Page out unacknowledged messages that are spread over the channels of one connection."""
    names = [f"q{i}" for i in range(queue_count)]
    send(run.client, map(declare, names))
    rounds = max(count // queue_count, 1)

    def subscribe() -> Client:
        worker, numbers = run.connect(), range(CHANNEL + 1, CHANNEL + 1 + SPREAD_CHANNELS)
        frames = [method(number, Channel.Open()) for number in numbers]
        for i in range(max(SPREAD_CHANNELS, queue_count)):
            consume = Basic.Consume(queue=names[i % queue_count], nowait=True)
            frames.append(method(numbers[i % SPREAD_CHANNELS], consume))
        worker.send(b"".join(frames))
        return worker

    def deliver(messages: bytes) -> Client:
        worker = subscribe()
        with ThreadPoolExecutor(1) as pool:
            pool.submit(send, run.client, [messages])
            receive(worker, rounds * queue_count)
        return worker

    messages = b"".join(map(message, names)) * rounds
    worker = run.measure("publish and deliver all", lambda: deliver(messages))
    run.measure("disconnect", worker.drop)
    run.measure("deliver all from disk", lambda: deliver(b"")).drop()


def blocked(run: Run, count: int) -> None:
    """Purge blocked messages, and change the header that groups them."""

    def block(queue: str) -> Client:
        grouped = (message(queue, headers={"g": str(i)}) * 10 for i in range(count // 10))
        send(run.client, [declare(queue, {"x-group-header": "g"}), *grouped])
        return run.measure(f"block those to be {queue}", lambda: run.hold(queue, count // 10))

    worker = block("purged")
    run.measure("purge", lambda: run.client.call(Queue.Purge(queue="purged")))
    worker.drop()
    worker = block("changed")
    change = {"x-group-header": "h"}
    path = "queues/%2F/changed/arguments"
    run.measure("change the group header", lambda: run.request("PUT", path, change))
    worker.drop()


def bindings(run: Run, count: int) -> None:
    """Delete an exchange with many bindings."""
    send(run.client, [Exchange.Declare(0, "x", durable=True, nowait=True)])
    send(run.client, (declare(f"q{i}") for i in range(100)))
    binds = (Queue.Bind(0, f"q{i % 100}", "x", f"k{i}", True) for i in range(count))
    run.measure("bind", lambda: send(run.client, binds))
    for path in ("bindings", "definitions"):
        run.measure(f"GET /api/{path}", lambda path=path: run.request("GET", path))
    run.measure("delete the exchange", lambda: run.client.call(Exchange.Delete(0, "x")))


def partitions(run: Run, count: int) -> None:
    """Fill and delete a partitioned exchange, and delete one to which many bindings lead."""
    client = run.client
    arguments = {"x-partitions": 1000}
    partitioned = Exchange.Declare(0, "p", "x-consistent-hash", durable=True, arguments=arguments)
    run.measure("declare 1,000 partitions", lambda: client.call(partitioned))
    keyed = [message(str(i), "p") for i in range(count)]
    run.measure("publish with distinct keys", lambda: send(client, keyed))
    purges = (Queue.Purge(0, f"p-{i}", True) for i in range(arguments["x-partitions"]))
    run.measure("purge the partitions", lambda: send(client, purges))
    run.measure("delete the partitions", lambda: client.call(Exchange.Delete(0, "p")))
    send(client, [Exchange.Declare(0, "x", durable=True, nowait=True)])
    binds = (Exchange.Bind(0, "x", "amq.direct", f"k{i}", True) for i in range(count))
    run.measure("bind an exchange", lambda: send(client, binds))
    run.measure("delete a bound exchange", lambda: client.call(Exchange.Delete(0, "x")))


def events(run: Run, count: int) -> None:
    """Emit thousands of events with one command, each for many queues."""
    names = [f"q{i}" for i in range(count)]
    send(run.client, map(declare, names))
    binds = (Queue.Bind(0, name, EVENT_EXCHANGE, "binding.deleted", True) for name in names)
    send(run.client, [*binds, Exchange.Declare(0, "x", nowait=True)])
    send(run.client, (Queue.Bind(0, "q0", "x", f"k{i}", True) for i in range(1000)))
    run.measure("1,000 events to all", lambda: run.client.call(Exchange.Delete(0, "x")))


def consumers(run: Run, count: int) -> None:
    """Close a channel that has many consumers."""
    send(run.client, (declare(f"q{i}") for i in range(count)))
    for title, queue_count in (("one queue", 1), ("a queue each", count)):
        client = run.connect()
        send(client, (Basic.Consume(0, f"q{i % queue_count}", nowait=True) for i in range(count)))
        close = Channel.Close(200, "", 0, 0)
        run.measure(f"close, {title}", lambda client=client, close=close: client.call(close))
        client.drop()


def transactions(run: Run, count: int) -> None:
    """Roll back and commit large transactions."""
    send(run.client, [declare("q"), message("q") * count])
    worker = run.hold("q", count)
    worker.call(Tx.Select())
    run.measure("acknowledge", lambda: send(worker, [ack_frame(count, True)]))
    run.measure("roll back acknowledgements", lambda: worker.call(Tx.Rollback()))
    publishes = message("q") * count
    run.measure("publish", lambda: send(worker, [publishes]))
    run.measure("roll back publishes", lambda: worker.call(Tx.Rollback()))
    run.measure("do both again", lambda: send(worker, [ack_frame(count, True), publishes]))
    run.measure("commit both", lambda: worker.call(Tx.Commit()))


def shovels(run: Run, count: int) -> None:
    """Add local shovels one by one."""

    def add() -> None:
        for i in range(count):
            ends = {"src-queue": f"s{i}", "dest-queue": f"d{i}"}
            value = {"src-uri": "amqp://", "dest-uri": "amqp://", **ends}
            run.request("PUT", f"parameters/shovel/%2F/l{i}", {"value": value})

    run.measure("add one by one", add)
    for path in ("shovels", "parameters"):
        run.measure(f"GET /api/{path}", lambda path=path: run.request("GET", path))


SCENARIOS = {
    "churn": (churn, 100_000),
    "queues": (queues, 100_000),
    "imports": (imports, 100_000),
    "connections": (connections, 19_000),
    "tls": (partial(connections, tls=True), 19_000),
    "held": (held, 1_000_000),
    "many-channels": (partial(spread, queue_count=1), 1_000_000),
    "many-queues": (partial(spread, queue_count=50), 1_000_000),
    "short-queues": (partial(spread, queue_count=5000), 1_000_000),
    "blocked": (blocked, 1_000_000),
    "bindings": (bindings, 200_000),
    "partitions": (partitions, 200_000),
    "events": (events, 2_000),
    "consumers": (consumers, 30_000),
    "transactions": (transactions, 1_000_000),
    "shovels": (shovels, 2_000),
}


def measure(installed: Installed, scenario: Callable[[Run, int], None], size: int) -> Results:
    """Run a scenario on a new broker."""
    with tempfile.TemporaryDirectory(prefix="amqbroker-bench-") as name:
        authority = Authority(Path(name))
        ports = Ports(Path(name), tls=authority.tls(), tls_listeners=["127.0.0.1:0"])
        with installed.broker(Path(name), arguments=ports.arguments) as broker:
            run = Run(broker, ports, authority.client())
            try:
                scenario(run, size)
            finally:
                run.probe.kill()
                run.probe.join()
                broker.kill()
            total_ms = sum(used_ms for used_ms, _ in run.results.values())
            pauses_ms = [pause for _, pauses in run.results.values() for pause in pauses]
            return run.results | {ALL_OPERATIONS: (total_ms, pauses_ms)}


def summarize(total_ms: float, pauses_ms: list[float]) -> tuple[float, float, float]:
    """Return the total CPU time, the longest pause, and the 99.9th percentile of the pauses."""
    ordered = sorted(pauses_ms) or [0.0]
    return total_ms, ordered[-1], ordered[int(0.999 * (len(ordered) - 1))]


def main() -> int:
    """Print a table, or JSON."""
    parser = parser_of(__doc__)
    add = parser.add_argument
    add("--scenarios", default=",".join(SCENARIOS), help="(%(default)s)")
    add("--against", type=Path, help="another checkout or virtual environment")
    add("--scale", type=float, default=1.0, help="a factor for all sizes (%(default)s)")
    options = parser.parse_args()
    names = options.scenarios.split(",")
    if unknown := set(names) - set(SCENARIOS):
        parser.error(f"unknown scenarios: {', '.join(sorted(unknown))}")
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    installed = builds(options)
    found: dict[str, list[tuple[float, float, float]]] = {}
    for name in names:
        scenario, size = SCENARIOS[name]
        size = max(10, int(size * options.scale))
        for build in installed.values():
            for title, figures in measure(build, scenario, size).items():
                found.setdefault(f"{name}, {size:,}: {title}", []).append(summarize(*figures))
    if options.json:
        print(json.dumps(found))
        return 0
    rows = [
        [
            title,
            *(f"{longest:,.0f} / {most:,.0f} ({total:,.0f})" for total, longest, most in figures),
        ]
        for title, figures in found.items()
    ]
    print(f"The longest pause / p99.9 (and the total CPU time) in ms, on {machine_line()}\n")
    print(table(["operation", *map(str, installed.values())], rows))
    return 0


if __name__ == "__main__":
    sys.exit(main())
