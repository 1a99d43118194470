"""Serves the control protocol (control.py) over mutual TLS, for `amqbroker ctl --remote`.

The CA usually also issues the certificates of nodes and applications, so a client is admitted only
if its certificate is in the directory `control.operators`. The directory is read for each request,
which makes a revocation apply to open connections too.
"""

import asyncio
import logging
import socket
import ssl
from collections import Counter
from collections.abc import Coroutine
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final, final

import anyio.to_thread

from amqbroker.commands.address import PROTOCOL_BY_ENCRYPTION
from amqbroker.commands.control import REQUEST_BYTES_MAX, Identify, Sessions, encode_error_response
from amqbroker.commands.registry import Commands
from amqbroker.config import Config, Listener
from amqbroker.core.events.audit import Actor
from amqbroker.management.errors import REFUSED, ManagementError
from amqbroker.runtime.throttles import LogThrottle
from amqbroker.server.cluster.connector import describe_failure
from amqbroker.server.loop.runner import Runner
from amqbroker.server.sockets.acceptor import ACCEPT_RETRY_S
from amqbroker.server.sockets.connection import address_of
from amqbroker.server.sockets.listeners import StartConfigError, StartError, socket_error_reason
from amqbroker.server.tls.certificates import TlsError
from amqbroker.server.tls.expiry import parse_certificates
from amqbroker.server.tls.loaded import Certificates, load_control, read_file

PROTOCOL: Final = "control/ssl"
# The number of connections that have not been admitted yet.
HANDSHAKES_MAX: Final = 32
LOG_INTERVAL_S: Final = 1.0

logger = logging.getLogger("amqbroker")


@final
class RemoteControl:
    """The control listeners of a node."""

    def __init__(self, runner: Runner, commands: Commands) -> None:
        self._runner = runner
        self._sessions = Sessions(commands, runner)
        self._sockets: list[socket.socket] = []
        self._tasks: set[asyncio.Task[None]] = set()
        # The client's host for each connection that has not been admitted, oldest first.
        self._handshakes: dict[asyncio.Task[None], str] = {}
        self._log_throttle = LogThrottle(LOG_INTERVAL_S)
        self.certificates: Certificates[ssl.SSLContext] | None = None

    async def open(self, config: Config) -> list[dict[str, object]]:
        """Start listening, and return each host, port and protocol. Raises StartError."""
        if config.control.listeners:
            try:
                self.certificates = load_control(config)
            except TlsError as error:
                raise StartConfigError(str(error)) from None
        for listener in config.control.listeners:
            try:
                await self._listen(listener)
            except OSError as error:
                text = f"cannot listen on {listener} (control.listeners)"
                raise StartError(f"{text}: {socket_error_reason(error)}") from None
        addresses = [address_of(each.getsockname()) for each in self._sockets]
        return [{"host": host, "port": port, "protocol": PROTOCOL} for host, port in addresses]

    async def close(self) -> None:
        """Cancel the running commands, and close all sockets."""
        await self._sessions.close()
        for task in self._tasks:
            task.cancel()
        if self._tasks:
            await asyncio.wait(self._tasks)
        for each in self._sockets:
            each.close()

    async def _listen(self, listener: Listener) -> None:
        found = await self._runner.loop.getaddrinfo(
            listener.host, listener.port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE
        )
        for family, _, _, _, address in dict.fromkeys(found):
            listening = socket.create_server(address, family=family)
            listening.setblocking(False)
            # Accepted sockets inherit this, so a vanished client does not keep its slot.
            listening.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
            self._sockets.append(listening)
            self._start(self._accept(listening))

    def _start(self, coroutine: Coroutine[None, None, None]) -> asyncio.Task[None]:
        task = self._runner.loop.create_task(coroutine)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    async def _accept(self, listening: socket.socket) -> None:
        while True:
            try:
                accepted, address = await self._runner.loop.sock_accept(listening)
            except OSError:
                await asyncio.sleep(ACCEPT_RETRY_S)
                continue
            peer = Listener(*address_of(address))
            if self._runner.file_limit.admit(accepted.fileno(), str(peer)):
                self._make_room()
                self._handshakes[self._start(self._serve(accepted, str(peer)))] = peer.host
            else:
                accepted.close()
            await asyncio.sleep(0)

    def _make_room(self) -> None:
        """At the limit, end the oldest handshake of the busiest host, so it locks nobody out."""
        if len(self._handshakes) >= HANDSHAKES_MAX:
            ((busiest, _),) = Counter(self._handshakes.values()).most_common(1)
            oldest = next(task for task, host in self._handshakes.items() if host == busiest)
            del self._handshakes[oldest]
            oldest.cancel()

    async def _serve(self, accepted: socket.socket, peer: str) -> None:
        task, reader = asyncio.current_task(), asyncio.StreamReader(REQUEST_BYTES_MAX)
        assert task is not None
        try:
            async with asyncio.timeout(self._runner.node.broker.config.limits.handshake_timeout_s):
                writer, identify = await self._admit(accepted, reader, peer)
        except (OSError, ManagementError) as error:
            # Health checks connect and close at once.
            is_probe = isinstance(error, ConnectionError)
            if not is_probe and self._log_throttle.admit(self._runner.now):
                cause = describe_failure(error) if isinstance(error, OSError) else error.text
                logger.warning("control connection %s refused: %s", peer, cause)
            return
        finally:
            self._handshakes.pop(task, None)
        await self._sessions.serve(reader, writer, identify)

    async def _admit(
        self, accepted: socket.socket, reader: asyncio.StreamReader, peer: str
    ) -> tuple[asyncio.StreamWriter, Identify]:
        """Perform the handshake and check the client. Raises OSError or ManagementError."""
        assert self.certificates is not None
        is_encrypted = self._runner.node.broker.journal.format.keyring is not None
        self.certificates.context.set_alpn_protocols([PROTOCOL_BY_ENCRYPTION[is_encrypted]])
        loop, protocol = self._runner.loop, asyncio.StreamReaderProtocol(reader)
        transport, _ = await loop.connect_accepted_socket(
            lambda: protocol, accepted, ssl=self.certificates.context
        )
        try:
            transport.pause_reading()
            certificate = transport.get_extra_info("ssl_object").getpeercert(binary_form=True)
            identify = partial(self._identify, certificate, peer)
            try:
                await identify()
            except ManagementError as error:
                transport.write(encode_error_response(None, error))
                # Closing before the request has arrived would reset the connection.
                transport.resume_reading()
                await reader.read(1)
                raise
            transport.resume_reading()
        except BaseException:
            transport.abort()
            raise
        return asyncio.StreamWriter(transport, protocol, reader, loop), identify

    async def _identify(self, certificate: bytes, peer: str) -> Actor:
        directory = self._runner.node.broker.config.control.operators
        name = await anyio.to_thread.run_sync(_operator_name, directory, certificate)
        if not name:
            raise ManagementError(REFUSED, "the certificate is not among control.operators")
        return Actor("ctl", name, peer)


def _operator_name(directory: str, certificate: bytes) -> str:
    """Return the name of the operator whose file has this certificate, or ""."""
    with suppress(OSError):
        for file in sorted(Path(directory).glob("*.pem")) if directory else ():
            if any(each.der == certificate for each in parse_certificates(read_file(str(file)))):
                return file.stem
    return ""
