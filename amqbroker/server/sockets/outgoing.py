"""The sockets of links to other brokers: name resolution, TLS, and data transfer.

The protocol itself is in transfer/relay/connection.py, which also enforces all timeouts. For a link
whose author is not an administrator, the host is resolved first and each address is checked against
`links.allowed`. The socket then connects to the checked address, so DNS rebinding cannot bypass the
check.
"""

import asyncio
import logging
import os
import socket
import ssl
from pathlib import Path
from typing import TYPE_CHECKING, Final, cast, final, override

import anyio
import anyio.to_thread

from amqbroker.config.addresses import is_allowed_address
from amqbroker.server.resources.file_limit import has_spare_files
from amqbroker.server.sockets.connecting import lost_if_cancelled
from amqbroker.server.spool.backlog import Backlog
from amqbroker.server.tls.certificates import TlsError, make_link_context
from amqbroker.transfer.relay.connection import LinkConnection
from amqbroker.transfer.relay.traffic import OUTBOX_BYTES_MAX
from amqbroker.transfer.relay.uris import Uri

if TYPE_CHECKING:
    from amqbroker.server.loop.runner import Runner

PASSWORD_BYTES_MAX: Final = 65_536

logger = logging.getLogger("amqbroker")


class ConnectError(Exception):
    """A connection could not be opened. The message is the reason to report."""


@final
class SharedLookups:
    """Runs one lookup per host at a time.

    The event loop has few threads for lookups. With a slow name server, many links would time out
    while they wait for one, and their retries would keep the threads busy.

    `Resolver` (server/cluster/resolver.py) does not fit: it starts a thread for each name and never
    forgets one, whereas users can create links to any number of hosts.
    """

    def __init__(self) -> None:
        self._tasks: dict[str, asyncio.Task[list[str] | str]] = {}

    async def resolve(self, host: str) -> list[str]:
        """Return the addresses of a host. Raises ConnectError."""
        if host not in self._tasks:
            self._tasks[host] = asyncio.create_task(self._look_up(host))
        result = await asyncio.shield(self._tasks[host])
        if isinstance(result, str):
            raise ConnectError(f"cannot resolve the host: {result}")
        return result

    async def _look_up(self, host: str) -> list[str] | str:
        try:
            found = await asyncio.get_running_loop().getaddrinfo(host, 0, type=socket.SOCK_STREAM)
        except (OSError, ValueError) as error:
            return describe_error(error)
        finally:
            del self._tasks[host]
        return [str(address[0]) for *_, address in found]


@final
class OutgoingSockets:
    """The sockets of all links of a node."""

    def __init__(self, runner: Runner) -> None:
        self._runner = runner
        self._sockets: dict[LinkConnection, LinkSocket] = {}
        self._lookups = SharedLookups()

    def serve(self) -> None:
        """Open, flush and close sockets as the link engine requests, at the end of a turn."""
        for connection in self._runner.node.relay.take_connections():
            link_socket = self._sockets.get(connection)
            if link_socket is not None:
                link_socket.flush()
                if connection.is_closed:
                    self._sockets.pop(connection).close()
            elif not connection.is_closed:
                link_socket = LinkSocket(self._runner, connection, self._lookups)
                self._sockets[connection] = link_socket
                self._runner.start(LinkSocket.connect, link_socket)

    def close(self) -> None:
        """Close all sockets."""
        while self._sockets:
            self._sockets.popitem()[1].close()


