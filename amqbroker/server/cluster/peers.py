"""The sockets between the nodes of a cluster.

Every node connects to every other that it knows of and has no connection to. If two connect to each
other at once, the connection of the one with the smaller id stays. A connection that breaks is
tried again at once: whether the port refuses says whether the process is dead.

What a turn has for another node leaves in one packet when it ends. A socket that does not keep up
gets no more until it does: what is for it waits in the node, and nobody else waits.
"""

from __future__ import annotations

import asyncio
import logging
import socket
import ssl
from typing import TYPE_CHECKING, Final, cast

from amqbroker.cluster.links.packing import PacketError
from amqbroker.cluster.membership.election import SILENT_S
from amqbroker.server.cluster.handshake import PeerHandshake, PeerHandshakeError

if TYPE_CHECKING:
    from amqbroker.server.runner import Runner

logger = logging.getLogger("amqbroker.cluster")

GREETING_S: Final = 3.0
CONNECT_S: Final = 1.0
RETRY_S: Final = 0.25
# How often it is looked who is missing.
LOOK_S: Final = 0.05
# What may wait in a socket before it counts as full.
SOCKET_BYTES: Final = 1 << 20
# Of refusals that were logged.
REFUSED_MAX: Final = 1_000


class PeerAccess:
    """The name, the secret and the TLS contexts for connections between the nodes of a cluster."""

    def __init__(
        self,
        cluster: str,
        secret: bytes,
        server_tls: ssl.SSLContext | None = None,
        client_tls: ssl.SSLContext | None = None,
    ) -> None:
        self.cluster = cluster
        self.secret = secret
        self.server_tls = server_tls
        self.client_tls = client_tls


class PeerConnection(asyncio.Protocol):
    """One socket to or from another node."""

    def __init__(self, peers: Peers, *, connects: bool) -> None:
        access = peers.access
        self._peers = peers
        self.transport: asyncio.Transport | None = None
        self._greeting: PeerHandshake | None = PeerHandshake(
            access.cluster, peers.cluster.own_id, access.secret, connects=connects
        )
        self._timer: asyncio.TimerHandle | None = None
        self.connects = connects
        self.peer_id = ""
        self.address = ""
        self.heard_at = peers.runner.now

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """The greeting begins."""
        self.transport = cast("asyncio.Transport", transport)
        self.transport.set_write_buffer_limits(SOCKET_BYTES)
        self._peers.open.add(self)
        name = transport.get_extra_info("peername")
        self.address = f"{name[0]}:{name[1]}" if isinstance(name, tuple) else ""
        self._timer = self._peers.runner.loop.call_later(GREETING_S, self._too_late)
        self._greet(b"")

    def data_received(self, data: bytes) -> None:
        """The greeting, or packets."""
        self.heard_at = self._peers.runner.now
        if self._greeting is not None:
            self._greet(data)
        elif self.peer_id:
            self._peers.received(self, data)

    def connection_lost(self, exc: Exception | None) -> None:
        """The socket is closed."""
        self.transport = None
        if self._timer is not None:
            self._timer.cancel()
        self._peers.lost(self)

    def pause_writing(self) -> None:
        """The socket does not keep up."""
        self._peers.clog(self, is_clogged=True)

    def resume_writing(self) -> None:
        """Send again: the socket has taken enough."""
        self._peers.clog(self, is_clogged=False)

    def write(self, data: bytes) -> None:
        """One packet."""
        if self.transport is not None:
            self.transport.write(data)

    def drop(self) -> None:
        """End it at once."""
        if self.transport is not None:
            self.transport.abort()

    def _greet(self, data: bytes) -> None:
        greeting = self._greeting
        assert greeting is not None
        try:
            is_done = greeting.receive(data) if data else False
        except PeerHandshakeError as error:
            self._refuse(str(error))
            return
        self.write(greeting.take_output())
        if is_done:
            self._greeting = None
            assert self._timer is not None
            self._timer.cancel()
            self._peers.greeted(self, greeting.peer_id)
            if greeting.rest and self.peer_id:
                self._peers.received(self, greeting.rest)

    def _too_late(self) -> None:
        self._refuse(f"no greeting within {GREETING_S:.0f} s")

    def _refuse(self, why: str) -> None:
        self._peers.refuse(self, why)
        self.drop()


