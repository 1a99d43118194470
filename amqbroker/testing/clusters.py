"""A cluster inside a test, whose nodes can be killed, paused and cut off from each other."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from functools import partial
from threading import Event
from typing import Final, final

from amqbroker.cluster.membership.coordinator import Coordinator
from amqbroker.cluster.membership.in_memory import CoordinatorInMemory, Shelf
from amqbroker.config import Cluster as ClusterConfig
from amqbroker.config import Config
from amqbroker.server.cluster.peers import PeerAccess, Peers
from amqbroker.server.runner import Runner
from amqbroker.testing.broker_thread import STOP_TIMEOUT_S, BrokerThread, Clocks, temporary_folder
from amqbroker.testing.brokers import Broker, configured
from amqbroker.testing.inspection import Inspection

# How long the nodes may take to become one cluster.
MEET_S: Final = 20.0
LOOK_S: Final = 0.01
# Whoever can reach a port of this machine for as long as a test takes is no node by that.
SECRET: Final = "of one process, on loopback only"


@final
class CutPeers(Peers):
    """Sockets to other nodes whose cables can be pulled: nothing is lost, and nothing comes."""

    def __init__(self, runner: Runner, access: PeerAccess) -> None:
        super().__init__(runner, access)
        self._cut: set[str] = set()

    def cut(self, peer_id: str) -> None:
        """Pull the cable to this node."""
        self._cut.add(peer_id)
        connection = self.connections.get(peer_id)
        if connection is not None and connection.transport is not None:
            connection.transport.pause_reading()

    def heal(self) -> None:
        """All cables are in their places."""
        for peer_id in self._cut:
            connection = self.connections.get(peer_id)
            if connection is not None and connection.transport is not None:
                connection.transport.resume_reading()
        self._cut.clear()

    async def connect(self, peer_id: str, address: str) -> None:
        """Nobody answers where the cable is pulled."""
        if peer_id in self._cut:
            await asyncio.sleep(STOP_TIMEOUT_S)
        await super().connect(peer_id, address)


@final
class _Outside(Clocks):
    """One node's neighbours in this process."""

    def __init__(self, shelf: Shelf, clock_ahead_s: float) -> None:
        super().__init__(clock_ahead_s)
        self._shelf = shelf
        self.links: CutPeers | None = None

    def coordinator(self, cluster: ClusterConfig) -> Coordinator:
        """One for all nodes."""
        return CoordinatorInMemory(self._shelf)

    def peers(self, runner: Runner, access: PeerAccess) -> Peers:
        """With cables that can be pulled."""
        self.links = CutPeers(runner, access)
        return self.links


@final
class _Node(BrokerThread):
    """A node from its start to its end."""

    def __init__(self, config: Config, outside: _Outside) -> None:
        super().__init__(config, outside)
        self._neighbours = outside
        self._pause: Event | None = None

    @property
    def links(self) -> CutPeers:
        """The sockets of this node to others."""
        assert self._neighbours.links is not None
        return self._neighbours.links

    def links_to_nodes(self) -> list[asyncio.Transport | None]:
        """The sockets to the other nodes."""
        return [connection.transport for connection in self.links.connections.values()]

    def can_answer(self) -> bool:
        """Whether it is neither paused nor cut off from the cluster."""
        return self._pause is None and not self.call(self._is_cut_off)

    def _is_cut_off(self) -> bool:
        others = self.runner.node.broker.others
        return others is None or others.is_cut_off()

    def reach(self, action: Callable[[], None]) -> None:
        """Do this in the node's thread, unless it stands still."""
        if self._pause is None:
            self.call(action)

    def is_one_of(self, count: int) -> bool:
        """Whether it serves clients as one of so many."""
        cluster = self.links.cluster
        register = cluster.election.register
        return (
            register is not None
            and len(register.members) == count
            and cluster.nodes.is_ready
            and not cluster.election.is_cut_off(self.runner.now)
            and len(cluster.links) == count - 1
        )

    def pause(self) -> None:
        """The thread stands still, as a process does after SIGSTOP."""
        if self._pause is None:
            self._pause = Event()
            self._portal.start_task_soon(_stand_still, self._pause)

    def go_on(self) -> None:
        """The end of `pause`."""
        if self._pause is not None:
            self._pause.set()
            self._pause = None

    def kill(self) -> None:
        """Nothing more is written or sent."""
        self.runner.halt()
        self.go_on()
        super().kill()

    def begin_stop(self) -> None:
        """Begin to stop, as SIGTERM does."""
        self.go_on()
        super().begin_stop()


