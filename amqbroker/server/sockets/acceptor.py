"""Accepts connections that need a PROXY protocol header or a TLS handshake before AMQP starts.

asyncio's servers start reading a socket as soon as they accept it, neither report why a TLS
handshake failed, nor allow replacing the TLS context. These sockets are therefore accepted here,
and passed to the event loop once the header has been read.
"""

from __future__ import annotations

import asyncio
import logging
import socket
import ssl
from collections.abc import Coroutine
from ipaddress import ip_address, ip_network
from typing import Final, final

from amqbroker.config import Listener
from amqbroker.node import PeerInfo
from amqbroker.server.loop.runner import Runner
from amqbroker.server.sockets.connecting import lost_if_cancelled
from amqbroker.server.sockets.connection import Connection, address_of
from amqbroker.server.sockets.protocol import ClientProtocol
from amqbroker.server.tls.handshakes import TlsHandshake
from amqbroker.server.tls.loaded import Certificates

# The delay before accepting again after an error, such as running out of file descriptors.
ACCEPT_RETRY_S: Final = 1.0

logger = logging.getLogger("amqbroker")


@final
class Acceptor:
    """The accept loops of such listeners, and their connections that have not started AMQP yet."""

    def __init__(self, runner: Runner) -> None:
        self._runner = runner
        self._tasks: set[asyncio.Task[None]] = set()

    def accept(
        self,
        listening: socket.socket,
        listener: Listener,
        certificates: Certificates[ssl.SSLContext] | None,
    ) -> None:
        """Start accepting connections on this socket, with TLS if `certificates` is given."""
        self._start_task(self._accept_loop(listening, listener, certificates))

    def close(self) -> None:
        """Stop accepting connections, and close those that have not started AMQP."""
        for task in self._tasks:
            task.cancel()

    def _start_task(self, coroutine: Coroutine[None, None, None]) -> None:
        task = self._runner.loop.create_task(coroutine)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _accept_loop(
        self,
        listening: socket.socket,
        listener: Listener,
        certificates: Certificates[ssl.SSLContext] | None,
    ) -> None:
        while True:
            try:
                accepted, address = await self._runner.loop.sock_accept(listening)
            except OSError as error:
                logger.error("cannot accept a connection on %s: %s", listener, error)
                await asyncio.sleep(ACCEPT_RETRY_S)
                continue
            peer = PeerInfo(*address_of(address), *address_of(accepted.getsockname()))
            if self._runner.file_limit.admit(accepted.fileno(), str(peer)):
                self._start_task(self._set_up(accepted, peer, listener, certificates))
            else:
                accepted.close()

    async def _set_up(
        self,
        accepted: socket.socket,
        peer: PeerInfo,
        listener: Listener,
        certificates: Certificates[ssl.SSLContext] | None,
    ) -> None:
        runner = self._runner
        timeout_s = runner.node.broker.config.limits.handshake_timeout_s
        if _is_load_balancer(peer.host, listener):
            client = await _read_proxy_header(accepted, peer, timeout_s)
            if client is None:
                return
            peer = client
        if certificates is not None:
            await TlsHandshake(runner, certificates, peer, timeout_s).run(
                accepted, listener.mechanisms
            )
            return
        protocol = ClientProtocol(Connection(runner, listener.mechanisms, None, peer))
        try:
            with lost_if_cancelled(protocol):
                await runner.loop.connect_accepted_socket(lambda: protocol, accepted)
        except OSError:
            accepted.close()  # The peer has already disconnected.


def _is_load_balancer(host: str, listener: Listener) -> bool:
    return any(ip_address(host) in ip_network(network) for network in listener.proxy_protocol)


async def _read_proxy_header(
    accepted: socket.socket, balancer: PeerInfo, timeout_s: float
) -> PeerInfo | None:
    """Return the client's addresses. Without a valid header, close the socket and return None."""
    # Imported lazily, because the module needs an optional library.
    from amqbroker.server.sockets.proxy_protocol import read_header

    client = None
    fields = {"connection": str(balancer)}
    try:
        async with asyncio.timeout(timeout_s):
            client = await read_header(accepted, balancer)
    except (TimeoutError, ValueError) as error:
        logger.warning(
            "connection %s refused: %s must send a PROXY protocol header, but %s",
            balancer,
            balancer.host,
            error if isinstance(error, ValueError) else f"none arrived within {timeout_s:g} s",
            extra=fields,
        )
    except OSError:
        # Load balancers probe the port by connecting and closing immediately.
        logger.debug(
            "connection %s closed before its PROXY protocol header", balancer, extra=fields
        )
    finally:
        if client is None:
            accepted.close()
    return client
