"""Measure the longest event-loop pause of a cluster's nodes while many queues change hands.

    python benchmarks/cluster_stalls.py
    python benchmarks/cluster_stalls.py --queues 3000 --beside ../amqbroker-0.4.0

Starts three nodes and a real ZooKeeper (Debian's package). Node a leads all quorum queues at first.
The channels are on node b, and each has a consumer that holds one unacknowledged message.

A pause is the CPU time that a node's event loop uses between a basic.qos on an otherwise idle
connection and its reply, so it hardly depends on the load of the machine. It can span several
iterations of the loop. Requests are 5 ms apart, so a pause can be reported up to 5 ms too short.
A node that was frozen reads no client's requests until it has rejoined, so it is sent pings on its
control socket instead.

Needs Linux. On a busy machine, run this as root, so that the requests have real-time priority.
"""

import json
import multiprocessing
import os
import signal
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Any

from _broker import Installed, machine_line, parser_of, table
from cluster import cluster
from cluster_declarations import import_queues
from connections import raise_file_limit
from pamqp import commands
from pamqp.common import FieldTable

from amqbroker.cluster.definitions.log import RECENT_ENTRIES_MAX
from amqbroker.console.client import ControlClient
from tests.support.client import Client, ClientError, method, publish
from tests.support.cluster.zookeeper import is_installed
from tests.support.polling import wait_until
from tests.support.process import BrokerProcess

CHANNELS_PER_CONNECTION = 10
# The size of the large queue is this multiple of the number of queues.
MESSAGES_PER_QUEUE = 100
PROBE_INTERVAL_S = 0.005
TIMEOUT_S = 300.0
# Longer than the failure timeout, and shorter than the time after which a node closes its clients.
FREEZE_S = 5.0
# The share of a core below which a node counts as idle. Otherwise it counts as idle once its CPU
# use has been steady, and below the higher share, for some seconds: the probes and the upkeep of
# many queues can exceed the lower one.
IDLE_SHARE = 0.07
STEADY_SHARE = 0.25
STEADY_S = 5


def loop_cpu_s(node: BrokerProcess) -> float:
    """Return the CPU time of a node's event loop, which runs in the main thread."""
    return main_thread_cpu_s(node.pid)


def main_thread_cpu_s(pid: int) -> float:
    """Return the CPU time of a process's main thread."""
    return int(Path(f"/proc/{pid}/task/{pid}/schedstat").read_text().split()[0]) / 1e9


def ask(node: BrokerProcess, command: str, **arguments: Any) -> Any:
    """Run a control command on a node."""
    with ControlClient(node.data_dir, TIMEOUT_S) as control:
        answer = control.ask(command, arguments)
    if "result" not in answer:
        sys.exit(f"{command} failed: {answer}")
    return answer["result"]


class Probe:
    """A process that measures a node's pauses. A thread would wait for the scenario's GIL."""

    def __init__(self) -> None:
        self._pipe, other = multiprocessing.Pipe()
        context = multiprocessing.get_context("fork")
        context.Process(target=self._serve, args=(other,), daemon=True).start()
        other.close()

    @contextmanager
    def watching(self, node: BrokerProcess, *, pings: bool) -> Iterator[list[float]]:
        """Collect a node's pauses until the block ends or the node closes the connection."""
        pauses = [0.0]
        self._pipe.send((node.port, node.pid, node.data_dir if pings else None))
        self._pipe.recv()
        yield pauses
        self._pipe.send(None)
        pauses += self._pipe.recv()

    def _serve(self, pipe: Connection) -> None:
        self._pipe.close()
        with suppress(PermissionError):
            os.sched_setscheduler(0, os.SCHED_FIFO, os.sched_param(1))
        while True:
            try:
                port, pid, data_dir = pipe.recv()
            except EOFError:
                return
            client, pauses = Client(port, timeout_s=TIMEOUT_S), []
            pipe.send(None)
            with suppress(ClientError, OSError), ExitStack() as stack:
                control = data_dir and stack.enter_context(ControlClient(data_dir, TIMEOUT_S))
                while not pipe.poll(PROBE_INTERVAL_S):
                    before = main_thread_cpu_s(pid)
                    if control:
                        control.ask("ping", {})
                    else:
                        client.call(commands.Basic.Qos())
                    pauses.append(main_thread_cpu_s(pid) - before)
            client.drop()
            pipe.recv()
            pipe.send(pauses)


