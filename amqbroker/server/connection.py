"""One client's socket.

An asyncio protocol, not a pair of anyio tasks: bytes reach the node in the callback that read them,
and what the node answers is written at the end of the turn. A message that comes alone takes half
as many passes of the event loop as with tasks, and a connection a quarter of the memory.

Reading: all sockets of a node are read into one buffer, which stays in the processor's cache. A
read is handed to the node in slices, one a turn, so that a publisher that never waits takes no more
than its share. While a slice waits, or the node asks for a pause, the socket is not read, and the
peer feels it.

Writing: the node's output is taken only when the socket has accepted the output before; until then
it is the node that holds it, and its consumers wait.

A peer that sends no more may still read: clients end their side right behind connection.close and
wait for close-ok. TLS in asyncio cannot close one side alone: what there is to say is said at once.
A peer that still sends when all is said is read by linger.py.

When a connection ends, the node gets every byte that has arrived: the slices that wait, and after a
reset also those that the socket still holds.
"""

from __future__ import annotations

import asyncio
import os
import sys
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Final, cast

from mypy_extensions import mypyc_attr

from amqbroker.auth.certificates import TlsPeer
from amqbroker.node import PeerInfo
from amqbroker.server.linger import Linger, reset
from amqbroker.wire.outbox import Piece

if TYPE_CHECKING:
    from amqbroker.server.runner import Runner

# What one connection may put into a turn. Messages larger than that are cheaper in few large
# slices.
SLICE_BYTES: Final = 65_536
# What is read at once: as much as libuv would, so that a fast publisher costs few reads.
READ_BYTES: Final = 4 * SLICE_BYTES
# The longest that a publisher is held back for the sake of consumers that it outruns, after each
# whole slice. One that sends less at a time is not.
YIELD_S: Final = 0.001
# More reads than it takes to empty the receive buffer of a socket.
LAST_READS_MAX: Final = 128


