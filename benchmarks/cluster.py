"""Measure a three-node cluster: cost per message, time to join, and consistency between nodes.

    make bench ARGS="cluster"                                   all measurements
    make bench ARGS="cluster --messages --workloads W1"         a single measurement
    make bench ARGS="cluster --coordinator-away 60"

Each measurement starts a real ZooKeeper (Debian's package) and the nodes a, b and c on loopback,
with their data in a temporary directory:

  --messages          Total CPU time per message, and throughput. The queues are on node a. The
                      clients are on that node, on another node, or on the two other nodes.
  --clients           Time until many simultaneous clients, spread over all nodes, have each bound
                      an exclusive queue to the same fanout exchange.
  --join              Time from exec until ready, and resident memory, of a node that joins a
                      cluster with many queues and bindings.
  --coordinator-away  Lost messages and longest wait while ZooKeeper is killed and restarted.
                      Clients publish with confirms and consume on nodes other than the queue's.
  --agree             Whether a change acknowledged by one node is immediately visible on another,
                      while other clients make unrelated changes.
"""

import argparse
import json
import selectors
import socket
import struct
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

from _broker import (
    Installed,
    build_amqload,
    machine_line,
    median,
    parser_of,
    rss_kib,
    run_amqload,
    table,
)
from connections import raise_file_limit
from load.run_workloads import WORKLOADS
from pamqp import base, commands

from amqbroker.console.client import ControlClient
from tests.support.client import OPEN_STEPS, PROTOCOL_HEADER, Client, method, publish
from tests.support.cluster.zookeeper import RealZooKeeper, is_installed
from tests.support.polling import WAIT_S
from tests.support.process import BrokerProcess

NAMES = "abc"
# The nodes of the publishers and the consumers, as indexes into NAMES. The queues are on node 0.
PLACES = {
    "both on the leader": (0, 0),
    "both on one other node": (1, 1),
    "on two other nodes": (1, 2),
}
BINDINGS_EACH = 10
AGREEING_CLIENTS = 4
# The time for which clients run before ZooKeeper is killed, and again after it is restarted. It is
# capped at the length of the outage.
AROUND_S = 3.0
RATE = 200

Result = dict[str, Any]


class Cluster:
    """A ZooKeeper server, and the nodes that use it to discover each other."""

    def __init__(self, installed: Installed, folder: Path) -> None:
        self._installed = installed
        self._folder = folder
        self.zookeeper = RealZooKeeper(folder / "zookeeper")
        self.nodes: list[BrokerProcess] = []

    def start(self, name: str) -> BrokerProcess:
        """Start a node, and wait until it has joined the cluster and accepts clients."""
        home = self._folder / name
        home.mkdir()
        settings = {
            "name": "benchmark",
            "node": name,
            # The scenarios compare unreplicated classic queues with replicated ones.
            "copies": 1,
            "bind": "127.0.0.1:0",
            "secret": "known to all of the nodes",
            "zookeeper": {"hosts": self.zookeeper.hosts.split(",")},
        }
        (home / "config.yaml").write_text(json.dumps({"cluster": settings}))
        node = self._installed.broker(home, arguments=("--config", str(home / "config.yaml")))
        self.nodes.append(node)
        node.start_serving()
        return node

    def await_members(self) -> None:
        """Wait until every node knows all the others."""
        shown = f"nodes of the cluster: {', '.join(NAMES[: len(self.nodes)])};"
        for node in self.nodes:
            node.expect_log(shown, timeout_s=WAIT_S)


@contextmanager
def cluster(installed: Installed, nodes: str = NAMES) -> Iterator[Cluster]:
    """Provide a dedicated cluster for one measurement."""
    with ExitStack() as ends:
        name = ends.enter_context(tempfile.TemporaryDirectory(prefix="amqbroker-bench-"))
        found = Cluster(installed, Path(name))
        ends.callback(found.zookeeper.stop)
        found.zookeeper.start_all()
        ends.callback(lambda: [node.close() for node in found.nodes])
        for node in nodes:
            found.start(node)
        found.await_members()
        yield found


