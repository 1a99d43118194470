"""Limits the number of client sockets that one iteration of the event loop reads.

The event loop serves every ready socket before it does anything else. When 19,000 clients publish
or die at once, that takes hundreds of milliseconds. It therefore watches at most `ACTIVE_MAX`
plain client sockets itself, and fewer with TLS. The others are *parked* in a second epoll set,
which the loop watches as one descriptor. Each iteration reads `CALLS_PER_ROUND` of them.

A socket becomes active when it is accepted, and again after `READS_UNTIL_ACTIVE` reads. Each time,
the socket that has been active the longest is parked. Busy clients are therefore active most of the
time, although nothing measures the traffic of an active socket.

Parking affects only reading. A socket whose peer has hung up returns to the event loop, which reads
the remaining input and reports the EOF or the error as usual.

A TLS connection has two transports. Parking pauses the lower one, and passes the encrypted input to
the TLS layer itself. Backpressure pauses the upper one. The socket is then not read, but is still
watched for a hangup, as it would be by the event loop.

Sockets are parked only on Linux.
"""

import asyncio
import os
import select
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Final, cast, final

from amqbroker.server.sockets.pacing import CALLS_PER_ROUND, TLS_COST

if TYPE_CHECKING:
    from amqbroker.server.loop.runner import Runner
    from amqbroker.server.sockets.connection import Connection

# TLS sockets have a separate limit, which is lower by the factor TLS_COST.
ACTIVE_MAX: Final = 1024
# Exchanging two sockets takes four system calls, whose cost this many reads share.
READS_UNTIL_ACTIVE: Final = 64
# The size of one read of a parked TLS socket. It is too small to make the TLS layer pause and
# resume the lower transport. A socket that fills it becomes active.
TLS_READ_BYTES: Final = 16_384
# The number of events that are collected at a time.
EVENTS_PER_POLL: Final = 2048

# The flags of epoll(7), which the select module defines only on Linux.
EPOLLIN: Final = 0x1
EPOLLOUT: Final = 0x4
EPOLLRDHUP: Final = 0x2000
EPOLLET: Final = 1 << 31


@final
class ParkedSocket:
    """The state of a connection whose socket the event loop does not watch."""

    __slots__ = ("connection", "has_hung_up", "is_queued", "is_suspended", "read_count")

    def __init__(self, connection: Connection) -> None:
        self.connection = connection
        self.read_count = 0
        # Whether the socket has input, and waits for its round.
        self.is_queued = False
        self.has_hung_up = False
        # Whether deliveries to the client are suspended until its input has been read.
        self.is_suspended = False


