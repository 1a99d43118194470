"""Minimal nodes that connect to each other over real sockets."""

from __future__ import annotations

import asyncio
import socket
from types import SimpleNamespace

from amqbroker.cluster.transport.packing import PacketError
from amqbroker.server.cluster.peers import PeerCredentials, Peers
from tests.support.ports import free_port


class Cluster:
    """What one node knows of the others."""

    def __init__(self, own_id):
        self.own_id = own_id
        # Where the others are.
        self.known = {}
        # How often there was a connection to each.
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
    """Turns of a node, as often as somebody asks, and a clock that can be moved."""

    def __init__(self, name):
        self.loop = asyncio.get_running_loop()
        self.moved_s = 0.0
        self.cluster = Cluster(name)
        self.node = SimpleNamespace(cluster=self.cluster, broker=SimpleNamespace(now=0.0))

    @property
    def now(self):
        return self.loop.time() + self.moved_s

    def administer(self, action):
        action(self.node.broker)

    def end_turn(self):
        pass


class Node:
    """One node, with a turn every few milliseconds."""

    def __init__(self, name, secret=b"secret"):
        self.runner = Runner(name)
        self.cluster = self.runner.cluster
        self.peers = Peers(self.runner, PeerCredentials("east", secret))
        self.port = free_port()
        self.address = f"127.0.0.1:{self.port}"

    async def listen(self):
        await self.peers.listen(socket.create_server(("127.0.0.1", self.port)))

    async def run(self):
        while True:
            self.peers.flush()
            await asyncio.sleep(0.005)


async def until(condition):
    """Return when it holds."""
    async with asyncio.timeout(10):
        while not condition():  # noqa: ASYNC110
            await asyncio.sleep(0.005)


def are_linked(*nodes):
    """Whether there is one connection between two nodes, and both know it."""
    return all(
        len(node.peers.open_connections) == len(node.peers.connections) == 1
        and node.cluster.is_connected
        for node in nodes
    )
