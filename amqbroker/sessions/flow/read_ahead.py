"""Buffers input that a connection has sent but the broker cannot execute yet.

A connection that is over its publish limit is still read, because some clients drop a connection
whose socket accepts nothing for a second (py-amqp sets TCP_USER_TIMEOUT). Its input is buffered
here, up to `limits.publish_buffer_bytes_max`, and executed in order. All buffers together may use
an eighth of the memory watermark. Reading stops when either limit is reached. A connection that
waits for a permission check (sessions/access/authorization.py) is buffered in the same way, and so
is one whose publish is *held* for a silent node (cluster/clients/parked.py). That can last half a
minute, so its settlements overtake the commands of other channels. They overtake none of their own
channel, because a crash would then lose both a job and the result that its worker has published.
Beyond the limits its input still *trickles* in, just enough to reopen the TCP window, until all
buffers use a quarter of the watermark. A disconnect would lose the client's send buffer, so the
spool (server/spool/) moves such input to disk before that.

Buffered input outlives the socket. When a client disconnects, its consumers and exclusive queues
are removed immediately, and deliveries that the buffered input does not settle are requeued. The
connection stays listed until its input has been executed. The exception is a connection blocked by
an alarm, whose input is discarded with the socket.

A closed connection can leave tens of megabytes of input, here and in its socket. That input is
parsed within the work budget of each turn. Deliveries are requeued only when all of it has been
parsed, because its last command may be an ack.

Consumer timeouts use `PendingCommands.next_command_arrived_at`, the arrival time of the next
command, so a buffered ack counts from when it arrived.
"""

from collections import deque
from collections.abc import Callable
from typing import TYPE_CHECKING, Final, final, override

from mypy_extensions import i64

from amqbroker.core.names import REPLY_QUEUE
from amqbroker.message import Message
from amqbroker.queues.entry import QueueEntry
from amqbroker.runtime import log
from amqbroker.runtime.scheduler import (
    METHOD_WORK,
    Budget,
    Job,
)
from amqbroker.runtime.timers import Timer, TimerTarget
from amqbroker.sessions.consume.settling import apply_outcome
from amqbroker.sessions.deadlines import (
    stop_timers,
)
from amqbroker.sessions.flow.blocking import notify_held, notify_released
from amqbroker.sessions.registry import registry_of
from amqbroker.sessions.remote.remote_sessions import abandon_consumes
from amqbroker.sessions.teardown import ExclusiveQueueCleanup
from amqbroker.sessions.transactions.buffer import FAIL
from amqbroker.wire import methods as m
from amqbroker.wire.commands import Ack, Method, is_settlement

if TYPE_CHECKING:
    from amqbroker.auth.users import User
    from amqbroker.core.broker import Broker
    from amqbroker.sessions.channel import Channel
    from amqbroker.sessions.client import Client

# The read-ahead buffers of all connections may together use 1/8 of the memory watermark.
WATERMARK_DIVISOR: Final = 8
# The estimated memory overhead of one buffered chunk, and of one command that is not a publish.
OVERHEAD_BYTES: Final = 200
# The maximum number of parsed commands in a chunk. The limit is small because the remainder of a
# chunk is copied each time a publish is throttled.
COMMANDS_PER_CHUNK_MAX: Final = 256
# The input of a closed connection is parsed in pieces of this size.
PARSE_BYTES: Final = 8192
# The work of parsing a piece, in addition to that of its commands.
PIECE_PARSE_WORK: Final = 8
CHECK_INTERVAL_S: Final = 0.05
# Less than half of py-amqp's TCP_USER_TIMEOUT.
TRICKLE_INTERVAL_S: Final = 0.4
TRICKLE_WATERMARK_DIVISOR: Final = 4
SPOOL_WATERMARK_DIVISOR: Final = 6
# The trickle outlasts a hold, because the buffer stays full while its backlog is executed.
TRICKLE_AFTER_HOLD_S: Final = 15.0
# After a pause in reading, new input may have been waiting in the socket. It is dated to the start
# of the pause until reading has continued for this many seconds.
CATCH_UP_S: Final = 1.0
# The number of attempts without progress after which `flush` stops. The next command is then
# waiting for something other than the publish limit.
FLUSH_ATTEMPTS_MAX: Final = 1024