class Scenario:
    """The operations, in the order in which they run on one cluster."""

    def __init__(self, nodes: list[BrokerProcess], queue_count: int, channel_count: int) -> None:
        self.nodes = nodes
        self._queue_count = queue_count
        self._channel_count = channel_count
        self._clients: list[Client] = []

    def steps(self) -> dict[str, tuple[Callable[[], object], list[BrokerProcess]]]:
        """Return each operation and the nodes on which it is measured, by name."""
        a, b, c = self.nodes
        return {
            "declare the queues": (lambda: import_queues(a, 0, self._queue_count), [a, b, c]),
            "start the consumers": (self.start_consumers, [a, b, c]),
            "idle": (lambda: time.sleep(3.0), [a, b, c]),
            "set a policy": (self.set_policy, [a, b, c]),
            "rebalance": (self.rebalance, [a, b, c]),
            "drain c": (lambda: self.drain(c), [a, b, c]),
            "rebalance again": (self.rebalance, [a, b, c]),
            "c freezes and resumes": (lambda: self.freeze(c), [a, b, c]),
            "b freezes and resumes": (lambda: self.freeze(b), [a, b, c]),
            "one message to each queue": (self.publish_to_each, [a, b, c]),
            "c freezes and needs a snapshot": (lambda: self.outdate(c), [a, b, c]),
            "kill the controller a": (self.kill_controller, [b, c]),
            "a returns": (a.start_serving, [b, c]),
            "all clients disconnect": (self.drop_clients, [a, b, c]),
            "block many messages": (self.block_messages, [a, b, c]),
            "purge them": (self.purge_blocked, [a, b, c]),
        }

    def start_consumers(self) -> None:
        for first in range(0, self._channel_count, CHANNELS_PER_CONNECTION):
            client = Client(self.nodes[1].port, timeout_s=TIMEOUT_S)
            self._clients.append(client)
            offsets = range(min(CHANNELS_PER_CONNECTION, self._channel_count - first))
            for offset in offsets:
                name = f"queue-{(first + offset) * self._queue_count // self._channel_count}"
                frames = [
                    commands.Channel.Open(),
                    commands.Basic.Qos(prefetch_count=1),
                    commands.Basic.Consume(queue=name),
                ]
                client.send(b"".join(method(offset + 2, frame) for frame in frames))
                client.send(publish("", name, bytes(100), persistent=True))
            for _ in offsets:
                client.expect(commands.Basic.ConsumeOk)

    def set_policy(self) -> None:
        policy = {"pattern": "^queue-", "definition": {"max-length": 1000}}
        ask(self.nodes[0], "set_policy", vhost="/", name="all", **policy)

    def publish_to_each(self) -> None:
        """Publish through node b, and wait for the confirms."""
        client = Client(self.nodes[1].port, timeout_s=TIMEOUT_S)
        client.call(commands.Confirm.Select())
        names = (f"queue-{number}" for number in range(self._queue_count))
        client.send(b"".join(publish("", name, bytes(100), persistent=True) for name in names))
        client.await_confirms(self._queue_count)
        client.close()

    def kill_controller(self) -> None:
        """Kill node a, and publish to its queues before they have failed over."""
        self.nodes[0].kill()
        self.publish_to_each()

    def rebalance(self) -> None:
        """Spread the leaders. Ask again if they stop moving, as they do after a failover."""
        ask(self.nodes[0], "rebalance")
        first_seen_at: dict[str, float] = {}

        def is_balanced() -> bool:
            counts = [each["leads"] for each in ask(self.nodes[0], "cluster_status")["members"]]
            if sum(counts) == self._queue_count and max(counts) - min(counts) <= 2:
                return True
            now = time.monotonic()
            if now - first_seen_at.setdefault(str(counts), now) > STEADY_S:
                print(f"the leaders stay at {counts}: rebalancing again", file=sys.stderr)
                first_seen_at.clear()
                ask(self.nodes[0], "rebalance")
            return False

        wait_until(is_balanced, "the leaders are spread", TIMEOUT_S, 1.0)

    def drain(self, node: BrokerProcess) -> None:
        ask(node, "drain")
        ask(node, "revive")

    def freeze(self, node: BrokerProcess) -> None:
        node.send_signal(signal.SIGSTOP)
        # The duration of the fault.
        time.sleep(FREEZE_S)
        node.send_signal(signal.SIGCONT)

    def outdate(self, node: BrokerProcess) -> None:
        """Freeze a node until it has missed more commits than the controller keeps."""
        node.send_signal(signal.SIGSTOP)
        client = Client(self.nodes[0].port, timeout_s=TIMEOUT_S)
        for number in range(RECENT_ENTRIES_MAX + 1):
            client.call(commands.Exchange.Declare(0, f"exchange-{number}"))
        client.close()
        self.settle([each for each in self.nodes if each is not node])
        node.send_signal(signal.SIGCONT)

    def block_messages(self) -> None:
        """Fill a quorum queue with one message group, whose first message a consumer holds."""
        client = Client(self.nodes[1].port, timeout_s=TIMEOUT_S)
        self._clients.append(client)
        arguments: FieldTable = {"x-queue-type": "quorum", "x-group-header": "g"}
        client.call(commands.Queue.Declare(0, "grouped", durable=True, arguments=arguments))
        client.call(commands.Basic.Consume(queue="grouped"), commands.Basic.ConsumeOk)
        count = self._queue_count * MESSAGES_PER_QUEUE
        client.send(publish("", "grouped", bytes(100), persistent=True, headers={"g": "1"}) * count)
        client.call(commands.Basic.Qos(), commands.Basic.QosOk)

    def purge_blocked(self) -> None:
        ask(self.nodes[1], "purge_queue", vhost="/", name="grouped")

    def drop_clients(self) -> None:
        for client in self._clients:
            client.drop()
        self._clients = []

    def settle(self, nodes: list[BrokerProcess]) -> None:
        """Wait until the nodes have almost nothing to do."""
        # The failure detector and the status reports react within this time.
        time.sleep(1.0)
        shares: list[float] = []

        def is_quiet() -> bool:
            before = sum(map(loop_cpu_s, nodes))
            # The interval over which CPU time is measured.
            time.sleep(1.0)
            shares.append((sum(map(loop_cpu_s, nodes)) - before) / len(nodes))
            recent = shares[-STEADY_S:]
            is_steady = len(recent) == STEADY_S and max(recent) < 1.5 * min(recent)
            return shares[-1] < IDLE_SHARE or (is_steady and max(recent) < STEADY_SHARE)

        wait_until(is_quiet, "the nodes are idle", TIMEOUT_S)


