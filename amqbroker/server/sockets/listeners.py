"""The listening sockets for AMQP clients, with and without TLS."""

import asyncio
import errno
import os
import socket
import ssl
from typing import Final

from amqbroker.config import Config, Listener
from amqbroker.config.addresses import listeners_overlap
from amqbroker.extras import MissingExtraError, require_extra
from amqbroker.server.loop.runner import Runner
from amqbroker.server.sockets.acceptor import Acceptor
from amqbroker.server.sockets.connection import Connection, address_of
from amqbroker.server.sockets.ipv6 import supported
from amqbroker.server.sockets.protocol import ClientProtocol
from amqbroker.server.tls.certificates import TlsError, make_context
from amqbroker.server.tls.loaded import Certificates

# The listen backlog: large enough for a thousand clients that reconnect at once.
BACKLOG: Final = 4096

type Address = tuple[str, int]


class StartError(Exception):
    """The broker cannot start. The message gives the reason and a remedy."""


class StartConfigError(StartError):
    """The broker cannot start with this configuration, so retrying will not help."""


class Listeners:
    """All listening sockets of one broker."""

    def __init__(self, runner: Runner) -> None:
        self._runner = runner
        # Pairs of (configured listener, resolved address), for detecting overlapping listeners.
        self._resolved_addresses: list[tuple[Listener, Listener]] = []
        self._servers: list[tuple[asyncio.Server, socket.socket]] = []
        # The sockets that use TLS or the PROXY protocol, which `_acceptor` serves.
        self._acceptor_sockets: list[
            tuple[socket.socket, Listener, Certificates[ssl.SSLContext] | None]
        ] = []
        self._acceptor = Acceptor(runner)
        self.certificates: Certificates[ssl.SSLContext] | None = None
        # The bound addresses, without and with TLS. They are kept while the listeners are
        # suspended, so that `resume` can bind them again.
        self._plain_listeners: list[Listener] = []
        self._tls_listeners: list[Listener] = []
        self.are_suspended = False
        # The listeners for HTTP, metrics and remote `ctl`, as rows for status reports.
        self.http_listeners: list[dict[str, object]] = []
        self.control_listeners: list[dict[str, object]] = []

    @property
    def addresses(self) -> list[Address]:
        """The addresses of the listeners without TLS."""
        return [(each.host, each.port) for each in self._plain_listeners]

    @property
    def tls_addresses(self) -> list[Address]:
        """The addresses of the TLS listeners."""
        return [(each.host, each.port) for each in self._tls_listeners]

    async def open(self, config: Config) -> None:
        """Bind every address, but do not accept connections yet.

        Raises StartError if an address is unavailable or the certificates are invalid.
        """
        check_proxy_extra(config)
        for listener in supported(config.listeners):
            self._plain_listeners += await self._open_listener(listener, None)
        if not config.tls_listeners:
            return
        try:
            self.certificates = Certificates("tls", config.tls, make_context)
        except TlsError as error:
            raise StartError(str(error)) from error
        self.certificates.report_validity()
        for each in supported(config.tls_listeners):
            mechanisms = each.mechanisms or config.tls.mechanisms
            listener = Listener(each.host, each.port, mechanisms, each.proxy_protocol)
            self._tls_listeners += await self._open_listener(listener, self.certificates)

    async def _open_listener(
        self, listener: Listener, certificates: Certificates[ssl.SSLContext] | None
    ) -> list[Listener]:
        """Bind a listener's sockets, and return a copy of the listener for each bound address."""
        opened = []
        for bound in await self._bind(listener):
            host, port = address_of(bound.getsockname())
            opened.append(Listener(host, port, listener.mechanisms, listener.proxy_protocol))
            if certificates is None and not listener.proxy_protocol:
                await self._add_server(bound, opened[-1])
            else:
                self._acceptor_sockets.append((bound, opened[-1], certificates))
        return opened

    async def _bind(self, listener: Listener) -> list[socket.socket]:
        """Bind one socket for each address that the listener resolves to. Raises StartError."""
        sockets: list[socket.socket] = []
        try:
            found = await asyncio.get_running_loop().getaddrinfo(
                listener.host, listener.port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE
            )
            self._check_overlap(listener, [Listener(*address_of(each[4])) for each in found])
            for family, kind, protocol, _, address in dict.fromkeys(found):
                bound = socket.socket(family, kind, protocol)
                sockets.append(bound)
                bound.setblocking(False)
                bound.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                if family == socket.AF_INET6:
                    bound.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
                bound.bind(address)
        except OSError as error:
            for bound in sockets:
                bound.close()
            raise StartError(
                f"cannot listen on {listener}: {describe_socket_error(error)}"
            ) from error
        return sockets

    def _check_overlap(self, listener: Listener, addresses: list[Listener]) -> None:
        """Raise StartConfigError if two listeners overlap, which bind() alone would not detect."""
        for other, taken in self._resolved_addresses:
            if any(listeners_overlap(address, taken) for address in addresses):
                raise StartConfigError(
                    f"the listeners {other} and {listener} overlap: remove one of them"
                )
        self._resolved_addresses += [(listener, address) for address in addresses]

    async def _add_server(self, bound: socket.socket, listener: Listener) -> None:
        def create_protocol() -> ClientProtocol:
            self._acceptor.accept_queued(bound, listener)
            return ClientProtocol(Connection(self._runner, listener.mechanisms))

        server = await asyncio.get_running_loop().create_server(
            create_protocol,
            sock=bound,
            # asyncio accepts up to `backlog` connections in a row, even after file descriptors run
            # out. The real backlog is set by `_listen`.
            backlog=1,
            start_serving=False,
        )
        self._servers.append((server, bound))

    async def accept(self) -> None:
        """Start accepting connections. Raises StartError if another process took an address."""
        for server, bound in self._servers:
            _listen(bound)
            # start_serving() resets the backlog to 1, so call listen() again afterwards.
            await server.start_serving()
            _listen(bound)
        for bound, listener, certificates in self._acceptor_sockets:
            _listen(bound)
            self._acceptor.accept(bound, listener, certificates)

    def describe(self) -> list[dict[str, object]]:
        """Return the host, port and protocol of every listener, using RabbitMQ's protocol names."""
        return (
            [
                {"host": host, "port": port, "protocol": protocol}
                for protocol, addresses in (
                    ("amqp", self.addresses),
                    ("amqp/ssl", self.tls_addresses),
                )
                for host, port in addresses
            ]
            + self.http_listeners
            + self.control_listeners
        )

    def close(self) -> None:
        """Stop accepting connections. Existing connections stay open."""
        for server, _ in self._servers:
            server.close()
        self._acceptor.close()
        for bound, _, _ in self._acceptor_sockets:
            bound.close()

    def suspend(self) -> None:
        """Refuse new connections until `resume` is called. Existing connections stay open."""
        self.close()
        self._servers.clear()
        self._acceptor_sockets.clear()
        self._resolved_addresses.clear()
        self.are_suspended = True

    async def resume(self) -> None:
        """Listen again on the addresses that were bound before `suspend`.

        Raises StartError, and stays suspended, if another process has taken one of the addresses.
        """
        try:
            for listener in self._plain_listeners:
                await self._open_listener(listener, None)
            for listener in self._tls_listeners:
                await self._open_listener(listener, self.certificates)
            await self.accept()
        except StartError:
            self.suspend()
            raise
        self.are_suspended = False


