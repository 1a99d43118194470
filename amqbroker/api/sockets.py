"""Tracks and limits HTTP connections.

At the limit, an idle connection is closed to admit a new one. If every connection is busy with a
request, the new one is refused.
"""

import asyncio
import logging
import time
from collections.abc import Callable
from typing import Any, Final, final, override

from aiohttp import web

from amqbroker.server.sockets.linger import send_eof

CONNECTIONS_MAX: Final = 512
# The maximum number of refused connections kept open so that their clients can read the 503.
REFUSED_CONNECTIONS_MAX: Final = 512
# How long a refused connection stays open.
REFUSED_LINGER_S: Final = 1.0
BUSY_RESPONSE: Final = (
    b"HTTP/1.1 503 Service Unavailable\r\nContent-Length: 0\r\nConnection: close\r\n\r\n"
)

logger = logging.getLogger("amqbroker")


@final
class WrongPortWarner:
    """Warns about AMQP clients that connect to an HTTP port.

    Such a client sees only a closed connection, so the warning names the correct port.
    """

    def __init__(self, amqp_ports: list[int]) -> None:
        self._amqp_ports_text = " or ".join(map(str, amqp_ports)) or "none"
        self._silent_until = 0.0

    def warn(self, transport: asyncio.BaseTransport) -> None:
        """Log a warning about this client, at most once per second."""
        now = time.monotonic()
        if now < self._silent_until:
            return
        self._silent_until = now + 1.0
        client, local = transport.get_extra_info("peername"), transport.get_extra_info("sockname")
        logger.warning(
            "an AMQP client at %s connected to the HTTP port %s: the AMQP port is %s",
            client[0] if client else "an unknown address",
            local[1] if local else "?",
            self._amqp_ports_text,
        )


@final
class HttpConnection(web.RequestHandler):
    """An aiohttp connection handler that detects AMQP clients."""

    def __init__(self, server: web.Server, warner: WrongPortWarner, **settings: Any) -> None:
        super().__init__(server, **settings)
        self._warner = warner
        self._is_protocol_checked = False

    @override
    def data_received(self, data: bytes) -> None:
        """Pass input to aiohttp, unless the connection starts with an AMQP protocol header."""
        if not self._is_protocol_checked:
            self._is_protocol_checked = True
            if data.startswith(b"AMQP") and self.transport is not None:
                self._warner.warn(self.transport)
                # The client would not understand an HTTP error response.
                self.transport.close()
                return
        super().data_received(data)


@final
class HttpConnections:
    """The connections of all HTTP listeners."""

    def __init__(self, warner: WrongPortWarner) -> None:
        self._warner = warner
        self._servers: list[web.Server] = []
        # The connections with a request in progress, which are not closed at the limit.
        self.busy: set[asyncio.BaseProtocol] = set()
        self._refused_connections: set[RefusedConnection] = set()

    def protocol_factory(
        self, server: web.Server, **settings: Any
    ) -> Callable[[], asyncio.BaseProtocol]:
        """Return a listener's asyncio protocol factory. `settings` are passed to aiohttp."""
        self._servers.append(server)
        loop = asyncio.get_running_loop()

        def connection() -> asyncio.BaseProtocol:
            if self._try_make_room():
                return HttpConnection(server, self._warner, loop=loop, **settings)
            return RefusedConnection(self._refused_connections)

        return connection

    async def close(self) -> None:
        """Close all connections."""
        for server in self._servers:
            await server.shutdown(0.1)
        for refusal in list(self._refused_connections):
            refusal.abort()

    def _try_make_room(self) -> bool:
        """Make room for a new connection, and return whether that succeeded.

        At the connection limit, this closes the oldest idle connection.
        """
        transports = {
            connection: connection.transport
            for server in self._servers
            for connection in server.connections
            if connection.transport is not None and not connection.transport.is_closing()
        }
        if len(transports) < CONNECTIONS_MAX:
            return True
        for connection, transport in transports.items():
            if connection not in self.busy:
                transport.abort()
                return True
        return False


@final
class RefusedConnection(asyncio.Protocol):
    """The protocol for a connection over the limit. It sends a 503 without parsing the request.

    The connection stays open briefly, because an immediate close would reset it before the client
    could read the response.
    """

    def __init__(self, refused: set[RefusedConnection]) -> None:
        self._refused_connections = refused
        self._transport: asyncio.Transport | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._has_responded = False

    @override
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Give the client a short time to send its request."""
        assert isinstance(transport, asyncio.Transport)
        self._transport = transport
        if len(self._refused_connections) >= REFUSED_CONNECTIONS_MAX:
            transport.abort()
            return
        self._refused_connections.add(self)
        self._timer = asyncio.get_running_loop().call_later(REFUSED_LINGER_S, self.abort)

    @override
    def data_received(self, _data: bytes) -> None:
        """Respond to the first bytes with a 503, and discard all further input."""
        transport = self._transport
        if transport is None or transport.is_closing() or self._has_responded:
            return
        self._has_responded = True
        transport.write(BUSY_RESPONSE)
        send_eof(transport)

    @override
    def connection_lost(self, _error: Exception | None) -> None:
        self._refused_connections.discard(self)
        if self._timer is not None:
            self._timer.cancel()

    def abort(self) -> None:
        """Abort the connection."""
        if self._transport is not None:
            self._transport.abort()