def measure_messages(installed: Installed, amqload: Path, options: argparse.Namespace) -> Result:
    """Run each workload with each placement of the clients, and return amqload's results."""
    found: Result = {}
    time_s = ("--seconds", str(options.seconds), "--warmup", str(options.seconds / 5))
    with cluster(installed) as nodes:
        pids = ",".join(str(node.pid) for node in nodes.nodes)
        for workload in options.workloads.split(","):
            how = WORKLOADS[workload][1]
            found[workload] = {}
            for place, (publishers, consumers) in PLACES.items():
                declare_queues(nodes.nodes[0], is_durable="--durable" in how)
                found[workload][place] = run_amqload(
                    amqload,
                    nodes.nodes[publishers].address,
                    *("--consumer-uri", nodes.nodes[consumers].address, "--pid", pids),
                    *(*time_s, *how),
                )
    return found


def declare_queues(node: BrokerProcess, *, is_durable: bool) -> None:
    """Declare amqload's queues in advance, so that `node` becomes their leader."""
    client = Client(node.port)
    for number in range(10):
        name = f"amqload-{'d' if is_durable else 't'}-{number}"
        client.call(commands.Queue.Declare(0, name, durable=is_durable))
    client.close()


def steps_of(queue: str, exchange: str) -> Iterator[tuple[type[base.Frame], bytes]]:
    """Yield each method that a client expects during its setup, and the frames to send next."""
    start_ok, tune_ok, opening, channel = (method(number, value) for number, value in OPEN_STEPS)
    yield commands.Connection.Start, start_ok
    yield commands.Connection.Tune, tune_ok + opening
    yield commands.Connection.OpenOk, channel
    yield commands.Channel.OpenOk, method(1, commands.Queue.Declare(0, queue, exclusive=True))
    yield commands.Queue.DeclareOk, method(1, commands.Queue.Bind(0, queue, exchange, ""))
    yield commands.Queue.BindOk, b""


def measure_clients(installed: Installed, count: int) -> Result:
    """Let many clients connect, declare and bind concurrently, then publish one message to all."""
    raise_file_limit(count)
    exchange = "everybody"
    ready: list[float] = []
    with cluster(installed) as nodes, ExitStack() as clients, selectors.DefaultSelector() as events:
        first = Client(nodes.nodes[0].port)
        first.call(commands.Exchange.Declare(0, exchange, "fanout"))
        first.call(commands.Confirm.Select())
        started = time.monotonic()
        for number in range(count):
            node = nodes.nodes[number % len(NAMES)]
            client = clients.enter_context(socket.create_connection(("127.0.0.1", node.port)))
            client.sendall(PROTOCOL_HEADER)
            events.register(client, selectors.EVENT_READ, steps_of(f"client-{number}", exchange))
        while len(ready) < count:
            for key, _ in events.select():
                client = key.fileobj
                assert isinstance(client, socket.socket)
                wanted, then = next(key.data)
                # Each reply is one small frame, so a single read is enough.
                answer = client.recv(4096)
                if answer[7:11] != struct.pack(">I", wanted.index):
                    sys.exit(f"a client got {answer!r}, not {wanted.name}")
                if then:
                    client.sendall(then)
                else:
                    ready.append(time.monotonic() - started)
                    events.unregister(client)
        (confirmed,) = first.time_confirms(publish(exchange, "", b"hello", persistent=False), 1)
        rows = ask(nodes.nodes[1], "list_queues", columns=["messages"])
    if [row[0] for row in rows] != [1] * count:
        sys.exit(f"a message for {count} queues came to {sum(row[0] for row in rows)}")
    return {"median_s": median(ready), "all_s": ready[-1], "message_for_all_s": confirmed}


def ask(node: BrokerProcess, command: str, **arguments: object) -> list[list[Any]]:
    """Run an `amqbroker ctl` command on a node and return its rows. Exit if the command fails."""
    rows: list[list[Any]] = []
    with ControlClient(node.data_dir) as client:
        answer = client.ask(command, arguments, rows.extend)
    if "error" in answer:
        sys.exit(f"{command} {arguments}: {answer['error']}")
    return rows


def measure_join(installed: Installed, queues: int) -> Result:
    """Measure a second node as it joins a node that has all the queues and bindings."""
    names = [f"queue-{number}" for number in range(queues)]
    whole = {
        "queues": [{"name": name, "vhost": "/", "durable": True} for name in names],
        "bindings": [
            {
                "source": "amq.direct",
                "vhost": "/",
                "destination": name,
                "destination_type": "queue",
                "routing_key": f"{name}.{number}",
            }
            for name in names
            for number in range(BINDINGS_EACH)
        ],
    }
    with cluster(installed, NAMES[:1]) as nodes:
        (first,) = nodes.nodes
        empty = rss_kib(first)
        ask(first, "import_definitions", definitions=whole, vhost="", strict=True)
        second = nodes.start(NAMES[1])
        client = Client(second.port)
        if client.find_queue(names[-1]) != 0:
            sys.exit("a node serves that has not all queues")
        client.close()
        return {
            "queues": queues,
            "bindings": queues * BINDINGS_EACH,
            "empty_ready_s": first.start_s,
            "joined_ready_s": second.start_s,
            "empty_rss_kib": empty,
            "first_rss_kib": rss_kib(first),
            "joined_rss_kib": rss_kib(second),
        }