@final
class Parking:
    """The active and the parked client sockets of one node."""

    def __init__(self, runner: Runner) -> None:
        self._runner = runner
        self.active_max = ACTIVE_MAX
        # The active connections by id, in the order in which they became active.
        self._active_plain: dict[int, Connection] = {}
        self._active_tls: dict[int, Connection] = {}
        # The sockets in the epoll set, by descriptor. A paused socket without TLS is not in it.
        self._watched: dict[int, ParkedSocket] = {}
        self._epoll: Epoll | None = None
        self._unread: deque[ParkedSocket] = deque()
        self._hung_up: deque[ParkedSocket] = deque()
        self._is_round_scheduled = False
        # The maximum number of polls that the current `suspend_unread` pass still needs.
        self._polls_left = 0

    def add(self, connection: Connection) -> None:
        """Make a connection active, and park the oldest active one if there are too many."""
        active, count_max = self._active_plain, self.active_max
        if connection.tls_socket is not None:
            active, count_max = self._active_tls, max(1, count_max // TLS_COST)
        active[connection.id] = connection
        if len(active) > count_max and hasattr(select, "epoll"):
            self._park(active.pop(next(iter(active))))

    def remove(self, connection: Connection) -> None:
        """Forget a connection for good.

        If it was parked, the caller must resume its transport to get any more input.
        """
        self._active_plain.pop(connection.id, None)
        self._active_tls.pop(connection.id, None)
        self._unwatch(connection)
        if connection.parked is not None and connection.tls_socket is not None:
            _resume_transport(connection)
        connection.parked = None

    def pause(self, parked: ParkedSocket) -> None:
        """Stop reading a parked socket until `resume` is called."""
        # A pause can last as long as an alarm, so the client no longer counts as about to end.
        self._resume_deliveries(parked)
        if parked.has_hung_up:
            self.remove(parked.connection)
        elif parked.connection.tls_socket is None:
            self._unwatch(parked.connection)

    def resume(self, parked: ParkedSocket) -> None:
        """Watch a parked socket. If the kernel refuses, return the socket to the event loop."""
        descriptor = parked.connection.descriptor
        # Registering a socket again has its waiting input reported again.
        self._unwatch(parked.connection)
        try:
            if self._epoll is None:
                self._epoll = Epoll(self._runner.loop, self._poll)
            self._epoll.register(descriptor)
        except OSError:
            self._unpark(parked.connection)
        else:
            self._watched[descriptor] = parked

    def suspend_unread(self) -> bool:
        """Suspend deliveries to the clients that have unread input, because a channel has closed.

        They may be closing too. Each message that they got from that channel would lose an attempt.
        Return False if more events remain. The caller must then deliver nothing, and call again.
        """
        if self._polls_left == 0:
            self._polls_left = len(self._watched) // EVENTS_PER_POLL + 1
        self._polls_left -= 1
        if self._collect_events() < EVENTS_PER_POLL:
            self._polls_left = 0
        if self._unread or self._hung_up:
            self._schedule_round()
        if self._polls_left > 0:
            return False
        for parked in self._unread:
            if not parked.is_suspended and self._is_watched(parked):
                self._suspend_deliveries(parked)
        return True

    def close(self) -> None:
        """Close the epoll set, because all connections are being aborted."""
        self._active_plain.clear()
        self._active_tls.clear()
        self._watched.clear()
        if self._epoll is not None:
            self._epoll.close()
            self._epoll = None

    def _park(self, connection: Connection) -> None:
        transport, socket = connection.transport(), connection.socket_transport()
        if transport is None or socket is None:
            return
        if socket is not transport and not socket.is_reading():
            # The TLS layer has paused the socket, and will resume it.
            return
        parked = connection.parked = ParkedSocket(connection)
        if socket.is_reading():
            socket.pause_reading()
            self.resume(parked)
            is_idle = not socket.is_reading() and socket.get_write_buffer_size() == 0
            if is_idle and self._epoll is not None:
                self._epoll.evict_from_loop(connection.descriptor)

    def _unpark(self, connection: Connection) -> None:
        self.remove(connection)
        _resume_transport(connection)

    def _is_watched(self, parked: ParkedSocket) -> bool:
        return self._watched.get(parked.connection.descriptor) is parked

    def _unwatch(self, connection: Connection) -> None:
        parked = connection.parked
        if self._epoll is not None and parked is not None and self._is_watched(parked):
            del self._watched[connection.descriptor]
            self._epoll.unregister(connection.descriptor)

    def _poll(self) -> None:
        self._collect_events()
        if len(self._hung_up) > CALLS_PER_ROUND // TLS_COST:
            # Running a round now would return two rounds of sockets before the next poll.
            self._schedule_round()
        elif not self._is_round_scheduled:
            self._run_round()

    def _collect_events(self) -> int:
        """Queue the sockets that have new events, and return the number of events."""
        ready = [] if self._epoll is None else self._epoll.poll(EVENTS_PER_POLL)
        for descriptor, events in ready:
            parked = self._watched.get(descriptor)
            if parked is None or parked.has_hung_up:
                continue
            if events != EPOLLIN:
                parked.has_hung_up = True
                self._suspend_deliveries(parked)
                self._hung_up.append(parked)
            elif not parked.is_queued:
                parked.is_queued = True
                self._unread.append(parked)
        return len(ready)

    def _run_round(self) -> None:
        self._is_round_scheduled = False
        if max(len(self._unread), len(self._hung_up)) > CALLS_PER_ROUND:
            self._schedule_round()
            # Otherwise the first read could be a turn of its own.
            self._runner.end_turn()
        calls = 0
        while self._hung_up and calls < CALLS_PER_ROUND:
            parked = self._hung_up.popleft()
            calls += 1 if parked.connection.tls_socket is None else TLS_COST
            if self._is_watched(parked):
                self._hand_back(parked)
        if self._hung_up:
            self._schedule_round()
        for _ in range(min(len(self._unread), CALLS_PER_ROUND)):
            parked = self._unread.popleft()
            parked.is_queued = False
            if self._is_watched(parked) and not parked.has_hung_up:
                self._read(parked)

    def _hand_back(self, parked: ParkedSocket) -> None:
        """Let the event loop read the rest of a socket whose peer has hung up."""
        if _is_paused(parked.connection):
            self.pause(parked)
        else:
            self._unwatch(parked.connection)
            _resume_transport(parked.connection)

    def _schedule_round(self) -> None:
        if not self._is_round_scheduled:
            self._is_round_scheduled = True
            self._runner.loop.call_soon(self._run_round)

    def _read(self, parked: ParkedSocket) -> None:
        """Read a socket once.

        The set is edge-triggered, but no input is left behind. A read that fills the buffer pauses
        the connection, and `resume` then has the socket's state reported again. With TLS, such a
        read returns the socket to the event loop.
        """
        connection = parked.connection
        if connection.transport() is None:
            return
        self._resume_deliveries(parked)
        if _is_paused(connection):
            return
        has_more = False
        if connection.tls_socket is not None:
            has_more = _read_encrypted(connection.descriptor, connection.tls_socket)
        elif size := _read_into(connection.descriptor, self._runner.read_buffer):
            connection.buffer_updated(size)
        parked.read_count += 1
        if connection.parked is parked and (has_more or parked.read_count >= READS_UNTIL_ACTIVE):
            if self._is_watched(parked):
                _resume_transport(connection)
            self.remove(connection)
            self.add(connection)

    def _suspend_deliveries(self, parked: ParkedSocket) -> None:
        parked.is_suspended = True
        self._runner.disconnects.suspend_deliveries(parked.connection.id, True)

    def _resume_deliveries(self, parked: ParkedSocket) -> None:
        if parked.is_suspended:
            parked.is_suspended = False
            self._runner.disconnects.resume_deliveries(parked.connection.id)


def _is_paused(connection: Connection) -> bool:
    """Return whether the connection of a watched socket is paused, which only TLS permits."""
    transport = None if connection.tls_socket is None else connection.transport()
    return transport is not None and not transport.is_reading()


def _read_into(descriptor: int, buffer: memoryview) -> int:
    try:
        return os.readv(descriptor, [buffer])
    except OSError:
        # Any error but EAGAIN is also reported as a hangup.
        return 0


def _read_encrypted(descriptor: int, socket: asyncio.Transport) -> bool:
    """Pass one read to the TLS layer, and return whether the socket may have more input."""
    if socket.is_closing():
        return False
    tls = cast("asyncio.BufferedProtocol", socket.get_protocol())
    size = _read_into(descriptor, memoryview(tls.get_buffer(TLS_READ_BYTES))[:TLS_READ_BYTES])
    if size > 0:
        tls.buffer_updated(size)
    return size == TLS_READ_BYTES


def _resume_transport(connection: Connection) -> None:
    transport = connection.socket_transport()
    if transport is not None:
        transport.resume_reading()


@final
class Epoll:
    """An edge-triggered epoll set. The event loop calls `on_ready` while the set has events."""

    def __init__(self, loop: asyncio.AbstractEventLoop, on_ready: Callable[[], None]) -> None:
        self._loop = loop
        epoll = getattr(select, "epoll")  # noqa: B009 - the type stubs define it only on Linux
        self._epoll = epoll()
        # The event loop's own epoll set, if the loop is uvloop.
        backend = getattr(loop, "_get_backend_id", None)
        self._loop_epoll = None if backend is None else epoll.fromfd(os.dup(backend()))
        loop.add_reader(self._epoll.fileno(), on_ready)

    def register(self, descriptor: int) -> None:
        self._epoll.register(descriptor, EPOLLIN | EPOLLRDHUP | EPOLLET)

    def unregister(self, descriptor: int) -> None:
        # uvloop may have closed the socket already (connecting.py).
        with suppress(OSError):
            self._epoll.unregister(descriptor)

    def evict_from_loop(self, descriptor: int) -> None:
        """Make uvloop remove a paused socket that has no pending output from its own epoll set.

        uvloop unregisters a paused socket lazily, at its next event. If thousands of parked sockets
        got input at once, their events would delay the active sockets. Registering an idle socket
        for EPOLLOUT triggers that event immediately.
        """
        if self._loop_epoll is not None:
            # The loop may not have registered the socket yet.
            with suppress(OSError):
                self._loop_epoll.modify(descriptor, EPOLLOUT)

    def poll(self, count_max: int) -> list[tuple[int, int]]:
        """Return the descriptors that have new events, each with its flags."""
        events: list[tuple[int, int]] = self._epoll.poll(0, count_max)
        return events

    def close(self) -> None:
        self._loop.remove_reader(self._epoll.fileno())
        self._epoll.close()
        if self._loop_epoll is not None:
            self._loop_epoll.close()
