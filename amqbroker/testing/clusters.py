"""An in-process cluster for tests, whose nodes can be killed, paused and partitioned."""

import asyncio
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from functools import partial
from threading import Event
from typing import Final, final, override

from amqbroker.cluster.membership.coordinator import Coordinator
from amqbroker.cluster.membership.in_memory import InMemoryCoordinator, InMemoryStore
from amqbroker.config import Cluster as ClusterConfig
from amqbroker.config import Config
from amqbroker.server.cluster.connector import CONNECT_TIMEOUT_S
from amqbroker.server.cluster.credentials import PeerCredentials
from amqbroker.server.cluster.peers import Peers
from amqbroker.server.loop.runner import Runner
from amqbroker.testing.broker_thread import (
    BrokerThread,
    ThreadEnvironment,
    temporary_data_dir,
)
from amqbroker.testing.brokers import Broker, build_config
from amqbroker.testing.inspection import Inspection, default_vhost

# The time allowed for the nodes to form a cluster.
FORMATION_TIMEOUT_S: Final = 20.0
POLL_INTERVAL_S: Final = 0.01
# The shared secret, which keeps unrelated local connections from being accepted as nodes.
SECRET: Final = "of one process, on loopback only"


@final
class PartitionablePeers(Peers):
    """Connections to other nodes that a test can cut, to simulate a network partition.

    Data sent across a cut is not lost: it arrives after `heal` is called.
    """

    def __init__(self, runner: Runner, access: PeerCredentials) -> None:
        super().__init__(runner, access)
        self._cut_peer_ids: set[str] = set()

    def cut(self, peer_id: str) -> None:
        """Stop receiving data from a node."""
        self._cut_peer_ids.add(peer_id)
        connection = self.connections.get(peer_id)
        if connection is not None and connection.transport is not None:
            connection.transport.pause_reading()

    def heal(self) -> None:
        """Resume receiving data from all nodes."""
        for peer_id in self._cut_peer_ids:
            connection = self.connections.get(peer_id)
            if connection is not None and connection.transport is not None:
                connection.transport.resume_reading()
        self._cut_peer_ids.clear()

    @override
    async def connect(self, peer_id: str, address: str) -> None:
        """Connect to a node. If the connection to that node is cut, the attempt times out."""
        if peer_id in self._cut_peer_ids:
            await asyncio.sleep(CONNECT_TIMEOUT_S)
            raise TimeoutError
        await super().connect(peer_id, address)


@final
class _NodeEnvironment(ThreadEnvironment):
    """The environment of a test node: an in-memory coordinator, and connections that can be cut."""

    def __init__(self, coordinator_state: InMemoryStore, clock_ahead_s: float) -> None:
        super().__init__(clock_ahead_s)
        self._coordinator_state = coordinator_state
        self.partitionable: PartitionablePeers | None = None

    @override
    def coordinator(self, cluster: ClusterConfig, peers: Peers) -> Coordinator:
        """Return a coordinator backed by the state that all nodes of the cluster share."""
        return InMemoryCoordinator(self._coordinator_state)

    @override
    def peers(self, runner: Runner, access: PeerCredentials) -> Peers:
        """Return peer connections that support simulated partitions."""
        self.partitionable = PartitionablePeers(runner, access)
        return self.partitionable


@final
class _Node(BrokerThread):
    """A cluster node running in a background thread."""

    def __init__(self, config: Config, environment: _NodeEnvironment) -> None:
        super().__init__(config, environment)
        self._environment = environment
        self._resume_event: Event | None = None

    @property
    def peers(self) -> PartitionablePeers:
        """The node's connections to its peers."""
        assert self._environment.partitionable is not None
        return self._environment.partitionable

    @override
    def peer_transports(self) -> list[asyncio.Transport | None]:
        return [connection.transport for connection in self.peers.connections.values()]

    def is_responsive(self) -> bool:
        """Return whether the node is neither paused nor cut off from the cluster."""
        return self._resume_event is None and not self.call(self._is_cut_off)

    def _is_cut_off(self) -> bool:
        cluster = self.runner.node.broker.cluster
        return cluster is None or cluster.is_cut_off()

    def call_unless_paused(self, action: Callable[[], None]) -> None:
        """Call a function in the node's thread, unless the node is paused."""
        if self._resume_event is None:
            self.call(action)

    def is_ready_member(self, count: int) -> bool:
        """Return whether the node is ready and fully connected in a cluster of `count` members."""
        cluster = self.peers.cluster
        register = cluster.election.register
        return (
            register is not None
            and len(register.members) == count
            and cluster.nodes.is_ready
            and not cluster.election.is_cut_off(self.runner.now)
            and len(cluster.connections) == count - 1
        )

    def pause(self) -> None:
        """Freeze the node's thread, like SIGSTOP."""
        if self._resume_event is None:
            self._resume_event = Event()
            self._portal.start_task_soon(_block_event_loop, self._resume_event)

    def resume(self) -> None:
        """Unfreeze a paused node."""
        if self._resume_event is not None:
            self._resume_event.set()
            self._resume_event = None

    @override
    def kill(self) -> None:
        """Stop the node immediately, even if it is paused."""
        self.runner.halt()
        self.resume()
        super().kill()

    @override
    def begin_stop(self) -> None:
        """Unfreeze the node and start a graceful shutdown."""
        self.resume()
        super().begin_stop()