class Peers:
    """All connections between this node and others."""

    def __init__(self, runner: Runner, access: PeerAccess) -> None:
        assert runner.node.cluster is not None
        self.runner = runner
        self.cluster = runner.node.cluster
        self.access = access
        # Those to nodes that are known, and all there are.
        self.connections: dict[str, PeerConnection] = {}
        self.open: set[PeerConnection] = set()
        self._server: asyncio.Server | None = None
        self._connecting: dict[str, asyncio.Task[None]] = {}
        self._refused: dict[str, str] = {}
        self._look_at = 0.0
        self._is_closed = False

    async def listen(self, bound: socket.socket) -> None:
        """Let other nodes in."""
        self._server = await self.runner.loop.create_server(
            lambda: PeerConnection(self, connects=False), sock=bound, ssl=self.access.server_tls
        )

    def close(self) -> None:
        """End all connections."""
        self._is_closed = True
        if self._server is not None:
            self._server.close()
        for task in self._connecting.values():
            task.cancel()
        for connection in list(self.open):
            connection.drop()

    def flush(self) -> None:
        """The turn is over: give every node its packet."""
        now = self.runner.now
        for peer_id, packet in self.cluster.take_outputs(now):
            self.connections[peer_id].write(packet)
        if now >= self._look_at and not self._is_closed:
            self._look_at = now + LOOK_S
            self._look(now)

    def _look(self, now: float) -> None:
        """Connect to nodes that are missing."""
        for connection in list(self.connections.values()):
            if now - connection.heard_at > SILENT_S:
                # Another connection may get through.
                connection.drop()
        for peer_id, address in self.cluster.addresses().items():
            if peer_id not in self.connections and peer_id not in self._connecting:
                task = self.runner.loop.create_task(self._try(peer_id, address))
                self._connecting[peer_id] = task

    async def _try(self, peer_id: str, address: str) -> None:
        """Try to connect once, and leave some time before the next try."""
        try:
            async with asyncio.timeout(CONNECT_S):
                await self.connect(peer_id, address)
        except ConnectionRefusedError:
            self.runner.administer(lambda _: self.cluster.refused(peer_id, self.runner.now))
        except (OSError, ValueError):
            # It is silent, or nobody knows its name: time tells.
            pass
        await asyncio.sleep(RETRY_S)
        del self._connecting[peer_id]

    async def connect(self, peer_id: str, address: str) -> None:
        """Connect to a node. Raises OSError."""
        host, _, port = address.rpartition(":")
        await self.runner.loop.create_connection(
            lambda: PeerConnection(self, connects=True),
            host.strip("[]"),
            int(port),
            ssl=self.access.client_tls,
        )

    # What connections call.

    def greeted(self, connection: PeerConnection, peer_id: str) -> None:
        """The other side is a node of this cluster."""
        before = self.connections.get(peer_id)
        if before is not None:
            stays = (self.cluster.own_id < peer_id) == before.connects
            if stays and before.connects != connection.connects:
                connection.drop()
                return
            before.peer_id = ""
            before.drop()
            self.runner.administer(lambda _: self.cluster.unlinked(peer_id, self.runner.now))
        connection.peer_id = peer_id
        self.connections[peer_id] = connection
        self._refused.pop(_host_of(connection), None)
        self.runner.administer(lambda _: self.cluster.linked(peer_id, self.runner.now))

    def received(self, connection: PeerConnection, data: bytes) -> None:
        """Pieces of the other node's turns."""
        now = self.runner.now
        self.runner.node.broker.now = now
        try:
            self.cluster.received(connection.peer_id, data, now)
        except PacketError as error:
            self.refuse(connection, f"what it sent cannot be read: {error}")
            connection.drop()
        except Exception:
            logger.exception(
                "a bug in the broker ended a connection between nodes: please report this line"
            )
            connection.drop()
        if connection.peer_id not in self.cluster.links:
            # It was silent for too long: a new one is made at once.
            connection.drop()
        self.runner.end_turn()

    def clog(self, connection: PeerConnection, *, is_clogged: bool) -> None:
        """The socket is full, or takes more again."""
        if connection.peer_id:
            self.cluster.clog(connection.peer_id, is_clogged)
            self.runner.end_turn()

    def lost(self, connection: PeerConnection) -> None:
        """The connection is gone."""
        self.open.discard(connection)
        peer_id = connection.peer_id
        if peer_id:
            del self.connections[peer_id]
            # Its port says at once whether the node is dead.
            self._look_at = 0.0
            self.runner.administer(lambda _: self.cluster.unlinked(peer_id, self.runner.now))

    def refuse(self, connection: PeerConnection, why: str) -> None:
        """Log that a connection is refused, one line for each address and reason."""
        host = _host_of(connection)
        if self._refused.get(host) != why:
            if len(self._refused) > REFUSED_MAX:
                self._refused.clear()
            self._refused[host] = why
            logger.warning(
                "refused a connection between nodes with %s: %s", connection.address, why
            )


def _host_of(connection: PeerConnection) -> str:
    return connection.address.rpartition(":")[0]
