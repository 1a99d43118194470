"""Input that a connection has sent and the broker cannot carry out yet.

A connection that is over its publish limit is still read, because some clients drop a connection
whose socket accepts nothing for a second (py-amqp sets TCP_USER_TIMEOUT). Its bytes wait here, up
to `limits.publish_buffer_bytes_max`, and are carried out in order. The buffers of all connections
together take at most an eighth of the memory watermark. Beyond either limit the socket is not read.

The input outlives the socket. A client that closes or resets its connection loses its consumers and
exclusive queues at once, and so the deliveries that its remaining input does not settle. It stays
in the list of connections until that input is carried out. Only an alarm is an exception: a
connection that it has blocked loses its input with its socket.

Consumer timeouts go by `HeldCommands.input_time`, the arrival time of the next command. So an ack
that waits here is judged by when it arrived.
"""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, Final, final

from mypy_extensions import i64

from amqbroker import log
from amqbroker.core.names import REPLY_QUEUE
from amqbroker.core.work import Work
from amqbroker.message import Message
from amqbroker.queues.entry import QueueEntry
from amqbroker.sessions.settling import finish
from amqbroker.sessions.teardown import ExclusiveQueues
from amqbroker.sessions.transaction_buffer import FAIL
from amqbroker.timers import Timer, TimerTarget
from amqbroker.wire import methods as m
from amqbroker.wire.commands import Ack, Method

if TYPE_CHECKING:
    from amqbroker.auth.users import User
    from amqbroker.core.broker import Broker
    from amqbroker.sessions.channel import Channel
    from amqbroker.sessions.client import Client

# All buffers together take at most this part of the memory watermark.
WATERMARK_DIVISOR: Final = 8
# The memory of a chunk, or of a command other than a publish, besides its bytes.
OVERHEAD_BYTES: Final = 200
# Commands are handed on in lists of this length: a publish that must wait copies the rest.
CHUNK_COMMANDS: Final = 256
LOOK_S: Final = 0.05
# After a socket was not read, its input counts as delayed until it has been read for this long.
CATCH_UP_S: Final = 1.0
# A flush gives up on a command that takes more turns than this: it waits for other work.
ATTEMPTS_MAX: Final = 1024


@final
class Chunk:
    """Bytes, or commands that are already parsed, and the time of their arrival."""

    __slots__ = ("arrived_at", "commands", "data", "size")

    def __init__(self, data: bytes, commands: list[object], arrived_at: float) -> None:
        self.data = data
        self.commands = commands
        self.arrived_at = arrived_at
        size: i64 = OVERHEAD_BYTES + len(data)
        for command in commands:
            size += command.cost if isinstance(command, Message) else OVERHEAD_BYTES
        self.size: i64 = size