async def _block_event_loop(until: Event) -> None:
    until.wait()


@final
class Cluster(Inspection):
    """A running test cluster.

    Nodes are numbered from 0, and keep their addresses and data across restarts. `urls` has each
    node's URL, in the same format as `Broker.url`.
    """

    def __init__(self, settings: list[dict[str, object]]) -> None:
        self._settings = settings
        # True if no node is paused and no connection is cut.
        self._is_healthy = True
        self._coordinator_state = InMemoryStore()
        self._nodes: dict[int, _Node] = {}
        self.urls: list[str] = []

    def stop(self, node: int) -> None:
        """Kill a node abruptly. Its clients lose their connections."""
        self._nodes.pop(node).kill()

    def start(self, node: int, *, clock_ahead_s: float = 0.0) -> None:
        """Start a stopped node and wait until it serves clients.

        `clock_ahead_s` simulates clock skew.
        """
        assert node not in self._nodes, f"node {node} is already running"
        self._start_node_thread(node, clock_ahead_s).wait()
        if self._is_healthy:
            self._wait_until_formed()

    def pause(self, node: int) -> None:
        """Freeze a node until `heal` is called. Its connections stay open but unresponsive."""
        self._is_healthy = False
        self._nodes[node].pause()

    def cut(self, one: int, other: int) -> None:
        """Partition two nodes until `heal` is called. Clients can still reach both."""
        self._is_healthy = False
        for here, there in ((one, other), (other, one)):
            peers = self._nodes[here].peers
            self._nodes[here].call_unless_paused(
                partial(peers.cut, self._nodes[there].peers.cluster.own_id)
            )

    def heal(self) -> None:
        """Undo all pauses and partitions, and wait until the running nodes have reconnected."""
        for thread in self._nodes.values():
            thread.resume()
            thread.call_unless_paused(thread.peers.heal)
        self._is_healthy = True
        self._wait_until_formed()

    @override
    def _responsive_threads(self) -> list[BrokerThread]:
        threads: list[BrokerThread] = [
            thread for thread in self._nodes.values() if thread.is_responsive()
        ]
        if not threads:
            raise RuntimeError("no node can respond: all are stopped, paused or cut off")
        return threads

    def _start_node_thread(self, node: int, clock_ahead_s: float = 0.0) -> _Node:
        environment = _NodeEnvironment(self._coordinator_state, clock_ahead_s)
        self._nodes[node] = _Node(build_config(self._settings[node]), environment)
        return self._nodes[node]

    def _start_all_nodes(self) -> None:
        """Start all nodes. The first one creates the cluster."""
        for number in range(len(self._settings)):
            thread = self._start_node_thread(number)
            if number == 0:
                thread.wait()
        founder = self._nodes[0]
        vhost = founder.call(lambda: default_vhost(founder.runner.node.broker))
        for number, thread in self._nodes.items():
            host, port = thread.wait().addresses[0]
            self.urls.append(Broker(host, port, 0, thread.config).url_of(vhost=vhost))
            # Pin the addresses, so that clients and peers can find the node after a restart.
            self._settings[number]["listeners"] = [f"{host}:{port}"]
            section = self._settings[number]["cluster"]
            assert isinstance(section, dict)
            section["bind"] = thread.peers.cluster.election.own_member.address
        self._wait_until_formed()

    def _wait_until_formed(self) -> None:
        """Wait until all running nodes are members and are connected to each other."""
        end = time.monotonic() + FORMATION_TIMEOUT_S
        while not all(thread.is_ready_member(len(self._nodes)) for thread in self._nodes.values()):
            if time.monotonic() > end:
                raise TimeoutError(
                    f"the nodes did not form a cluster within {FORMATION_TIMEOUT_S:.0f} s"
                )
            time.sleep(POLL_INTERVAL_S)

    def _stop_all_nodes(self) -> None:
        for thread in self._nodes.values():
            thread.begin_stop()
        for thread in self._nodes.values():
            thread.join()


@contextmanager
def cluster(nodes: int = 3, **settings: object) -> Iterator[Cluster]:
    """Start a cluster with this many nodes, and stop it when the `with` block exits.

    `settings` are the same as for `broker`, and apply to every node. `data_dir` is not allowed,
    because each node gets its own temporary directory.
    """
    if "data_dir" in settings:
        raise TypeError("each node of a cluster gets its own data directory: omit data_dir")
    with ExitStack() as stack:
        running = Cluster([_node_settings(stack, number, settings) for number in range(nodes)])
        stack.callback(running._stop_all_nodes)
        running._start_all_nodes()
        yield running


def _node_settings(
    stack: ExitStack, number: int, settings: Mapping[str, object]
) -> dict[str, object]:
    """Return the settings for one node, with a temporary data directory that `stack` cleans up."""
    section = settings.get("cluster", {})
    if not isinstance(section, Mapping):
        raise TypeError(f"the cluster setting must be a mapping, not {section!r}")
    return {
        **settings,
        "data_dir": stack.enter_context(temporary_data_dir()),
        "cluster": {
            "name": "testing",
            # The nodes share one interpreter, whose pauses would demote them at random.
            "demote_lagging_nodes": False,
            **section,
            "node": f"node-{number}",
            "bind": "127.0.0.1:0",
            "secret": SECRET,
            "zookeeper": {"hosts": ["none"]},
        },
    }
