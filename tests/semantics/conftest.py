"""Fixtures for the conformance tests.

By default, each test gets a fresh in-memory node. With `--broker-url
amqp://user:password@host:port`, the suite runs against an external broker instead. Queues and
exchanges then get unique names and are deleted after each test, and tests that need a simulated
clock or a restart are skipped.
"""

import itertools
import os
import time
from collections.abc import Iterator
from urllib.parse import urlsplit

import pytest
from pamqp import commands
from pamqp.common import FieldTable

from amqbroker.core.broker import Broker as CoreBroker
from tests.support import wire
from tests.support.cluster.memory import MemoryCluster
from tests.support.end_checks import check_end
from tests.support.peer import Channel, Peer
from tests.support.transports import Broker, NodeBroker, SocketBroker

from .spread import SpreadCluster, SpreadPeer


def pytest_addoption(parser: pytest.Parser) -> None:
    """Add the options that select the broker."""
    parser.addoption("--broker-url", default=None, help="run against this broker, not in memory")
    parser.addoption(
        "--cluster",
        action="store_true",
        help="run against three nodes in memory, through one that leads no durable queue",
    )
    parser.addoption(
        "--spread",
        metavar="NODE:LEADERS",
        help="run against the nodes a (the controller), b and c in memory; with c:acb, clients "
        "use c, and a test's queues are led by a, c and b in turn",
    )