def measure_away(installed: Installed, amqload: Path, seconds: float) -> Result:
    """Run three message flows during a ZooKeeper outage.

    amqload fails if a message is lost or a connection is closed.
    """
    around_s = min(AROUND_S, seconds)
    time_s = ("--seconds", str(seconds + 2 * around_s), "--timeout", str(seconds + 60))
    how = ("--durable", "--persistent", "--confirms", "100", "--ack", "each", "--prefetch", "100")
    with cluster(installed) as nodes, ThreadPoolExecutor() as threads:

        def stream(number: int) -> dict[str, Any]:
            queue, publisher, consumer = (nodes.nodes[(number + place) % 3] for place in range(3))
            prefix = f"away{number}"
            client = Client(queue.port)
            client.call(commands.Queue.Declare(0, f"{prefix}-d-0", durable=True))
            client.close()
            ends = ("--prefix", prefix, "--consumer-uri", consumer.address)
            return run_amqload(
                amqload, publisher.address, *ends, *how, *time_s, "--rate", str(RATE)
            )

        streams = [threads.submit(stream, number) for number in range(len(NAMES))]
        # The flows start before the outage and continue after it.
        time.sleep(around_s)
        nodes.zookeeper.kill()
        time.sleep(seconds)
        nodes.zookeeper.start()
        done = [each.result() for each in streams]
    return {
        "seconds_away": seconds,
        "messages": sum(each["consumed"] for each in done),
        "lost": sum(each["lost"] for each in done),
        "longest_confirm_ms": max(each["confirm_latency_us"]["max"] for each in done) / 1000,
        "longest_delivery_ms": max(each["latency_us"]["max"] for each in done) / 1000,
    }


class Asker:
    """A client that makes changes on one node and checks that they are visible on another."""

    def __init__(self, nodes: list[BrokerProcess], number: int) -> None:
        self._nodes = nodes
        self._clients = [Client(node.port) for node in nodes]
        for client in self._clients:
            client.call(commands.Confirm.Select())
        self._name = f"agree-{number}"
        self._turn = number
        self.changes: Counter[str] = Counter()
        self.disagreements: list[str] = []
        ask(nodes[0], "add_user", name=self._name, password="secret")

    def _check(self, what: str, found: object, wanted: object) -> None:
        self.changes[what] += 1
        if found != wanted:
            nodes = [NAMES[(self._turn + place) % 3] for place in range(3)]
            text = f"{what} on {nodes[0]}: {found} on another node, not {wanted}"
            self.disagreements.append(f"{text} ({self._name}, turn {self._turn}, nodes {nodes})")

    def run(self, changes: int) -> None:
        """Make each kind of change repeatedly, rotating through the nodes."""
        while self.changes.total() < changes:
            self._turn += 1
            here, there, third = ((self._turn + place) % 3 for place in range(3))
            first, second, last = (self._clients[place] for place in (here, there, third))
            name = f"{self._name}-{self._turn}"
            first.call(commands.Queue.Declare(0, name))
            self._check("declare", second.find_queue(name), 0)
            first.call(commands.Queue.Bind(0, name, "amq.direct", name))
            second.time_confirms(publish("amq.direct", name, b"hello", persistent=False), 1)
            self._check("bind", last.find_queue(name), 1)
            self._change_rules(name, self._nodes[here], self._nodes[there])
            first.call(commands.Queue.Delete(0, name))
            self._check("delete", second.find_queue(name), -1)

    def _change_rules(self, name: str, here: BrokerProcess, there: BrokerProcess) -> None:
        allowed = {"configure": name, "write": name, "read": name}
        ask(here, "set_permissions", vhost="/", name=self._name, **allowed)
        rows = ask(there, "list_user_permissions", name=self._name)
        self._check("permission", rows, [["/", name, name, name]])
        policy = {"pattern": f"^{name}$", "definition": {"max-length": self._turn}}
        ask(here, "set_policy", vhost="/", name=self._name, **policy)
        rows = ask(there, "list_policies", columns=["name", "pattern"], vhost="/")
        mine = [row for row in rows if row[0] == self._name]
        self._check("policy", mine, [[self._name, policy["pattern"]]])