@mypyc_attr(allow_interpreted_subclasses=True)
class Connection:
    """One accepted socket."""

    __slots__ = (
        "_closing",
        "_may_write",
        "_mechanisms",
        "_runner",
        "_slices",
        "_tls",
        "_transport",
        "_write_pieces",
        "id",
        "yield_until",
    )

    def __init__(
        self,
        runner: Runner,
        mechanisms: tuple[str, ...] = (),
        tls: Callable[[asyncio.BaseTransport], TlsPeer] | None = None,
    ) -> None:
        """`mechanisms` are the listener's own, if it has any; `tls` knows what TLS says of the
        peer."""
        self._runner = runner
        self._mechanisms = mechanisms
        self._tls = tls
        self._transport: asyncio.Transport | None = None
        self._write_pieces: Callable[[list[Piece]], None]
        self._closing: Linger | None = None
        self.id = 0
        self._may_write = True
        # What was read and not handed on yet, the last slice first.
        self._slices: list[bytes] = []
        # The connection lets consumers get ahead until then.
        self.yield_until = 0.0

    # What the event loop calls.

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """A socket was accepted. Nagle's algorithm is off: asyncio and uvloop see to that."""
        host, port = address_of(transport.get_extra_info("peername"))
        descriptor = transport.get_extra_info("socket").fileno()
        is_welcome = self._runner.file_limit.leaves_files(descriptor, f"{host}:{port}")
        if not is_welcome or self._runner.turns_away:
            cast("asyncio.Transport", transport).abort()
            return
        self._transport = cast("asyncio.Transport", transport)
        self._write_pieces = writelines_of(self._transport)
        local_host, local_port = address_of(transport.get_extra_info("sockname"))
        tls = None if self._tls is None else self._tls(transport)
        peer = PeerInfo(host, port, local_host, local_port, self._mechanisms, tls)
        self.id = self._runner.connected(self, peer)

    def get_buffer(self, sizehint: int) -> memoryview:
        """The buffer to read the socket into."""
        return self._runner.read_buffer

    def buffer_updated(self, nbytes: int) -> None:
        """The socket was read."""
        data = self._runner.read_buffer[:nbytes]
        step = SLICE_BYTES
        if nbytes > step and self._runner.node.awaits_large_frame(self.id):
            step = nbytes
        starts = range(0, nbytes, step)
        self._slices = [bytes(data[at : at + step]) for at in reversed(starts)]
        # After a large read libuv would read on, up to 32 times, before anybody else has a turn.
        if self._hand_on() or nbytes > SLICE_BYTES:
            self._runner.waiting[self.id] = self
            if self._transport is not None:
                self._transport.pause_reading()

    def eof_received(self) -> bool:
        """The peer sends no more; True keeps the socket open for what it is still owed."""
        self._hand_on_all()
        if self._runner.ended(self.id) or self._tls is not None:
            self.flush()
            is_owed = not self._may_write or not self._runner.node.must_close(self.id)
            return self._tls is None and is_owed
        self.abort()
        return False

    def connection_lost(self, exc: Exception | None) -> None:
        """The socket is closed."""
        transport = self._transport
        self._transport = None
        if self.id == 0:
            return
        self._hand_on_all()
        is_broken = exc is not None or self._runner.node.must_reset(self.id)
        if is_broken and transport is not None and self._tls is None and self._closing is None:
            self._read_rest(transport)
        # A client that leaves while bytes are on the way to it resets the connection.
        is_closed = exc is None or isinstance(exc, (ConnectionResetError, BrokenPipeError))
        self._runner.lost(self.id, "" if is_closed else str(exc))

    def _hand_on_all(self) -> None:
        while self._slices:
            self._runner.received(self.id, self._slices.pop())

    def _read_rest(self, transport: asyncio.Transport) -> None:
        """Hand on the bytes that a broken socket has received. The event loop gives up a socket at
        the first write that fails, and closes it after `connection_lost`."""
        socket = transport.get_extra_info("socket")
        descriptor = -1 if socket is None else socket.fileno()
        buffer = self._runner.read_buffer
        for _ in range(LAST_READS_MAX):
            try:
                count = os.readv(descriptor, [buffer])
            except OSError:
                return
            if count == 0:
                return
            self._runner.received(self.id, bytes(buffer[:count]))

    def pause_writing(self) -> None:
        """The socket does not keep up."""
        self._may_write = False

    def resume_writing(self) -> None:
        """The socket has taken most of what was written."""
        self._may_write = True
        self.flush()

    # What the runner calls.

    def read_on(self) -> None:
        """A turn later: hand on what is left of the last read; with nothing left, read again."""
        # With nothing left, others got ahead after the last slice already: one consumer that never
        # reads would else stop this connection for good.
        if self._hand_on() if self._slices else self._runner.node.must_pause(self.id):
            self._runner.waiting[self.id] = self
        elif self._transport is not None:
            self._transport.resume_reading()

    def _hand_on(self) -> bool:
        """Give the next slice to the node; whether others have their turn before the next one."""
        data = self._slices.pop()
        self._runner.received(self.id, data)
        must_wait = self._runner.must_wait(self, len(data) >= SLICE_BYTES)
        return must_wait or bool(self._slices)

    def flush(self) -> None:
        """Write the node's output, if the socket takes it now; close if that was the last."""
        transport = self._transport
        if transport is None:
            return
        if self._may_write:
            pieces = self._runner.take_output(self.id)
            if len(pieces) == 1:
                transport.write(pieces[0])
            elif pieces:
                self._write_pieces(pieces)
        if self._runner.node.must_close(self.id):
            # asyncio reports the end twice if a transport is closed while it calls resume_writing.
            self._runner.loop.call_soon(self._close)

    def _close(self) -> None:
        transport = self._transport
        if transport is None or transport.is_closing():
            return
        if self._runner.node.must_reset(self.id):
            reset(transport)
            return
        if self._closing is None:
            self._slices.clear()
            self._runner.waiting.pop(self.id, None)
            self._closing = Linger(self, transport, self._runner.read_buffer, self._runner.loop)
        if self._may_write:
            self._may_write = False
            self._closing.all_is_said()

    def transport(self) -> asyncio.Transport | None:
        """The socket, until it is closed or about to be."""
        transport = self._transport
        return None if transport is None or transport.is_closing() else transport

    def abort(self) -> None:
        """Close the socket at once, whatever it has not sent."""
        if self._transport is not None:
            self._transport.abort()


def writelines_of(transport: asyncio.Transport) -> Callable[[list[Piece]], None]:
    """The transport's `writelines`, or one that works where asyncio's own is faulty.

    In Python 3.12, 3.13.0 to 3.13.9 and 3.14.0 it fails on a connection that was just lost
    (python/cpython#136234), and the older ones never call `pause_writing` (CVE-2024-12254).
    """
    version = sys.version_info[:3]
    is_faulty = (3, 12, 0) <= version < (3, 13, 10) or version == (3, 14, 0)
    if is_faulty and type(transport).__module__ == "asyncio.selector_events":
        return partial(asyncio.WriteTransport.writelines, transport)
    return transport.writelines


def address_of(name: object) -> tuple[str, int]:
    """Host and port of one end; a socket without them (a Unix socket) has an empty host."""
    if isinstance(name, tuple) and len(name) >= 2:
        return str(name[0]), int(name[1])
    return "", 0