@final
class ReadAhead(TimerTarget):
    """The buffer of one connection. It exists only while the connection is behind its input."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self._chunks: deque[Chunk] = deque()
        self.size: i64 = 0
        # Since when the socket may hold unread bytes (0 if it does not), and when it was last seen
        # paused.
        self._unread_since = 0.0
        self._paused_at = 0.0
        # Set once the peer sends no more.
        self.departure: Departure | None = None
        self._timer: Timer = client.broker.timers.set(client.broker.now + LOOK_S, self, 0)
        client.held.input_time = client.broker.now
        self._tell_delay(1)

    def add(self, data: bytes) -> None:
        """Keep bytes behind all others."""
        client = self._client
        self._append(Chunk(data, [], self._unread_since or client.broker.now))
        if self.is_full():
            self._note_pause()
        self.go_on()

    def _append(self, chunk: Chunk) -> None:
        self._chunks.append(chunk)
        self._count(chunk.size)

    def _count(self, size: i64) -> None:
        self.size += size
        self._client.broker.read_ahead_bytes += size

    def _note_pause(self) -> None:
        self._paused_at = self._client.broker.now
        self._unread_since = self._unread_since or self._paused_at

    def is_full(self) -> bool:
        """Whether the socket must not be read."""
        client = self._client
        if not self._has_commands():
            return client.must_hold_input()
        size_max = client.broker.config.limits.publish_buffer_bytes_max
        return self.size >= size_max or are_all_full(client.broker)

    def _has_commands(self) -> bool:
        return bool(self._chunks) or bool(self._client.held.commands)

    def go_on(self) -> None:
        """Carry out as much as the limits and this turn allow."""
        client = self._client
        broker = client.broker
        work_max = broker.turn.share()
        while self._chunks and not client.held.commands and self._may_go_on():
            if broker.turn.work >= work_max:
                broker.works.append(Rest(client))
                return
            broker.turn.work += 1
            self._run_next()
        if self.departure is not None and not self._has_commands() and client.deferred_bytes == 0:
            self.departure.end()

    def _may_go_on(self) -> bool:
        client = self._client
        if self.departure is not None and not self.departure.has_socket:
            # Nobody reads the answers.
            client.take_output()
        if client.is_closing():
            return True
        others = client.broker.others
        return not client.must_hold_input() and (others is None or not others.is_cut_off())

    def _run_next(self) -> None:
        client = self._client
        chunk = self._chunks.popleft()
        self._count(-chunk.size)
        client.held.input_time = chunk.arrived_at
        client.run(client.parse(chunk.data) if chunk.data else chunk.commands)

    def flush(self) -> None:
        """Carry out all commands that wait only for the publish limit, however long it takes."""
        client = self._client
        broker = client.broker
        client.is_over_limit = False
        attempts = 0
        while self._has_commands() and client.may_go_on() and attempts < ATTEMPTS_MAX:
            before = (self.size, len(client.held.commands))
            broker.turn.work = 0
            if client.held.commands:
                client.held.run()
            else:
                self._run_next()
            attempts = attempts + 1 if before == (self.size, len(client.held.commands)) else 0

    def on_timer(self, kind: int, now: float) -> None:
        """Go on after a wait for the disk or for other nodes, and end when all is caught up."""
        client = self._client
        self._timer = client.broker.timers.set(now + LOOK_S, self, kind)
        if self.departure is not None:
            self.departure.release()
        elif self._has_commands() and client.must_pause():
            self._note_pause()
        elif now - self._paused_at >= CATCH_UP_S:
            self._unread_since = 0.0
        if any(channel.unacked.count > 0 for channel in client.channels.values()):
            self._tell_delay(max(1, int((now - client.held.input_time) * 1000)))
        if self.departure is not None or self._has_commands():
            self.go_on()
        elif not self._unread_since and not client.is_over_limit:
            self.close()

    def close(self) -> None:
        """Drop the buffer with all that is left in it."""
        client = self._client
        client.broker.timers.cancel(self._timer)
        self._chunks.clear()
        self._count(-self.size)
        self.departure = None
        client.read_ahead = None
        client.held.input_time = 0.0
        self._tell_delay(0)

    def _tell_delay(self, delay_ms: int) -> None:
        """Tell other nodes, which watch the timeouts of the queues that they lead."""
        for session in self._client.remote_sessions.values():
            session.others.delay_session(session.node, self._client.id, delay_ms)

    def log_discard(self) -> None:
        """Log that the broker ends the connection while input waits."""
        client = self._client
        if self._chunks or has_publish(client.held.commands):
            size = self.size + Chunk(b"", client.held.commands, 0.0).size
            client.broker.log(
                log.WARNING,
                f"connection {client.name}: about {size} bytes of publishes and other commands "
                "were still waiting, and are discarded",
                connection=client.name,
                user=client.user.name,
            )

    def depart(self) -> Departure:
        """Prepare the input for a peer that sends no more."""
        client = self._client
        departure = Departure(client)
        self.departure = departure
        chunks = [Chunk(b"", client.held.commands, client.held.input_time), *self._chunks]
        client.held.commands = []
        self._chunks.clear()
        self._count(-self.size)
        for chunk in chunks:
            commands = departure.sift(client.parse(chunk.data) if chunk.data else chunk.commands)
            for start in range(0, len(commands), CHUNK_COMMANDS):
                self._append(Chunk(b"", commands[start : start + CHUNK_COMMANDS], chunk.arrived_at))
        departure.begin()
        client.broker.works.append(Rest(client))
        return departure


@final
class Rest(Work):
    """Goes on with a buffer in the next turn."""

    def __init__(self, client: Client) -> None:
        self._client = client

    def go_on(self) -> None:
        """Carry out some more."""
        if self._client.read_ahead is not None:
            self._client.read_ahead.go_on()


@final
class Departure:
    """A client that sends no more, and whose input is not all carried out. While it `has_socket` it
    has closed only its own side, and may still read answers."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self.has_socket = True
        owned = client.broker.exclusive.get(client.id, {})
        self._exclusive = {queue.name: True for queue in owned.values()}
        # The deliveries that the input settles: by channel and tag, and up to a tag by channel.
        self._settled: dict[tuple[int, int], bool] = {}
        self._settled_until: dict[int, int] = {}
        # By channel, the delivery tag that was next when its deliveries were last released.
        self._released: dict[int, int] = {}

    def sift(self, commands: list[object]) -> list[object]:
        """Return the commands that are still to be carried out, and note what they settle."""
        for command in commands:
            if isinstance(command, Ack):
                self._note(int(command.channel), int(command.delivery_tag), command.multiple)
            elif isinstance(command, Method):
                frame = command.frame
                if isinstance(frame, (m.BasicNack, m.BasicReject)):
                    multiple = isinstance(frame, m.BasicNack) and bool(frame.multiple)
                    self._note(int(command.channel), frame.delivery_tag or 0, multiple)
        return [each for each in commands if not isinstance(each, Method) or self._is_wanted(each)]

    def _note(self, number: int, tag: int, multiple: bool) -> None:
        channel = self._client.channels.get(number)
        if not multiple:
            self._settled[(number, tag)] = True
        elif channel is not None:
            until = tag or int(channel.next_delivery_tag)
            self._settled_until[number] = max(until, self._settled_until.get(number, 0))

    def _is_wanted(self, method: Method) -> bool:
        """Whether a method has an effect that outlasts the client. It must not take messages."""
        frame = method.frame
        if isinstance(frame, m.BasicConsume):
            # Requests are refused without it.
            return frame.queue == REPLY_QUEUE
        if isinstance(frame, m.QueueDeclare) and frame.exclusive:
            return frame.queue not in self._exclusive
        if isinstance(frame, (m.QueueDeclare, m.QueueBind, m.QueueUnbind, m.QueuePurge)):
            return (frame.queue or self._last_queue(method)) not in self._exclusive
        return not isinstance(frame, m.BasicGet)

    def _last_queue(self, method: Method) -> str:
        channel = self._client.channels.get(int(method.channel))
        return "" if channel is None else channel.last_queue

    def begin(self) -> None:
        """Free all that the client would keep from others, or from its own next connection."""
        client = self._client
        client.stop_timers()
        for channel in client.channels.values():
            for command in self.sift(channel.take_deferred()):
                channel.defer(command)
        self.release()
        assert client.vhost is not None, client.name
        ExclusiveQueues(client.broker, client.vhost, client.id).go_on()

    def release(self) -> None:
        """End the consumers, and return the deliveries that the input does not settle."""
        client = self._client
        for channel in list(client.channels.values()):
            if not channel.closing:
                self._end_consumers(channel)
                self._return_deliveries(channel)

    def _end_consumers(self, channel: Channel) -> None:
        client = self._client
        consumers = list(channel.consumers.values())
        channel.consumers = {}
        channel.detached = {}
        for consumer in consumers:
            consumer.leave()
        for consumer in consumers:
            client.broker.consumer_left(channel.vhost, consumer.queue)
        for session in list(client.remote_sessions.values()):
            remote = session.channels.get(int(channel.number))
            if remote is not None:
                for tag in remote.consumers:
                    session.tell(int(channel.number), m.BasicCancel(tag, True))
                remote.consumers = {}

    def _return_deliveries(self, channel: Channel) -> None:
        number = int(channel.number)
        if self._released.get(number, 0) == channel.next_delivery_tag:
            return
        self._released[number] = channel.next_delivery_tag
        until = self._settled_until.get(number, 0)
        entries: list[QueueEntry] = []
        for entry in channel.unacked.entries():
            tag = int(entry.delivery_tag)
            if tag > until and (number, tag) not in self._settled:
                channel.unacked.take(tag)
                entries.append(entry)
        if entries:
            finish(channel, entries, FAIL)

    def end(self) -> None:
        """End the client, as all its input is carried out."""
        client = self._client
        if self.has_socket:
            if not client.is_done():
                client.finish()
            return
        del client.broker.clients[client.id]
        client.lost()


