"""An in-memory node with a simulated clock and disk, and access to its internals."""

from collections.abc import Sequence

from pamqp import base
from pamqp.common import FieldTable

from amqbroker.config import Config, Store
from amqbroker.core.broker import Broker
from amqbroker.core.vhost import VirtualHost
from amqbroker.node import Node
from amqbroker.queues.queue import Queue
from amqbroker.sessions.channel import Channel as CoreChannel
from amqbroker.sessions.client import Client
from amqbroker.sessions.registry import registry_of
from tests.support.messages import Item
from tests.support.peer import Channel, Peer
from tests.support.transports import NodeBroker, NodeTransport

PENDING_BYTES_MAX = 1_000_000


class MemoryNode(NodeBroker):
    """An in-memory node and its connected peers.

    While it is `paused`, input from peers accumulates and is later processed in a single turn.
    """

    def __init__(self) -> None:
        super().__init__()
        self.paused = False
        # Set by tests that stop mid-operation, to skip the checks in end_checks.py.
        self.is_unfinished = False

    @staticmethod
    def _config() -> Config:
        """Return the base configuration with a low threshold for disk backpressure."""
        config = NodeBroker._config()
        store = Store(journal_pending_bytes_max=PENDING_BYTES_MAX)
        return Config(vhosts=config.vhosts, users=config.users, store=store)

    def run(self) -> None:
        """Run the node's turns, unless it is paused."""
        if not self.paused:
            super().run()

    def hand_over(self) -> None:
        """Pass the peers' pending input to the node without ending the turn."""
        for connection_id, transport in list(self._connections.items()):
            if transport.unread and not self.node.must_pause(connection_id):
                data, transport.unread = transport.unread, b""
                self.node.client_received(connection_id, data, self.now)

    def settle(self) -> None:
        """Process all input without taking any output, as if every socket were full."""
        self.hand_over()
        self.node.end_turn(self.now)
        while self.node.has_work():
            self.node.end_turn(self.now)

    def take_output(self, peer: Peer) -> int:
        """Move one peer's buffered output to its socket, and return the number of bytes."""
        assert isinstance(peer.transport, NodeTransport)
        data = b"".join(self.node.take_output(peer.transport._id))
        peer.transport.output += data
        return len(data)

    def connect(
        self,
        user: str = "guest",
        vhost: str = "/",
        *,
        capabilities: FieldTable | None = None,
        heartbeat: int = 0,
    ) -> Peer:
        """Return a peer with an open connection."""
        peer = Peer(self.transport())
        password = "guest" if user == "guest" else f"{user}-pw"
        peer.handshake(user, password, vhost, capabilities=capabilities, heartbeat=heartbeat)
        return peer

    def channel(self) -> Channel:
        """Return an open channel on a new connection."""
        return self.connect().open_channel()

    def core_client(self, peer: Peer) -> Client:
        """Return the broker's object for a peer's connection."""
        assert isinstance(peer.transport, NodeTransport)
        return registry_of(core(self.node)).clients[peer.transport._id]

    def core_channel(self, channel: Channel) -> CoreChannel:
        """Return the broker's object for a peer's channel."""
        return self.core_client(channel.peer).channels[channel.number]

    def vhost(self, name: str = "/") -> VirtualHost:
        return core(self.node).vhosts[name]

    def queue(self, name: str) -> Queue:
        """Return a queue of the virtual host "/"."""
        return self.vhost().queues[name]


def core(node: Node) -> Broker:
    """Return a node's broker."""
    return node._broker


def items(channel: Channel) -> list[Item]:
    """Take all unread items that a channel has received."""
    found = [item for number, item in channel.peer.waiting() if number == channel.number]
    channel.peer._inbox[channel.number].clear()
    return found


def assert_each_waits_for_the_disk(
    node: MemoryNode, ch: Channel, changes: Sequence[tuple[base.Frame, type[base.Frame]]]
) -> None:
    """Send each method, and assert that its reply arrives only after the disk write."""
    for method, answer in changes:
        node.disk_is_slow = True
        ch.send(method)
        assert items(ch) == [], method.name
        node.disk_is_slow = False
        ch.expect(answer)
