"""Lingering close: reads and discards a client's input until the client closes its side too.

Closing a socket with unread input resets the connection. The client would then lose the data it has
not read yet, such as close-ok or the broker's reason for closing.
"""

import asyncio
import socket
import struct
from typing import TYPE_CHECKING, Final, final, override

from amqbroker.server.sockets.tcp_info import bytes_acknowledged

if TYPE_CHECKING:
    from amqbroker.server.sockets.connection import Connection

# The maximum lingering time for a client that keeps sending or receiving.
LINGER_S_MAX: Final = 30.0
# The socket is closed once the client has been idle for this long.
IDLE_TIMEOUT_S: Final = 5.0
# A shorter idle timeout for TLS. asyncio cannot half-close a TLS connection, so the client may be
# waiting for the broker to close first.
TLS_IDLE_TIMEOUT_S: Final = 0.25
# The time allowed for flushing the last bytes before the socket is aborted.
CLOSE_TIMEOUT_S: Final = 1.0

# SO_LINGER enabled with a zero timeout, which makes close() send a reset.
LINGER_ZERO: Final = struct.pack("ii", 1, 0)


@final
class Linger(asyncio.BufferedProtocol):
    """An asyncio protocol that discards a socket's input after its AMQP connection has ended.

    Only its timer refers to the transport. asyncio's TLS layer keeps its protocol for good, so an
    attribute would form a reference cycle that holds a buffer of 256 KiB.
    """

    def __init__(
        self,
        connection: Connection,
        transport: asyncio.Transport,
        buffer: memoryview,
        loop: asyncio.AbstractEventLoop,
    ) -> None:
        self._connection = connection
        self._buffer = buffer
        self._loop = loop
        self._is_client_active = False
        self._acknowledged_bytes, self._progress_at = 0, loop.time()
        self._deadline = loop.time() + LINGER_S_MAX
        self._timer = self._schedule_check(transport)
        transport.set_protocol(self)
        # Reading may have been paused for backpressure.
        transport.resume_reading()

    def _schedule_check(self, transport: asyncio.Transport) -> asyncio.TimerHandle:
        quiet_s = IDLE_TIMEOUT_S if transport.can_write_eof() else TLS_IDLE_TIMEOUT_S
        return self._loop.call_later(quiet_s, self._close_if_idle, transport)

    def _close_if_idle(self, transport: asyncio.Transport) -> None:
        is_active = self._is_receiving(transport) or self._is_client_active
        if is_active and self._loop.time() < self._deadline:
            self._is_client_active = False
            self._timer = self._schedule_check(transport)
            return
        # asyncio cannot abort a TLS transport that has been closed twice.
        if not transport.is_closing():
            transport.close()
        self._timer = self._loop.call_later(CLOSE_TIMEOUT_S, transport.abort)

    def _is_receiving(self, transport: asyncio.Transport) -> bool:
        """Return whether output remains, and the client has accepted some of it recently."""
        if transport.is_closing() or self._connection.unreceived_bytes() == 0:
            return False
        now, acknowledged = self._loop.time(), bytes_acknowledged(transport)
        if acknowledged != self._acknowledged_bytes:
            self._acknowledged_bytes, self._progress_at = acknowledged, now
        return now < self._progress_at + IDLE_TIMEOUT_S

    # Callbacks from the event loop.

    @override
    def get_buffer(self, sizehint: int) -> memoryview:
        """Return the shared read buffer."""
        return self._buffer

    @override
    def buffer_updated(self, nbytes: int) -> None:
        """Discard the input and note that the client is still active."""
        self._is_client_active = True

    @override
    def pause_writing(self) -> None:
        self._connection.pause_writing()

    @override
    def resume_writing(self) -> None:
        """Note that the client is still reading, and write the remaining output."""
        self._is_client_active = True
        self._connection.resume_writing()

    @override
    def connection_lost(self, exc: Exception | None) -> None:
        self._timer.cancel()
        self._connection.connection_lost(exc)


def send_eof(transport: asyncio.Transport) -> None:
    """Half-close the socket if the transport supports it, or abort it if the peer has reset it."""
    if transport.can_write_eof():
        try:
            transport.write_eof()
        except OSError:
            transport.abort()


def reset(transport: asyncio.Transport) -> None:
    """Close the socket with a TCP reset, so that the client's next write fails.

    After a normal close, the client's next write would appear to succeed.
    """
    transport.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, LINGER_ZERO)
    transport.abort()