def read_ahead_of(client: Client) -> ReadAhead:
    """Return the buffer of a client, which is created if it has none."""
    if client.read_ahead is None:
        client.read_ahead = ReadAhead(client)
    return client.read_ahead


def are_all_full(broker: Broker) -> bool:
    """Whether the buffers of this node have all the memory that they may take together."""
    watermark = broker.alarms.memory_watermark
    return watermark >= 0 and broker.read_ahead_bytes > watermark // WATERMARK_DIVISOR


def has_publish(commands: list[object]) -> bool:
    """Whether one of these commands is a publish."""
    return any(isinstance(command, Message) for command in commands)


def has_deferred(client: Client) -> bool:
    """Whether publishes, or their commit, wait on a channel for an answer."""
    for channel in client.channels.values():
        is_open = channel.transaction is not None and bool(channel.transaction.publishes)
        if has_publish(channel.deferred) or (is_open and channel.deferred):
            return True
    return False


def depart(client: Client, *, has_socket: bool) -> bool:
    """Note that the peer sends no more. Return whether the client stays, to finish its input."""
    buffer = client.read_ahead
    if client.vhost is None or client.is_closing():
        return False
    if buffer is None or buffer.departure is None:
        has_input = bool(client.held.commands) or (buffer is not None and buffer.size > 0)
        if not has_input and not has_deferred(client):
            return False
        if buffer is None and client.reading_blocked:
            # During an alarm there is no room to keep what each new connection leaves behind.
            read_ahead_of(client).log_discard()
            return False
        departure = read_ahead_of(client).depart()
    else:
        departure = buffer.departure
    departure.has_socket = has_socket
    return True


def is_in_arrears(broker: Broker, user: User) -> bool:
    """Whether this user must not connect: the buffers are full, and some hold publishes of its
    closed connections. Otherwise each new connection could leave more."""
    return are_all_full(broker) and any(
        client.user is user and client.has_departed() for client in broker.over_limit
    )


def flush_all(broker: Broker) -> None:
    """Carry out all buffered input whatever the publish limits, as the node is about to close its
    connections."""
    limits_publishes = broker.limits_publishes
    broker.limits_publishes = False
    for client in broker.own_clients():
        if client.read_ahead is not None:
            client.read_ahead.flush()
    broker.limits_publishes = limits_publishes