def measure(installed: Installed, queue_count: int, channel_count: int) -> dict[str, Any]:
    """Return each operation's longest pause by node, and the CPU time of all event loops."""
    found = {}
    # They are forked first, so that they do not keep the scenario's sockets open.
    probes = {name: Probe() for name in "abc"}
    with cluster(installed) as running, ExitStack() as cleanup:
        scenario = Scenario(running.nodes, queue_count, channel_count)
        cleanup.callback(scenario.drop_clients)
        names = dict(zip(running.nodes, "abc", strict=True))
        for name, (operation, nodes) in scenario.steps().items():
            before = sum(map(loop_cpu_s, nodes))
            with ExitStack() as stack:
                pauses = {}
                for node in nodes:
                    is_frozen = name.startswith(f"{names[node]} freezes")
                    probe = probes[names[node]].watching(node, pings=is_frozen)
                    pauses[names[node]] = stack.enter_context(probe)
                operation()
                scenario.settle(nodes)
            found[name] = {
                "pause_ms": {node: round(max(each) * 1000) for node, each in pauses.items()},
                "cpu_s": round(sum(map(loop_cpu_s, nodes)) - before, 1),
            }
            print(f"{installed}: {name}: {found[name]}", file=sys.stderr)
    return found


def main() -> None:
    parser = parser_of(__doc__)
    parser.add_argument("--queues", type=int, default=10_000, help="quorum queues (%(default)s)")
    parser.add_argument("--channels", type=int, default=4_000, help="channels (%(default)s)")
    parser.add_argument("--beside", type=Path, help="also measure this checkout or environment")
    options = parser.parse_args()
    if not is_installed():
        sys.exit("this benchmark needs ZooKeeper: apt install zookeeper default-jre-headless")
    raise_file_limit(options.channels // CHANNELS_PER_CONNECTION)
    brokers = [Installed(options.python)]
    if options.beside:
        brokers.append(Installed.at(options.beside, options.python))
    results = [measure(each, options.queues, options.channels) for each in brokers]
    if options.json:
        print(json.dumps(list(zip(map(str, brokers), results, strict=True)), indent=2))
        return
    print(f"{options.queues} queues, {options.channels} channels; {machine_line()}\n")
    heads = [head for each in brokers for head in (f"{each}: longest pause, ms", "CPU time, s")]
    rows = [[name] for name in results[0]]
    for row in rows:
        for result in results:
            step = result[row[0]]
            row += [str(max(step["pause_ms"].values())), str(step["cpu_s"])]
    print(table(["operation", *heads], rows))


if __name__ == "__main__":
    main()