@final
class LinkSocket(asyncio.BufferedProtocol):
    """The socket of one connection of a link."""

    def __init__(self, runner: Runner, connection: LinkConnection, lookups: SharedLookups) -> None:
        self._lookups = lookups
        self._runner = runner
        self._connection = connection
        self.transport: asyncio.Transport | None = None
        self._connecting = anyio.CancelScope()
        self._is_writable = True
        self._is_reading = True
        self._backlog: Backlog | None = None

    async def connect(self) -> None:
        """Open the socket, and report the result to the connection."""
        connection, uri = self._connection, self._connection.uri
        with self._connecting:
            try:
                password, context = None, None
                if uri.password_file or uri.tls:
                    password, context = await anyio.to_thread.run_sync(read_uri_files, uri)
                await self._open(await self._addresses(), context)
            except ConnectError as error:
                connection.on_lost(str(error))
            else:
                connection.on_connected(password)
            self._runner.end_turn()

    async def _addresses(self) -> list[str]:
        """Resolve the host, and return the addresses that the link may use."""
        uri, allowed = self._connection.uri, self._connection.allowed_networks
        addresses = await self._lookups.resolve(uri.host)
        if allowed is not None:
            addresses = [each for each in addresses if is_allowed_address(allowed, each, uri.port)]
        if not addresses:
            raise ConnectError("only administrators may use this host: it is not in links.allowed")
        return addresses

    async def _open(self, addresses: list[str], context: ssl.SSLContext | None) -> None:
        uri = self._connection.uri
        for address in addresses:
            if not has_spare_files():
                raise ConnectError("cannot connect: the broker is short of file descriptors")
            try:
                with lost_if_cancelled(self):
                    await self._runner.loop.create_connection(
                        lambda: self, address, uri.port, ssl=context, server_hostname=uri.tls_name
                    )
            except (OSError, ValueError) as error:
                reason = describe_error(error)
            else:
                return
        raise ConnectError(f"cannot connect: {reason}")

    def flush(self) -> None:
        """Write the connection's output if possible, and resume reading if allowed."""
        transport = self.transport
        if transport is None or transport.is_closing():
            return
        self._send_backlog(transport)
        if self._is_writable and self._backlog is None:
            self._send_output(transport)
        if not self._is_reading and not self._connection.must_pause():
            self._is_reading = True
            transport.resume_reading()

    def _send_output(self, transport: asyncio.Transport) -> None:
        connection, runner = self._connection, self._runner
        if connection.outbox.size() > 2 * OUTBOX_BYTES_MAX:
            budget = runner.node.broker.output_budgets.links
            self._backlog = Backlog(runner.spool, budget, connection.name, self._continue)
            self._backlog.add(connection.take_output())
            self._send_backlog(transport)
        elif pieces := connection.take_output():
            transport.writelines(pieces)

    def _send_backlog(self, transport: asyncio.Transport) -> None:
        backlog = self._backlog
        if backlog is None:
            return
        backlog.send(transport, lambda: self._is_writable, self._connection.uri.tls is not None)
        if backlog.is_lost:
            self._connection.fail("its output cannot be read from disk")
        elif backlog.is_empty():
            backlog.close()
            self._backlog = None

    def _continue(self) -> None:
        self.flush()
        self._runner.end_turn()

    def close(self) -> None:
        """Close the socket without waiting for a peer that does not read."""
        if self._backlog is not None:
            self._backlog.close()
        self._connecting.cancel()
        transport = self.transport
        if transport is not None and transport.get_write_buffer_size() > 0:
            transport.abort()
        elif transport is not None:
            transport.close()

    # Callbacks from the event loop.

    @override
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast("asyncio.Transport", transport)

    @override
    def get_buffer(self, sizehint: int) -> memoryview:
        return self._runner.read_buffer

    @override
    def buffer_updated(self, nbytes: int) -> None:
        runner, connection = self._runner, self._connection
        runner.node.broker.now = runner.now
        try:
            connection.on_data(runner.read_bytes[:nbytes])
        except Exception:  # A bug in one link must not stop the node.
            logger.exception("an internal error closed a link: please report this as a bug")
            connection.fail("an internal error occurred, see the broker's log")
        if self.transport is not None and self._is_reading and connection.must_pause():
            self._is_reading = False
            self.transport.pause_reading()
        runner.end_turn()

    @override
    def connection_lost(self, exc: Exception | None) -> None:
        if self.transport is not None:
            self.transport = None
            self._connection.on_lost("" if exc is None else describe_error(exc))
            self._runner.end_turn()

    @override
    def pause_writing(self) -> None:
        self._is_writable = False

    @override
    def resume_writing(self) -> None:
        self._is_writable = True
        self._continue()


def read_uri_files(uri: Uri) -> tuple[str | None, ssl.SSLContext | None]:
    """Return the password from the URI's `password_file` and its TLS context, where they apply.

    The files are read for every connection, so that they can be replaced without a restart.
    """
    password = None
    try:
        if uri.password_file:
            with Path(uri.password_file).open("rb") as file:
                password = file.read(PASSWORD_BYTES_MAX).decode().rstrip("\r\n")
        return password, None if uri.tls is None else make_link_context(uri.tls)
    except TlsError as error:
        raise ConnectError("; ".join(text for _, text in error.problems)) from None
    except UnicodeDecodeError:
        raise ConnectError(f"{uri.password_file} is not UTF-8 text") from None
    except OSError as error:
        raise ConnectError(f"cannot read {uri.password_file}: {describe_error(error)}") from None


def describe_error(error: Exception) -> str:
    """Return the reason why a connection could not be opened, or has ended."""
    if isinstance(error, ssl.SSLCertVerificationError):
        return f"its certificate is not trusted: {error.verify_message}"
    if isinstance(error, ssl.SSLError):
        return f"TLS failed: {error.reason or error}"
    if isinstance(error, socket.gaierror):
        return str(error.strerror)
    if isinstance(error, OSError) and error.errno:
        return os.strerror(error.errno)
    return str(error) or "it closed the connection"
