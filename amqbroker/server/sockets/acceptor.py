"""Accepts connections that need a PROXY protocol header or a TLS handshake before AMQP starts.

asyncio's servers start reading a socket as soon as they accept it, neither report why a TLS
handshake failed, nor allow replacing the TLS context. These sockets are therefore accepted here,
and passed to the event loop once the header has been read.

asyncio's servers also accept only one connection per iteration. If a plain listener's queue grows
long, it is therefore emptied here too. arrivals.py chooses the order of the handshakes.
"""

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
from amqbroker.server.resources.file_limit import CLIENT, is_unreserved
from amqbroker.server.sockets.arrivals import STARTS_PER_ROUND, Arrival, Arrivals
from amqbroker.server.sockets.connecting import lost_if_cancelled
from amqbroker.server.sockets.connection import Connection, address_of
from amqbroker.server.sockets.pacing import CALLS_PER_ROUND
from amqbroker.server.sockets.protocol import ClientProtocol
from amqbroker.server.sockets.tcp_info import listen_queue_length
from amqbroker.server.tls.handshakes import TlsHandshake
from amqbroker.server.tls.loaded import Certificates

# The delay before accepting again after an error, such as running out of file descriptors.
ACCEPT_RETRY_S: Final = 1.0
# The event loop serves a shorter queue of plain connections itself, which takes less CPU time.
SHORT_QUEUE_MAX: Final = 32
# Beyond this many accepted sockets, further ones wait in the listen queue.
WAITING_MAX: Final = 16_384

logger = logging.getLogger("amqbroker")


@final
class Acceptor:
    """The accept loops of such listeners, and their connections that have not started AMQP yet."""

    def __init__(self, runner: Runner) -> None:
        self._runner = runner
        self._tasks: set[asyncio.Task[None]] = set()
        self._arrivals = Arrivals(asyncio.get_running_loop().call_soon)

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
        self._arrivals.close()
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
            self._add(accepted, address, listener, certificates)
            self.accept_queued(listening, listener, certificates, 1)
            if len(self._arrivals.waiting) > SHORT_QUEUE_MAX:
                # Unlike uvloop, asyncio accepts a waiting connection without yielding.
                await asyncio.sleep(0)

    def accept_queued(
        self,
        listening: socket.socket,
        listener: Listener,
        certificates: Certificates[ssl.SSLContext] | None = None,
        count_min: int = SHORT_QUEUE_MAX,
    ) -> None:
        """Accept a round of connections, if at least `count_min` are in the listen queue."""
        try:
            count = listen_queue_length(listening)
            for _ in range(min(count, CALLS_PER_ROUND) if count >= count_min else 0):
                accepted, address = listening.accept()
                accepted.setblocking(False)
                # Waiting in the kernel takes no descriptor, and is better than a refusal.
                is_ample = is_unreserved(accepted.fileno() * 4 // 3, CLIENT)
                self._add(accepted, address, listener, certificates)
                waiting_max = WAITING_MAX if is_ample else 2 * STARTS_PER_ROUND
                if len(self._arrivals.waiting) >= waiting_max or accepted.fileno() < 0:
                    return
        except OSError:
            pass  # The listener's next accept reports a lasting error.

    def _add(
        self,
        accepted: socket.socket,
        address: object,
        listener: Listener,
        certificates: Certificates[ssl.SSLContext] | None,
    ) -> None:
        peer = PeerInfo(*address_of(address), *address_of(accepted.getsockname()))

        def start() -> None:
            self._start_task(self._set_up(accepted, peer, listener, certificates))

        if self._runner.file_limit.admit(accepted.fileno(), str(peer)):
            self._arrivals.add(Arrival(accepted, certificates is not None, start))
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
