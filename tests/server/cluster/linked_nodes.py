"""Minimal nodes that connect to each other over real sockets."""

import asyncio
import socket
from types import SimpleNamespace

from amqbroker.cluster.transport.packing import PacketError
from amqbroker.server.cluster.credentials import PeerCredentials
from amqbroker.server.cluster.peers import Peers
from amqbroker.server.resources.file_limit import FileLimit
from tests.support.polling import WAIT_S
from tests.support.ports import free_port


class Cluster:
    """A stand-in for a node's cluster logic that records connection events."""

    def __init__(self, own_id):
        self.own_id = own_id
        # The address of each peer.
        self.known = {}
        # The number of connections that were opened to each peer.
        self.connections = {}
        self.is_connected = False
        self.clogged = set()
        self.refusing = set()
        self.outbox = {}
        self.heard = bytearray()

    def addresses(self):
        return self.known

    def connection_opened(self, peer_id, now):
        self.connections[peer_id] = self.connections.get(peer_id, 0) + 1
        self.refusing.discard(peer_id)
        self.is_connected = True

    def connection_closed(self, peer_id, now):
        self.is_connected = False

    def set_socket_full(self, peer_id, is_clogged):
        (self.clogged.add if is_clogged else self.clogged.discard)(peer_id)

    def connection_refused(self, peer_id, now):
        self.refusing.add(peer_id)

    def take_outputs(self, now):
        if not self.is_connected:
            return []
        taken, self.outbox = self.outbox, {}
        return list(taken.items())

    def received(self, peer_id, data, now):
        if b"bad" in data:
            raise PacketError("no packet")
        if b"bug" in data:
            raise ZeroDivisionError
        self.heard += data


class Runner:
    """A stand-in for the node's runner, with an adjustable clock."""

    def __init__(self, name):
        self.loop = asyncio.get_running_loop()
        self.file_limit = FileLimit(self.loop.call_later)
        self.moved_s = 0.0
        self.paused_connections = {}
        self.cluster = Cluster(name)
        self.node = SimpleNamespace(cluster=self.cluster, broker=SimpleNamespace(now=0.0))

    @property
    def now(self):
        return self.loop.time() + self.moved_s

    def administer(self, action):
        action(self.node.broker)

    def end_turn_if_idle(self):
        pass

    def end_turn(self):
        pass


class Node:
    """A minimal node that flushes its peer connections every few milliseconds."""

    def __init__(self, name, secret=b"secret"):
        self.runner = Runner(name)
        self.cluster = self.runner.cluster
        self.peers = Peers(self.runner, PeerCredentials("east", (secret,)))
        self.port = free_port()
        self.address = f"127.0.0.1:{self.port}"

    async def listen(self):
        self.peers.listen(socket.create_server(("127.0.0.1", self.port)))

    async def run(self):
        """Send output at short intervals, in place of the runner's turns."""
        while True:
            self.peers.flush()
            await asyncio.sleep(0.005)


async def until(condition):
    """Wait until `condition` holds."""
    async with asyncio.timeout(WAIT_S):
        while not condition():  # noqa: ASYNC110 - no event announces an arbitrary condition
            await asyncio.sleep(0.005)


def are_connected(*nodes):
    """Return whether each node has exactly one established peer connection."""
    return all(
        len(node.peers.open_connections) == len(node.peers.connections) == 1
        and node.cluster.is_connected
        for node in nodes
    )