def measure_agreement(installed: Installed, changes: int) -> Result:
    """Run several `Asker` clients concurrently, each with its own queue and user names."""
    with cluster(installed) as nodes, ThreadPoolExecutor() as threads:
        askers = [Asker(nodes.nodes, number) for number in range(AGREEING_CLIENTS)]
        started = time.monotonic()
        runs = [threads.submit(each.run, changes // AGREEING_CLIENTS) for each in askers]
        for run in runs:
            run.result()
        taken = time.monotonic() - started
    total: Counter[str] = sum((each.changes for each in askers), Counter())
    return {
        **total,
        "seconds": taken,
        "disagreements": [text for each in askers for text in each.disagreements],
    }


def parse_options() -> argparse.Namespace:
    """Parse the command line. If no measurement is selected, select all of them."""
    parser = parser_of(__doc__)
    parser.add_argument("--messages", action="store_true", help="measure the cost per message")
    parser.add_argument(
        "--workloads", default="W1,W3,W6", help="workloads for --messages (%(default)s)"
    )
    parser.add_argument(
        "--seconds", type=float, default=5.0, help="duration of each run (%(default)s)"
    )
    parser.add_argument(
        "--clients", type=int, metavar="COUNT", help="number of simultaneous clients"
    )
    parser.add_argument(
        "--join", type=int, metavar="QUEUES", help="number of queues, with ten bindings each"
    )
    parser.add_argument("--coordinator-away", type=float, metavar="SECONDS")
    parser.add_argument("--agree", type=int, metavar="CHANGES")
    options = parser.parse_args()
    if unknown := set(options.workloads.split(",")) - set(WORKLOADS):
        parser.error(f"no such workload: {', '.join(sorted(unknown))}")
    chosen = (options.clients, options.join, options.coordinator_away, options.agree)
    if not options.messages and all(each is None for each in chosen):
        options.messages, options.clients, options.join = True, 1000, 10_000
        options.coordinator_away, options.agree = 60.0, 10_000
    return options


def main() -> int:
    """Run the benchmark and print the results. Return 1 if the nodes disagreed."""
    options = parse_options()
    if not is_installed():
        print("not measured: Debian's zookeeper and Java are not there", file=sys.stderr)
        return 0
    installed = Installed(options.python)
    found: Result = {}

    def take(name: str, measure: Callable[..., Result], *arguments: object) -> None:
        found[name] = measure(installed, *arguments)
        if not options.json:
            print(f"\n{name}\n\n{shown(found[name])}", flush=True)

    if not options.json:
        print(f"{installed} on {machine_line()}", flush=True)
    with tempfile.TemporaryDirectory(prefix="amqbroker-bench-") as name:
        needs_amqload = options.messages or options.coordinator_away is not None
        amqload = build_amqload(Path(name)) if needs_amqload else Path()
        if options.messages:
            take("messages", measure_messages, amqload, options)
        if options.clients is not None:
            take("clients", measure_clients, options.clients)
        if options.join is not None:
            take("join", measure_join, options.join)
        if options.coordinator_away is not None:
            take("coordinator away", measure_away, amqload, options.coordinator_away)
        if options.agree is not None:
            take("agree", measure_agreement, options.agree)
    if options.json:
        print(json.dumps({"broker": str(installed)} | found))
    return 1 if found.get("agree", {}).get("disagreements") else 0


def shown(found: Result) -> str:
    """Format a measurement as a table."""
    if not isinstance(next(iter(found.values())), dict):
        return table(["", ""], [[name, shown_value(value)] for name, value in found.items()])
    rows = [
        [
            f"{workload}, {place}",
            f"{run['broker_cpu_us_per_message']:.1f}",
            f"{run['consume_rate']:,.0f}",
        ]
        for workload, places in found.items()
        for place, run in places.items()
    ]
    return table(["", "CPU µs/msg, all nodes", "messages/s"], rows)


def shown_value(value: object) -> str:
    """Format a value for a table cell."""
    if isinstance(value, list):
        return "; ".join(value) or "none"
    return f"{value:,.3f}" if isinstance(value, float) else f"{value:,}"


if __name__ == "__main__":
    sys.exit(main())
