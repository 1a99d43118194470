"""Starts a three-node cluster whose clients use queues that other nodes lead."""

import json
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from itertools import cycle
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

from amqbroker.console.client import ControlClient
from interop.broker import DEFAULT_COMMAND, started
from tests.support.cluster.zookeeper import RealZooKeeper, is_installed
from tests.support.polling import FailedError, wait_until
from tests.support.process import BrokerProcess

_FRONT: Final = "front"
_OTHERS: Final = ("first", "second")
#: The names of the nodes that `three_nodes` yields.
NAMES: Final = (*_OTHERS, _FRONT)
_JOIN_S: Final = 30.0
_POLL_S: Final = 0.1


class Others:
    """Two running nodes, and the configuration section with which a third node joins them."""

    def __init__(self, section: str, nodes: list[BrokerProcess]) -> None:
        self.section = section
        self.nodes = nodes


@contextmanager
def running_zookeeper() -> Iterator[RealZooKeeper]:
    """Start a standalone ZooKeeper server with a temporary data directory."""
    if not is_installed():
        raise FailedError("ZooKeeper is not installed: apt-get install zookeeper")
    with TemporaryDirectory(prefix="amqbroker-interop-") as name, ExitStack() as stack:
        zookeeper = RealZooKeeper(name)
        stack.callback(zookeeper.stop)
        zookeeper.start_all()
        yield zookeeper


@contextmanager
def others(copies: int = 1) -> Iterator[Others]:
    """Start ZooKeeper and two nodes. Each durable queue has `copies` replicas."""
    with TemporaryDirectory(prefix="amqbroker-interop-") as name, ExitStack() as stack:
        zookeeper = stack.enter_context(running_zookeeper())
        nodes = []
        for node in _OTHERS:
            settings = Path(name, f"{node}.yaml")
            settings.write_text(cluster_section(node, zookeeper.hosts, copies))
            nodes.append(stack.enter_context(started(f"{DEFAULT_COMMAND} --config {settings}")))
        yield Others(cluster_section(_FRONT, zookeeper.hosts, copies), nodes)


@contextmanager
def three_nodes() -> Iterator[list[BrokerProcess]]:
    """Start a cluster that keeps each durable queue on all nodes. The first is the controller."""
    with others(copies=3) as running, TemporaryDirectory(prefix="amqbroker-interop-") as name:
        settings = Path(name, "front.yaml")
        settings.write_text(running.section)
        with started(f"{DEFAULT_COMMAND} --config {settings}") as front:
            yield [*running.nodes, front]


def leaders(node: BrokerProcess) -> dict[str, int]:
    """Map each queue of the virtual host `/` to the index of its leader in `NAMES`."""
    rows: list[list[str]] = []
    with ControlClient(node.data_dir, _JOIN_S) as client:
        client.ask("list_queues", {"columns": ["name", "leader"]}, rows.extend)
    return {queue: NAMES.index(leader) for queue, leader in rows}


@contextmanager
def restarting(front: BrokerProcess, nodes: list[BrokerProcess]) -> Iterator[None]:
    """Restart these nodes one after another, as an upgrade does, until the block exits.

    Each restart waits until all replicas are in sync.
    """
    is_over = threading.Event()
    restarts: list[float] = []

    def restart() -> None:
        for node in cycle(nodes):
            while not _is_whole(front):
                if is_over.wait(_POLL_S):
                    return
            if is_over.is_set():
                return
            node.control("drain")
            node.restart(kill=False)
            restarts.append(time.monotonic())

    thread = threading.Thread(target=restart, daemon=True)
    thread.start()
    try:
        yield
    finally:
        is_over.set()
        thread.join()
        print(f"the leaders of all durable queues were restarted {len(restarts)} times")


def _is_whole(front: BrokerProcess) -> bool:
    """Return whether all nodes are members, and all replicas are in sync."""
    queues = json.loads(front.control("list_queues", "in_sync", "--json"))
    return _is_ready(front) and all(len(each["in_sync"]) in (0, 3) for each in queues)


def lead_nothing(front: BrokerProcess) -> None:
    """Drain a node, so that it leads no durable queue, but let it accept clients."""
    front.control("drain")
    front.control("resume_listeners")
    wait_until(lambda: _is_ready(front), "all nodes are members", _JOIN_S)


def _is_ready(front: BrokerProcess) -> bool:
    members = json.loads(front.control("cluster_status", "--json"))
    draining = {each["name"]: each["draining"] for each in members if each["running"]}
    return draining == {_FRONT: True} | dict.fromkeys(_OTHERS, False)


def cluster_section(node: str, hosts: str, copies: int | None = None) -> str:
    """Return the `cluster` section of a node's file. Without `copies`, the default applies."""
    cluster = {
        "name": "interop",
        "node": node,
        **({} if copies is None else {"copies": copies}),
        "bind": "127.0.0.1:0",
        "secret": "known to the nodes of this run",
        "zookeeper": {"hosts": hosts.split(",")},
    }
    return f"cluster: {json.dumps(cluster)}\n"