def pytest_configure(config: pytest.Config) -> None:
    """Register the markers."""
    config.addinivalue_line("markers", "not_yet(what): expected to fail for want of this")
    config.addinivalue_line(
        "markers", "differs_on_reference(why): not run on RabbitMQ over a socket"
    )


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Mark `not_yet` tests as expected failures.

    For an external broker, the `bench` fixture does this once it knows which broker it is.
    """
    if config.getoption("--broker-url", default=None):
        return
    for item in items:
        mark = item.get_closest_marker("not_yet")
        if mark is not None:
            item.add_marker(pytest.mark.xfail(reason=f"not yet: {mark.args[0]}", strict=True))


class Bench:
    """The state of one test: its broker, its connections and the names it has used."""

    _run = f"{os.getpid():x}"
    _numbers = itertools.count(1)

    def __init__(self, broker: Broker) -> None:
        self.broker = broker
        self.in_memory = broker.in_memory
        self.is_cluster = isinstance(broker, MemoryCluster)
        self.peers: list[Peer] = []
        self.names: list[str] = []

    def name(self, stem: str = "t") -> str:
        """Return a unique queue or exchange name."""
        name = f"{stem}-{self._run}-{next(self._numbers)}"
        self.names.append(name)
        return name

    def raw(self, address: str = "127.0.0.1") -> Peer:
        """Return a connected peer that has not started the handshake."""
        if isinstance(self.broker, SpreadCluster):
            peer = SpreadPeer(self.broker, address)
        else:
            peer = Peer(self.broker.transport(address))
        self.peers.append(peer)
        return peer

    def connect(
        self,
        user: str = "guest",
        password: str = "guest",
        vhost: str = "/",
        *,
        capabilities: FieldTable | None = None,
        channel_max: int = 2047,
        frame_max: int = 131072,
        heartbeat: int = 0,
    ) -> Peer:
        """Return a peer that has completed the handshake."""
        peer = self.raw()
        peer.handshake(
            user,
            password,
            vhost,
            capabilities=capabilities,
            channel_max=channel_max,
            frame_max=frame_max,
            heartbeat=heartbeat,
        )
        return peer

    def channel(self) -> Channel:
        """Return an open channel on a new connection."""
        return self.connect().open_channel()

    def advance(self, seconds: float) -> None:
        """Advance the simulated clock. In-memory brokers only."""
        self.broker.advance(seconds)

    def let_pass(self, seconds: float) -> None:
        """Advance the simulated clock, or sleep if the broker is external."""
        if self.in_memory:
            self.broker.advance(seconds)
        else:
            time.sleep(seconds)

    @property
    def node(self) -> NodeBroker:
        """The in-memory node that clients connect to, for simulating I/O events."""
        if isinstance(self.broker, MemoryCluster):
            return self.broker.front
        assert isinstance(self.broker, NodeBroker)
        return self.broker

    @property
    def administered(self) -> CoreBroker:
        """The in-memory broker on which administrative commands run."""
        if isinstance(self.broker, MemoryCluster):
            return self.broker.administered
        return self.node.node.broker

    def is_remote(self, queue: str) -> bool:
        """Return whether another node of an in-memory cluster leads the queue."""
        if not self.is_cluster:
            return False
        return self.node.broker.vhosts["/"].queues[queue].leader != self.node.name

    def trace(self, *, is_on: bool) -> None:
        """Enable or disable tracing of the virtual host `/` on all in-memory nodes."""
        if isinstance(self.broker, MemoryCluster):
            nodes = [node.node for node in self.broker.up()]
        else:
            nodes = [self.node.node]
        for node in nodes:
            node.broker.vhosts["/"].trace(is_on)

    def let_handshake_fail(self) -> None:
        """Advance past the delay with which the broker closes a failed handshake."""
        if self.in_memory:
            self.broker.advance(5.0)

    def tidy(self) -> None:
        """Drop all connections and, on an external broker, delete the test's queues and
        exchanges.
        """
        for peer in self.peers:
            peer.drop()
        if self.in_memory or not self.names:
            return
        peer = Peer(self.broker.transport())
        peer.handshake()
        channel = peer.open_channel()
        for name in self.names:
            for exchange, answer in (
                (False, commands.Queue.DeleteOk),
                (True, commands.Exchange.DeleteOk),
            ):
                peer.send_raw(wire.delete_by_name(channel.number, name, exchange=exchange))
                if not isinstance(peer.next_item(channel.number), answer):
                    channel.send(commands.Channel.CloseOk())
                    channel.open()
        peer.close()


@pytest.fixture(scope="session")
def shared_broker(request: pytest.FixtureRequest) -> Broker | None:
    """The broker of `--broker-url`, or None when the tests run in memory."""
    url = request.config.getoption("--broker-url", default=None)
    if not url:
        return None
    parts = urlsplit(url)
    broker = SocketBroker(parts.hostname or "127.0.0.1", parts.port or 5672)
    peer = Peer(broker.transport())
    peer.handshake()
    broker.is_reference = "amqbroker_version" not in peer.server_properties
    peer.close()
    return broker


def _in_memory(config: pytest.Config) -> Broker:
    if layout := config.getoption("--spread"):
        return SpreadCluster(layout)
    return MemoryCluster() if config.getoption("--cluster") else NodeBroker()


@pytest.fixture
def bench(request: pytest.FixtureRequest, shared_broker: Broker | None) -> Iterator[Bench]:
    """A test bench whose broker has the user `guest` and the virtual host `/`."""
    mark = request.node.get_closest_marker("differs_on_reference")
    if mark is not None and shared_broker is not None and shared_broker.is_reference:
        pytest.skip(f"differs on the reference: {mark.args[0]}")
    mark = request.node.get_closest_marker("not_yet")
    if mark is not None and shared_broker is not None and not shared_broker.is_reference:
        pytest.xfail(f"not yet: {mark.args[0]}")
    bench = Bench(shared_broker if shared_broker is not None else _in_memory(request.config))
    yield bench
    bench.tidy()
    if isinstance(bench.broker, NodeBroker):
        check_end(bench.broker)


@pytest.fixture
def memory_bench(bench: Bench) -> Bench:
    """A bench with a simulated clock. Skips the test on an external broker."""
    if not bench.in_memory:
        pytest.skip("needs a settable clock")
    return bench


@pytest.fixture
def broker_with_users(bench: Bench) -> Bench:
    """A bench whose broker has the users and virtual hosts of `transports.USERS`.

    An external broker must be set up with them in advance, or the test is skipped.
    """
    if not bench.in_memory:
        peer = bench.raw()
        peer.greet()
        peer.log_in("alice", "alice-pw")
        if not isinstance(peer.next_item(0), commands.Connection.Tune):
            pytest.skip("the broker lacks the users of these tests")
    return bench


@pytest.fixture
def ch(bench: Bench) -> Channel:
    """An open channel."""
    return bench.channel()
