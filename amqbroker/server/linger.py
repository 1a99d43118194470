"""The end of a connection: what the client still sends is read and dropped until it closes, too.

A socket that is closed with unread input is reset, and a reset takes from the client what it has
not read yet: close-ok, or the reason why the broker closes the connection.
"""

from __future__ import annotations

import asyncio
import socket
import struct
from typing import TYPE_CHECKING, Final, final

if TYPE_CHECKING:
    from amqbroker.server.connection import Connection

# A client that keeps its side open is waited for while it sends, but no longer than this.
SENDING_S_MAX: Final = 30.0
# It is waited for so long when it sends nothing.
QUIET_S: Final = 5.0
# asyncio cannot end one side of a TLS connection, so the client may wait for the broker to close.
TLS_QUIET_S: Final = 0.25
# How long the last bytes may take to leave after that.
CLOSE_TIMEOUT_S: Final = 1.0

# SO_LINGER: on, for no time at all.
RESETS: Final = struct.pack("ii", 1, 0)


@final
class Linger(asyncio.BufferedProtocol):
    """Takes over the socket of a connection that has ended."""

    def __init__(
        self,
        connection: Connection,
        transport: asyncio.Transport,
        buffer: memoryview,
        loop: asyncio.AbstractEventLoop,
    ) -> None:
        self._connection = connection
        self._transport = transport
        self._buffer = buffer
        self._loop = loop
        self._is_heard = False
        self._until = loop.time() + SENDING_S_MAX
        self._timer = self._look_later()
        transport.set_protocol(self)
        # The broker may have held this client back.
        transport.resume_reading()

    def all_is_said(self) -> None:
        """The broker has written its last byte."""
        if self._transport.can_write_eof():
            self._transport.write_eof()

    def _look_later(self) -> asyncio.TimerHandle:
        quiet_s = QUIET_S if self._transport.can_write_eof() else TLS_QUIET_S
        return self._loop.call_later(quiet_s, self._look)

    def _look(self) -> None:
        if self._is_heard and self._loop.time() < self._until:
            self._is_heard = False
            self._timer = self._look_later()
            return
        # A TLS transport of asyncio cannot be aborted once it was closed twice.
        if not self._transport.is_closing():
            self._transport.close()
        self._timer = self._loop.call_later(CLOSE_TIMEOUT_S, self._transport.abort)

    # What the event loop calls.

    def get_buffer(self, sizehint: int) -> memoryview:
        """The buffer to read the socket into."""
        return self._buffer

    def buffer_updated(self, nbytes: int) -> None:
        """The client still sends."""
        self._is_heard = True

    def pause_writing(self) -> None:
        """The socket does not keep up."""
        self._connection.pause_writing()

    def resume_writing(self) -> None:
        """The socket takes the rest of what the broker has to say."""
        self._is_heard = True
        self._connection.resume_writing()

    def connection_lost(self, exc: Exception | None) -> None:
        """The socket is closed."""
        self._timer.cancel()
        self._connection.connection_lost(exc)


def reset(transport: asyncio.Transport) -> None:
    """Close the socket so that whatever the client sends next fails. After an ordinary close, its
    first bytes would seem to arrive."""
    transport.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, RESETS)
    transport.abort()