@final
class Chunk:
    """A piece of buffered input, either raw bytes or parsed commands, with its arrival time."""

    __slots__ = ("arrived_at", "commands", "data", "read", "size")

    def __init__(self, data: bytes, commands: list[object], arrived_at: float) -> None:
        self.data = data
        # Returns the bytes while they are on disk instead of in `data`. Raises OSError.
        self.read: Callable[[], bytes] | None = None
        self.commands = commands
        self.arrived_at = arrived_at
        size: i64 = OVERHEAD_BYTES + len(data)
        for command in commands:
            size += command.cost if isinstance(command, Message) else OVERHEAD_BYTES
        self.size: i64 = size


@final
class ReadAhead(TimerTarget):
    """The buffer for a connection's unexecuted input. It is discarded once the backlog is gone."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self._chunks: deque[Chunk] = deque()
        # After the peer has stopped sending, the chunks that `drain` has not filtered yet. They
        # follow those in `_chunks`.
        self._unfiltered: deque[Chunk] = deque()
        self.job = ReadAheadJob(client)
        self.size: i64 = 0
        # The part of `size` that is on disk.
        self.spooled_bytes: i64 = 0
        # The time from which input may have been waiting unread in the socket; 0 if none is
        # waiting.
        self._unread_since = 0.0
        # The most recent time at which reading was found to be paused.
        self._paused_at = 0.0
        # The state for finishing the buffered input after the peer has stopped sending; else None.
        self.drain: InputDrain | None = None
        # The publish that was last held, the number of chunks behind it that have been searched
        # for settlements, and the channels with other commands in them. Channel 0 stands for all.
        self.held: Message | None = None
        self._searched_count = -1
        self._busy_channels: dict[int, bool] = {}
        # Whether a publish was held at the last check.
        self._was_held = False
        # When the next trickle is due, when they end, and the bytes that remain of the current one.
        self._trickle_at = self._trickle_until = 0.0
        self._trickle_bytes = 0
        self.is_flushing = False
        self._timer: Timer = client.broker.timers.set(client.broker.now + CHECK_INTERVAL_S, self, 0)
        client.pending_commands.next_command_arrived_at = client.broker.now
        self._report_delay(1)

    def add(self, data: bytes) -> None:
        """Append received bytes to the buffer and execute as much input as possible."""
        client = self._client
        self._append(Chunk(data, [], self._unread_since or client.broker.now))
        self._trickle_bytes -= len(data)
        if self.is_full():
            self._record_pause()
        self.job.start()

    def _append(self, chunk: Chunk) -> None:
        self._chunks.append(chunk)
        self._adjust_size(chunk.size)

    def _adjust_size(self, size: i64) -> None:
        self.size += size
        self._client.broker.read_ahead_bytes += size

    def _record_pause(self) -> None:
        self._paused_at = self._client.broker.now
        self._unread_since = self._unread_since or self._paused_at

    def is_full(self) -> bool:
        """Return whether reading from the socket must pause."""
        client = self._client
        if not self._has_commands():
            return client.must_hold_input()
        if self._trickle_bytes > 0:
            return False
        size_max = client.broker.config.limits.publish_buffer_bytes_max
        return self.size >= size_max or is_total_limit_reached(client.broker)

    def is_trickle_due(self) -> bool:
        broker = self._client.broker
        if broker.alarm_reason or not self._trickle_at <= broker.now < self._trickle_until:
            return False
        watermark = broker.alarms.memory_watermark
        return watermark < 0 or broker.read_ahead_bytes < watermark // TRICKLE_WATERMARK_DIVISOR

    def trickle(self, size: int) -> None:
        """Accept `size` more bytes, although the buffer is full."""
        self._trickle_at, self._trickle_bytes = self._client.broker.now + TRICKLE_INTERVAL_S, size

    def must_spool(self) -> bool:
        broker = self._client.broker
        bytes_max = broker.alarms.memory_watermark // SPOOL_WATERMARK_DIVISOR
        return broker.now < self._trickle_until and 0 <= bytes_max < broker.read_ahead_bytes

    def unspooled_chunks(self, bytes_max: int) -> list[Chunk]:
        """Return the newest chunks of raw bytes that are in memory."""
        found: list[Chunk] = []
        for chunk in reversed(self._chunks):
            if bytes_max <= 0:
                break
            if chunk.data:
                found.append(chunk)
                bytes_max -= len(chunk.data)
        return found

    def mark_spooled(self, chunk: Chunk, read: Callable[[], bytes]) -> None:
        """Free the memory of a chunk that is on disk, unless it has been taken meanwhile."""
        if chunk.data and self._client.read_ahead is self:
            self._adjust_spooled(len(chunk.data))
            chunk.data, chunk.read = b"", read

    def _adjust_spooled(self, size: i64) -> None:
        self.spooled_bytes += size
        self._client.broker.read_ahead_bytes -= size

    def _take_data(self, chunk: Chunk) -> bytes:
        """Return the bytes of a chunk that has left the buffer."""
        data, read = chunk.data, chunk.read
        chunk.data = b""
        self._adjust_size(-chunk.size)
        if read is None:
            return data
        self._adjust_spooled(OVERHEAD_BYTES - chunk.size)
        if self._client.parser.framing_lost:
            return b""
        try:
            return read()
        except OSError as error:
            self._client.parser.framing_lost = True
            self._client.abort(f"its input cannot be read from disk: {error}", "Check the disk")
            return b""

    def _has_chunks(self) -> bool:
        return bool(self._chunks) or bool(self._unfiltered)

    def _has_commands(self) -> bool:
        return self._has_chunks() or bool(self._client.pending_commands.commands)

    def execute(self, budget: Budget) -> bool:
        """Execute buffered input as far as the publish limits allow. Return whether the budget has
        ended first.
        """
        client = self._client
        while self._delays_requeue() or self._can_run_chunk():
            if not budget.take_one():
                return True
            if self._delays_requeue():
                self._filter_next_chunk()
            else:
                self._run_next_chunk()
        while self._may_settle_early():
            if not budget.take_one():
                return True
            self._settle_early()
        if self.drain is not None and not self._has_commands() and client.deferred_bytes == 0:
            self.drain.end()
        return False

    def hold(self, message: Message) -> None:
        """Record that a publish waits for a silent node."""
        if self.held is not message:
            self.held, self._searched_count, self._busy_channels = message, -1, {}
            self.job.schedule()

    def _may_settle_early(self) -> bool:
        client = self._client
        if not client.is_held() or self.drain is not None:
            return False
        if self._searched_count == len(self._chunks) or not self._has_deliveries():
            return False
        if self.spooled_bytes > 0 or self.must_spool():
            # Parsed commands cannot be spooled.
            return False
        return not (client.must_hold_input() or client.broker.context.is_cut_off)

    def _settle_early(self) -> None:
        """Execute the settlements among the pending commands, or else in the next chunk."""
        client, index, busy = self._client, self._searched_count, self._busy_channels
        pending = client.pending_commands
        self._searched_count += 1
        chunk = Chunk(b"", pending.commands, 0.0) if index < 0 else self._chunks[index]
        commands = client.parse(chunk.data) if chunk.data else chunk.commands
        chunk.data = b""
        client.broker.budget.charge(len(commands))
        settlements: list[object] = []
        others: list[object] = []
        for each in commands:
            number = int(each.channel) if isinstance(each, (Ack, Method, Message)) else 0
            if is_settlement(each) and number not in busy and 0 not in busy:
                settlements.append(each)
            else:
                others.append(each)
                busy[number] = True
        if index < 0:
            pending.commands = others
        else:
            self._chunks[index] = Chunk(b"", others, chunk.arrived_at)
            self._adjust_size(self._chunks[index].size - chunk.size)
        client.run(settlements)

    def _has_deliveries(self) -> bool:
        return any(channel.unacked.count > 0 for channel in self._client.channels.values())

    def _delays_requeue(self) -> bool:
        """Return whether input must be parsed ahead, to find the deliveries that it settles."""
        return bool(self._unfiltered) and self._has_deliveries()

    def _can_run_chunk(self) -> bool:
        client = self._client
        if not self._has_chunks() or client.pending_commands.commands:
            return False
        if self.drain is not None and not self.drain.has_socket:
            # The socket is closed, so discard the replies.
            client.take_output()
        if client.is_closing():
            return True
        cluster = client.broker.cluster
        return not client.must_hold_input() and (cluster is None or not cluster.is_cut_off())

    def _run_next_chunk(self) -> None:
        if not self._chunks:
            self._filter_next_chunk()
            return
        client = self._client
        chunk, self.held = self._chunks.popleft(), None
        client.pending_commands.next_command_arrived_at = chunk.arrived_at
        data = self._take_data(chunk)
        client.run(client.parse(data) if data else chunk.commands)

    def flush(self) -> None:
        """Execute the commands delayed by a publish limit now, ignoring the turn's work budget."""
        client = self._client
        broker = client.broker
        client.is_throttled, self.is_flushing = False, True
        attempts = 0
        while self._has_commands() and client.can_resume() and attempts < FLUSH_ATTEMPTS_MAX:
            before = (self.size, len(client.pending_commands.commands))
            broker.budget.renew()
            if client.pending_commands.commands:
                client.pending_commands.execute()
            else:
                self._run_next_chunk()
            attempts = (
                attempts + 1 if before == (self.size, len(client.pending_commands.commands)) else 0
            )

    @override
    def on_timer(self, kind: int, now: float) -> None:
        """Retry input that was waiting for the disk or other nodes. Close the buffer if it is
        idle.
        """
        client = self._client
        self._timer = client.broker.timers.set(now + CHECK_INTERVAL_S, self, kind)
        is_held = client.is_held()
        if self.drain is None and not client.is_closing():
            if is_held:
                notify_held(client)
            elif self._was_held:
                notify_released(client)
        self._was_held = is_held
        if is_held:
            self._trickle_until = now + TRICKLE_AFTER_HOLD_S
        if self.drain is not None:
            self.drain.release()
        elif self._has_commands() and client.must_pause():
            self._record_pause()
        elif now - self._paused_at >= CATCH_UP_S:
            self._unread_since = 0.0
        if self._has_deliveries():
            self._report_delay(
                max(1, int((now - client.pending_commands.next_command_arrived_at) * 1000))
            )
        if self.drain is not None or self._has_commands():
            self.job.start()
        elif not self._unread_since and not client.is_throttled:
            self.close()

    def close(self) -> None:
        """Remove the buffer from its client and discard any remaining input."""
        client = self._client
        client.broker.timers.cancel(self._timer)
        self._chunks.clear()
        self._unfiltered.clear()
        self._adjust_size(-self.size)
        self._adjust_spooled(-self.spooled_bytes)
        self.drain = None
        client.read_ahead = None
        client.pending_commands.next_command_arrived_at = 0.0
        self._report_delay(0)

    def _report_delay(self, delay_ms: int) -> None:
        """Notify remote queue leaders how far input is delayed, so they can extend consumer
        timeouts.
        """
        for session in self._client.remote_sessions.values():
            session.cluster.remote.report_input_delay(session.node, self._client.id, delay_ms)

    def log_discard(self) -> None:
        """Log a warning if closing the connection discards buffered input."""
        client = self._client
        if self._has_chunks() or has_publish(client.pending_commands.commands):
            size = self.size + Chunk(b"", client.pending_commands.commands, 0.0).size
            client.broker.log(
                log.WARNING,
                f"connection {client.name}: about {size} bytes of publishes and other commands "
                "were still waiting, and are discarded",
                connection=client.name,
                user=client.user.name,
            )

    def add_unread(self, unread: list[bytes]) -> None:
        """Append the bytes that were left in a closed socket, without executing anything."""
        client = self._client
        for data in unread:
            client.byte_counters.bytes_received += len(data)
            self._append(Chunk(data, [], self._unread_since or client.broker.now))

    def start_drain(self) -> InputDrain:
        """Start to parse and filter the remaining input after the peer has stopped sending."""
        client = self._client
        drain = InputDrain(client)
        self.drain = drain
        pending = client.pending_commands
        self._unfiltered = self._chunks
        self._chunks = deque()
        self._add_unfiltered(Chunk(b"", pending.commands, pending.next_command_arrived_at))
        pending.commands = []
        budget = client.broker.budget
        work_max = budget.used + budget.share()
        while self._unfiltered and budget.used < work_max:
            self._filter_next_chunk()
        drain.begin()
        self.job.schedule()
        return drain

    def _add_unfiltered(self, chunk: Chunk) -> None:
        self._unfiltered.appendleft(chunk)
        self._adjust_size(chunk.size)

    def _filter_next_chunk(self) -> None:
        client = self._client
        drain = self.drain
        assert drain is not None, client.name
        chunk = self._unfiltered.popleft()
        data = self._take_data(chunk)
        if len(data) > PARSE_BYTES:
            for start in reversed(range(0, len(data), PARSE_BYTES)):
                self._add_unfiltered(Chunk(data[start : start + PARSE_BYTES], [], chunk.arrived_at))
            return
        received = client.parse(data) if data else chunk.commands
        budget = client.broker.budget
        budget.charge(PIECE_PARSE_WORK)
        for command in received:
            budget.charge(METHOD_WORK if isinstance(command, Method) else 1)
        commands = drain.filter_commands(received)
        for start in range(0, len(commands), COMMANDS_PER_CHUNK_MAX):
            self._append(
                Chunk(b"", commands[start : start + COMMANDS_PER_CHUNK_MAX], chunk.arrived_at)
            )
        if not self._unfiltered:
            drain.on_input_filtered()