def _listen(bound: socket.socket) -> None:
    try:
        bound.listen(BACKLOG)
    except OSError as error:
        listener = Listener(*address_of(bound.getsockname()))
        raise StartError(f"cannot listen on {listener}: {describe_socket_error(error)}") from error


def socket_error_reason(error: OSError) -> str:
    """Return the operating system's message for a socket error."""
    if isinstance(error, socket.gaierror):
        return str(error.strerror)
    return os.strerror(error.errno) if error.errno else str(error)


def describe_socket_error(error: OSError) -> str:
    """Describe the socket error of an AMQP listener, with a hint on how to fix it."""
    reason = socket_error_reason(error)
    if isinstance(error, socket.gaierror):
        return f"{reason}: the host name cannot be resolved"
    if error.errno == errno.EADDRINUSE:
        return f"{reason}: is another broker running? Choose another port with --bind HOST:PORT"
    if error.errno == errno.EACCES:
        return f"{reason}: ports below 1024 require root. Choose another port with --bind HOST:PORT"
    if error.errno == errno.EADDRNOTAVAIL:
        return f"{reason}: this machine has no such address. Choose a local address with --bind"
    return reason


def check_proxy_extra(config: Config) -> None:
    """Raise StartConfigError if a listener uses the PROXY protocol, but the extra is missing."""
    if any(each.proxy_protocol for each in (*config.listeners, *config.tls_listeners)):
        try:
            require_extra("proxy", "proxy_protocol")
        except MissingExtraError as error:
            raise StartConfigError(str(error)) from None
