"""The sockets of a benchmark."""

import asyncio
import time
from collections.abc import Callable
from typing import Final, cast, final, override

from amqbroker.bench.traffic import Meter
from amqbroker.server.sockets.outgoing import ConnectError, describe_error, read_uri_files
from amqbroker.transfer.relay.connection import LinkConnection
from amqbroker.transfer.relay.scripts import Script
from amqbroker.transfer.relay.traffic import Traffic
from amqbroker.transfer.relay.uris import Uri

TICK_S: Final = 0.5


class BenchError(Exception):
    """The broker has refused or ended something. The message is the reason to report."""


@final
class Connection(asyncio.Protocol):
    """A connection to the broker. It calls `on_input` whenever more may be sent."""

    def __init__(
        self, uri: Uri, role: str, traffic: Traffic, meter: Meter, on_input: Callable[[], None]
    ) -> None:
        self._changed = asyncio.Event()
        name, is_source = f"amqbroker bench: {role}", role == "consumer"
        self.link = LinkConnection(
            uri, name, traffic, is_source, meter.body_bytes, [], self._changed.set
        )
        self.is_writable = True
        self._meter = meter
        self._on_input = on_input
        self._transport: asyncio.Transport | None = None

    async def open(self) -> None:
        """Connect and log in."""
        uri, loop = self.link.uri, asyncio.get_running_loop()
        try:
            password, context = read_uri_files(uri)
            async with asyncio.timeout(uri.connect_timeout_s):
                await loop.create_connection(
                    lambda: self, uri.host, uri.port, ssl=context, server_hostname=uri.tls_name
                )
        except TimeoutError:
            raise BenchError(f"no connection within {uri.connect_timeout_s:g} s") from None
        except (OSError, ValueError, ConnectError) as error:
            raise BenchError(f"cannot connect: {describe_error(error)}") from None
        self.link.on_connected(password)
        self._tick()
        await self._settle()

    async def run(self, script: Script[None]) -> None:
        """Run a script to its end."""
        self.check()
        self.link.run(script)
        await self._settle()

    def check(self) -> None:
        """Raise BenchError if the connection has failed."""
        if self.link.error:
            raise BenchError(self.link.error)

    async def close(self) -> None:
        """Close the connection. A broker that blocks a publisher does not read its request."""
        if self._transport is None or self.link.blocked_reason:
            self.link.abort()
        self.link.close()
        self.flush()
        try:
            while not self.link.is_closed:
                self._changed.clear()
                await self._changed.wait()
        finally:
            if self._transport is not None:
                self._transport.abort()

    def flush(self) -> None:
        if self._transport is not None and self.link.outbox.size():
            self._transport.write(b"".join(self.link.take_output()))

    async def _settle(self) -> None:
        self.flush()
        while not (self.link.is_idle or self.link.is_closed):
            self._changed.clear()
            await self._changed.wait()
        self.check()

    def _tick(self) -> None:
        if not self.link.is_closed:
            asyncio.get_running_loop().call_later(TICK_S, self._tick)
            self.link.tick(TICK_S)
            self.flush()

    # Callbacks from the event loop.

    @override
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)

    @override
    def data_received(self, data: bytes) -> None:
        self._meter.now = time.monotonic_ns()
        self.link.on_data(data)
        self.flush()
        self._on_input()

    @override
    def connection_lost(self, exc: Exception | None) -> None:
        self._transport = None
        self.link.on_lost("" if exc is None else describe_error(exc))

    @override
    def pause_writing(self) -> None:
        self.is_writable = False

    @override
    def resume_writing(self) -> None:
        self.is_writable = True
        self._on_input()