@final
class ReadAheadJob(Job):
    """Executes a client's buffered input."""

    def __init__(self, client: Client) -> None:
        super().__init__(client.broker.scheduler.commands)
        self._client = client

    @override
    def step(self, budget: Budget) -> bool:
        return self._client.read_ahead is not None and self._client.read_ahead.execute(budget)


@final
class InputDrain:
    """The state of a client that has stopped sending while it still has buffered input.

    If `has_socket` is true, the connection is only half-closed and the client can still read
    replies.
    """

    def __init__(self, client: Client) -> None:
        self._client = client
        self.has_socket = True
        self._has_begun = False
        self._has_filtered_all = False
        owned = client.broker.exclusive_queues.get(client.id, {})
        self._exclusive_queue_names = {queue.name: True for queue in owned.values()}
        # The (channel number, delivery tag) pairs that the buffered input will settle individually.
        self._settled_tags: dict[tuple[int, int], bool] = {}
        # For each channel number, the highest tag that a buffered `multiple` ack or nack covers.
        self._highest_settled_tags: dict[int, int] = {}
        # For each channel number, the channel's next delivery tag when deliveries were last
        # requeued.
        self._next_tags_at_requeue: dict[int, int] = {}

    def filter_commands(self, commands: list[object]) -> list[object]:
        """Return the commands that should still be executed, and record the deliveries they
        settle.
        """
        for command in commands:
            if isinstance(command, Ack):
                self._record_settlement(
                    int(command.channel), int(command.delivery_tag), command.multiple
                )
            elif isinstance(command, Method):
                frame = command.frame
                if isinstance(frame, (m.BasicNack, m.BasicReject)):
                    multiple = isinstance(frame, m.BasicNack) and bool(frame.multiple)
                    self._record_settlement(int(command.channel), frame.delivery_tag or 0, multiple)
        return [
            item for item in commands if not isinstance(item, Method) or self._should_execute(item)
        ]

    def _record_settlement(self, number: int, tag: int, multiple: bool) -> None:
        channel = self._client.channels.get(number)
        if not multiple:
            self._settled_tags[(number, tag)] = True
        elif channel is not None:
            until = tag or int(channel.next_delivery_tag)
            self._highest_settled_tags[number] = max(
                until, self._highest_settled_tags.get(number, 0)
            )

    def _should_execute(self, method: Method) -> bool:
        """Return whether a method should still be executed after the client has disconnected.

        Methods that would take messages or use the client's exclusive queues are dropped. A get or
        consume that was already waiting is not in the input, so its handler checks again.
        """
        frame = method.frame
        if isinstance(frame, m.BasicConsume):
            # Keep only a direct reply-to consumer, without which buffered RPC requests would fail.
            return frame.queue == REPLY_QUEUE
        if isinstance(frame, m.QueueDeclare) and frame.exclusive:
            return frame.queue not in self._exclusive_queue_names
        if isinstance(frame, (m.QueueDeclare, m.QueueBind, m.QueueUnbind, m.QueuePurge)):
            return (frame.queue or self._last_queue(method)) not in self._exclusive_queue_names
        return not isinstance(frame, m.BasicGet)

    def _last_queue(self, method: Method) -> str:
        channel = self._client.channels.get(int(method.channel))
        return "" if channel is None else channel.last_queue

    def begin(self) -> None:
        """Release the client's consumers, deliveries and exclusive queues for other connections."""
        client = self._client
        stop_timers(client)
        for channel in client.channels.values():
            for command in self.filter_commands(channel.take_deferred()):
                channel.defer(command)
        self._has_begun = True
        self.release()
        assert client.vhost is not None, client.name
        ExclusiveQueueCleanup(client.broker, client.vhost, client.id).start()

    def on_input_filtered(self) -> None:
        """Record that all settlements are known, so that the other deliveries can be requeued."""
        self._has_filtered_all = True
        if self._has_begun:
            self.release()

    def release(self) -> None:
        """Cancel the consumers, and requeue deliveries that the buffered input will not settle."""
        client = self._client
        for channel in list(client.channels.values()):
            if not channel.closing:
                self._cancel_consumers(channel)
                if self._has_filtered_all:
                    self._requeue_deliveries(channel)

    def _cancel_consumers(self, channel: Channel) -> None:
        client = self._client
        consumers = list(channel.consumers.values())
        channel.consumers = {}
        if channel.cluster_state is not None:
            channel.cluster_state.detached_consumers = {}
        for consumer in consumers:
            consumer.leave()
        for consumer in consumers:
            client.broker.on_consumer_removed(channel.vhost, consumer.queue)
        for session in list(client.remote_sessions.values()):
            remote = session.channels.get(int(channel.number))
            if remote is not None:
                for tag in remote.consumers:
                    session.send_method(int(channel.number), m.BasicCancel(tag, True))
                remote.consumers = {}

    def _requeue_deliveries(self, channel: Channel) -> None:
        number = int(channel.number)
        if self._next_tags_at_requeue.get(number, 0) == channel.next_delivery_tag:
            return
        self._next_tags_at_requeue[number] = channel.next_delivery_tag
        until = self._highest_settled_tags.get(number, 0)
        entries: list[QueueEntry] = []
        for entry in channel.unacked.entries():
            tag = int(entry.delivery_tag)
            if tag > until and (number, tag) not in self._settled_tags:
                channel.unacked.take(tag)
                entries.append(entry)
        if entries:
            apply_outcome(channel, entries, FAIL)

    def end(self) -> None:
        """Close the client now that all its input has been executed."""
        client = self._client
        if self.has_socket:
            if not client.is_done():
                client.finish()
            return
        client.registry.remove_client(client)
        client.on_socket_closed()