async def _stand_still(until: Event) -> None:
    until.wait()


@final
class Cluster(Inspection):
    """A running cluster. Nodes are numbered from 0, and keep their addresses and their data.

    `urls` has one for each, as `Broker.url` has it.
    """

    def __init__(self, settings: list[dict[str, object]]) -> None:
        self._settings = settings
        # Nothing is paused or cut.
        self._is_whole = True
        self._shelf = Shelf()
        self._lives: dict[int, _Node] = {}
        self.urls: list[str] = []

    def stop(self, node: int) -> None:
        """Kill a node: it writes and says nothing more, and its clients lose their connections."""
        self._lives.pop(node).kill()

    def start(self, node: int, *, clock_ahead_s: float = 0.0) -> None:
        """Start a node that was stopped, and return when it serves clients again. Its clock may be
        wrong."""
        assert node not in self._lives, f"node {node} runs"
        self._begin(node, clock_ahead_s).wait()
        if self._is_whole:
            self._meet()

    def pause(self, node: int) -> None:
        """Let a node stand still until `heal`, as a process that hangs: it keeps its connections
        and answers nobody."""
        self._is_whole = False
        self._lives[node].pause()

    def cut(self, one: int, other: int) -> None:
        """Pull the cable between two nodes until `heal`. Clients reach both."""
        self._is_whole = False
        for here, there in ((one, other), (other, one)):
            links = self._lives[here].links
            self._lives[here].reach(partial(links.cut, self._lives[there].links.cluster.own_id))

    def heal(self) -> None:
        """Pauses and cuts are over; returns when all nodes that run are one cluster again."""
        for life in self._lives.values():
            life.go_on()
            life.reach(life.links.heal)
        self._is_whole = True
        self._meet()

    def _serving(self) -> list[BrokerThread]:
        lives: list[BrokerThread] = [life for life in self._lives.values() if life.can_answer()]
        if not lives:
            raise RuntimeError("no node can answer: all are stopped, paused or cut off")
        return lives

    def _begin(self, node: int, clock_ahead_s: float = 0.0) -> _Node:
        outside = _Outside(self._shelf, clock_ahead_s)
        self._lives[node] = _Node(configured(self._settings[node]), outside)
        return self._lives[node]

    def _open(self) -> None:
        """Start all nodes. The first one makes the cluster."""
        for number in range(len(self._settings)):
            life = self._begin(number)
            if number == 0:
                life.wait()
        for number, life in self._lives.items():
            host, port = life.wait().addresses[0]
            self.urls.append(Broker(host, port, 0, life.config).url)
            # Clients and nodes know these addresses by now.
            self._settings[number]["listeners"] = [f"{host}:{port}"]
            section = self._settings[number]["cluster"]
            assert isinstance(section, dict)
            section["bind"] = life.links.cluster.election.me.address
        self._meet()

    def _meet(self) -> None:
        """Return when all that run are members and hear each other."""
        end = time.monotonic() + MEET_S
        while not all(life.is_one_of(len(self._lives)) for life in self._lives.values()):
            if time.monotonic() > end:
                raise TimeoutError(f"the nodes are no cluster after {MEET_S:.0f} s")
            time.sleep(LOOK_S)

    def _close(self) -> None:
        for life in self._lives.values():
            life.begin_stop()
        for life in self._lives.values():
            life.end()


@contextmanager
def cluster(nodes: int = 3, **settings: object) -> Iterator[Cluster]:
    """Start so many nodes that work as one broker, and stop them when the block is left.

    `settings` are those of `broker`, for each node. Data goes with the block: there is no
    `data_dir`.
    """
    if "data_dir" in settings:
        raise TypeError("each node of a cluster has a folder of its own: leave data_dir out")
    with ExitStack() as stack:
        running = Cluster([_settings_of(stack, number, settings) for number in range(nodes)])
        stack.callback(running._close)
        running._open()
        yield running


def _settings_of(
    stack: ExitStack, number: int, settings: Mapping[str, object]
) -> dict[str, object]:
    """The settings of one node, whose folder goes with the stack."""
    section = settings.get("cluster", {})
    if not isinstance(section, Mapping):
        raise TypeError(f"the setting cluster is a mapping, not {section!r}")
    return {
        **settings,
        "data_dir": stack.enter_context(temporary_folder()),
        "cluster": {
            "name": "testing",
            **section,
            "node": f"node-{number}",
            "bind": "127.0.0.1:0",
            "secret": SECRET,
            "zookeeper": {"hosts": ["none"]},
        },
    }