def ensure_read_ahead(client: Client) -> ReadAhead:
    """Return the client's read-ahead buffer, creating it if necessary."""
    if client.read_ahead is None:
        client.read_ahead = ReadAhead(client)
    return client.read_ahead


def is_total_limit_reached(broker: Broker) -> bool:
    """Return whether the node's read-ahead buffers exceed their shared memory limit."""
    watermark = broker.alarms.memory_watermark
    return watermark >= 0 and broker.read_ahead_bytes > watermark // WATERMARK_DIVISOR


def has_publish(commands: list[object]) -> bool:
    """Return whether any of the commands is a publish."""
    return any(isinstance(command, Message) for command in commands)


def has_deferred_publishes(client: Client) -> bool:
    """Return whether any channel has a deferred publish or may have a deferred commit of
    publishes.
    """
    for channel in client.channels.values():
        is_open = channel.transaction is not None and bool(channel.transaction.publishes)
        if has_publish(channel.deferred_commands) or (is_open and channel.deferred_commands):
            return True
    return False


def on_input_closed(client: Client, unread: list[bytes], *, has_socket: bool) -> bool:
    """Handle the end of input from the peer. `unread` is the input that was left in the socket.

    Return whether the client must be kept alive until its buffered input has been executed.
    """
    abandon_consumes(client)
    buffer = client.read_ahead
    if client.vhost is None or client.is_closing():
        return False
    if buffer is None or buffer.drain is None:
        has_input = bool(client.pending_commands.commands) or (
            buffer is not None and buffer.size > 0
        )
        if not has_input and not unread and not has_deferred_publishes(client):
            return False
        ensure_read_ahead(client).add_unread(unread)
        if buffer is None and client.reading_blocked:
            # Discard the input. During an alarm, keeping the input of every closed connection could
            # use unbounded memory.
            ensure_read_ahead(client).log_discard()
            return False
        drain = ensure_read_ahead(client).start_drain()
    else:
        drain = buffer.drain
    drain.has_socket = has_socket
    return True


def has_orphaned_backlog(broker: Broker, user: User) -> bool:
    """Return whether the read-ahead buffers are full and hold input from the user's closed sockets.

    New connections from that user must then be refused, because each could add to the backlog.
    """
    return is_total_limit_reached(broker) and any(
        client.user.name == user.name and client.is_draining()
        for client in registry_of(broker).throttled_clients
    )


def flush_all(broker: Broker) -> None:
    """Execute all buffered input, ignoring publish limits. Call this before shutting down."""
    had_limits = broker.has_publish_limits
    broker.has_publish_limits = False
    for client in registry_of(broker).local_clients():
        if client.read_ahead is not None:
            client.read_ahead.flush()
    broker.has_publish_limits = had_limits
