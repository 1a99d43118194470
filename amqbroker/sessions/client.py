"""The broker's side of one connection: its start, its channels, its end.

States: the handshake's own until it is RUNNING (wire/handshake.py); then running, closing (the
broker sent connection.close and waits for close-ok) and done (the edge sends what is left and
closes the socket).

The one place where a peer's mistake is caught: `receive` answers a ChannelException with
channel.close and a ConnectionException with connection.close. During the handshake nothing is sent
but 530 and, to clients that can take it, 403; any other mistake is met with silence and a closed
socket after 3 seconds.

Source: RabbitMQ's `rabbit_reader`.
"""

from __future__ import annotations

from typing import Final, final

from mypy_extensions import i64
from pamqp.base import Frame

from amqbroker import log
from amqbroker.auth.certificates import TlsPeer
from amqbroker.auth.sasl import Credentials
from amqbroker.auth.users import User
from amqbroker.core.broker import Broker
from amqbroker.core.cluster_api import Redirect
from amqbroker.core.memory_usage import MemoryUsage
from amqbroker.core.vhost import VirtualHost
from amqbroker.core.work import TurnOver
from amqbroker.errors import (
    CONNECTION_FORCED,
    NOT_ALLOWED,
    AmqpError,
    ChannelException,
    ConnectionException,
    channel_error,
    command_invalid,
    not_allowed,
    reply_text,
)
from amqbroker.message import Message
from amqbroker.sessions import connection_methods, events, remote_sessions
from amqbroker.sessions.blocking import publish_met
from amqbroker.sessions.cancels import Cancels
from amqbroker.sessions.channel import Channel
from amqbroker.sessions.error_source import blame, caused_by, channel_of
from amqbroker.sessions.handlers import HANDLERS
from amqbroker.sessions.heartbeat import Heartbeat
from amqbroker.sessions.pending_commands import PendingCommands
from amqbroker.sessions.publish_limits import must_wait
from amqbroker.sessions.publishing import publish
from amqbroker.sessions.read_ahead import ReadAhead, read_ahead_of
from amqbroker.sessions.remote_sessions import RemoteSession
from amqbroker.sessions.settling import ack
from amqbroker.sessions.teardown import ExclusiveQueues
from amqbroker.timers import Timer, TimerTarget
from amqbroker.traffic import Octets
from amqbroker.wire import frames, handshake
from amqbroker.wire import methods as m
from amqbroker.wire.commands import Ack, Method
from amqbroker.wire.handshake import Handshake, Introduction
from amqbroker.wire.outbox import Outbox, Piece
from amqbroker.wire.parser import Parser

RUNNING: Final = 0
CLOSING: Final = 1
DONE: Final = 2

HANDSHAKE_TIMER: Final = 0
DROP_TIMER: Final = 1
EXPIRY_TIMER: Final = 2

# RabbitMQ's silence after a mistake in the handshake or a frame that cannot be read, and its
# patience for close-ok.
SILENT_CLOSE_S: Final = 3.0
CLOSE_OK_S_MAX: Final = 30.0
# What a client may send behind a method that waits for the journal, until it is not read any more.
DEFERRED_BYTES_MAX: Final = 1_048_576
# Answers that may wait for a client to read them, until it is not read any more. Deliveries do not
# count: many clients read nothing while they write, and must be able to finish.
UNREAD_ANSWERS_MAX: Final = 4_194_304
# RabbitMQ's words in its log, which tools look for.
CLOSED_BY_PEER: Final = "client unexpectedly closed TCP connection"
# What the end of a connection or a channel costs, in entries of queues.
CLOSING_WORK: Final = 16
# Both sides negotiated frames without a limit: bodies go out in one.
UNLIMITED_PAYLOAD: Final = 0x7FFFFFFF


@final
class Client(TimerTarget):
    """One connection."""

    def __init__(
        self,
        broker: Broker,
        connection_id: int,
        name: str,
        host: str,
        now: float,
        tls: TlsPeer | None = None,
    ) -> None:
        limits = broker.config.limits
        self.broker = broker
        self.id = connection_id
        # Of a proxy: the node that its socket is on, and what is under way to it (proxies.py).
        self.proxy_for = ""
        self.under_way: i64 = 0
        # Its sessions on other nodes, by node (remote_sessions.py).
        self.remote_sessions: dict[str, RemoteSession] = {}
        # `address:port -> address:port`, as RabbitMQ names connections.
        self.name = name
        self.host = host
        self.tls = tls
        # When the certificate that logged the user in ends; 0 without one.
        self.credential_until = 0.0
        self.handshake = Handshake(broker.offer)
        self.introduction: Introduction | None = None
        # Until tune-ok, the smallest frame that a client may insist on is also the largest.
        self.parser = Parser(frames.FRAME_SIZE_MIN, limits.message_size_bytes_max)
        self.state = RUNNING
        self.user = User("", None, (), {})
        self.vhost_name = ""
        self.credentials: Credentials | None = None
        self.vhost: VirtualHost | None = None
        self.channels: dict[int, Channel] = {}
        # Channels that the broker closed: settlements that were under way then are no mistake.
        self._closed_channels: dict[int, bool] = {}
        self._channel: Channel | None = None
        self.cancels = Cancels(self)
        self.held = PendingCommands(self)
        self.read_ahead: ReadAhead | None = None
        # Those that are deleted as the connection ends.
        self._exclusive: ExclusiveQueues | None = None
        self.octets = Octets()
        self.output = Outbox(broker.grown)
        self.output_size_max: i64 = limits.outbox_bytes_max
        self.has_output = False
        # Consumers wait for room in the output buffer; and whether any did when it was last taken.
        self.awaits_room = False
        self.is_contended = False
        self.message_size_max: i64 = limits.message_size_bytes_max
        self.payload_size_max: i64 = frames.FRAME_SIZE_MIN - frames.OVERHEAD
        self.channel_max = limits.channel_max
        # What the channels keep until a reply that waits for the journal is sent.
        self.deferred_bytes: i64 = 0
        # An alarm, or a limit (publish_limits.py), stops connections that publish.
        self.reading_blocked = False
        self.is_over_limit = False
        self.knows_alarm = False
        self.publishes = False
        # The other node to whose queues it published last.
        self.publishes_to = ""
        self.heartbeat_s = 0
        self._received_any = False
        self._heartbeat: Heartbeat | None = None
        # Why the connection ended, for the log, and whether that was said already.
        self.end = ""
        self._end_logged = False
        # The client was given up: there is nothing to say to it.
        self.is_hung = False
        patience_s = limits.handshake_timeout_s - (0.0 if tls is None else tls.handshake_s)
        self._timer: Timer | None = broker.timers.set(now + patience_s, self, HANDSHAKE_TIMER)

    def offer(self, mechanisms: list[str]) -> None:
        """Offer these SASL mechanisms instead of the usual ones. Must come before the first
        byte."""
        self.handshake = Handshake(self.broker.offer.with_mechanisms(mechanisms))

    # Output.

    def has_room(self) -> bool:
        """Whether the output buffer is below its limit."""
        return self.output.size() < self.output_size_max

    def consumer_blocked(self) -> None:
        """Remember that a consumer left its queue's line, as the output buffer was full.

        If it was for want of room, it comes back when the output is taken.
        """
        if not self.has_room() and not self.awaits_room:
            self.awaits_room = True
            self.broker.awaiting_room += 1

    def mark_output(self) -> None:
        """Note that there are bytes to send."""
        if not self.has_output:
            self.has_output = True
            self.broker.outputs.append(self)

    def encode(self, channel: int, frame: Frame) -> bytes:
        """A method frame as bytes."""
        return m.encode_method(channel, frame)

    def send(self, channel: int, frame: Frame) -> None:
        """Write a method."""
        self.send_bytes(m.encode_method(channel, frame))

    def send_bytes(self, data: bytes) -> None:
        """Write whole frames."""
        self.output.answer(data)
        self.mark_output()

    def take_output(self) -> list[Piece]:
        """All that waits to be sent, in pieces.

        Consumers that waited for room go on in the next turn.
        """
        self.octets.sent += self.output.size()
        self.octets.writes += 1
        pieces = self.output.take()
        self.has_output = False
        if self._heartbeat is not None:
            self._heartbeat.sent_at = self.broker.now
        self.is_contended = self.awaits_room
        if self.awaits_room:
            self._room_came()
            for channel in self.channels.values():
                channel.unblock_consumers()
        if self.remote_sessions:
            remote_sessions.has_room(self)
        return pieces

    def _room_came(self) -> None:
        if self.awaits_room:
            self.awaits_room = False
            self.broker.awaiting_room -= 1

    def must_pause(self) -> bool:
        """Whether the socket must not be read for now."""
        if self.state != RUNNING:
            return False
        if self.read_ahead is not None:
            return self.reading_blocked or self.read_ahead.is_full()
        return bool(self.held.commands) or self.must_hold_input()

    def must_hold_input(self) -> bool:
        """Whether further commands must wait: because of an alarm, a client that does not read its
        answers, a password that is being checked, a slow disk, or dead letters that come faster
        than they go."""
        if self.reading_blocked or self.output.answered > UNREAD_ANSWERS_MAX:
            return True
        if self.credentials is not None or self.deferred_bytes > DEFERRED_BYTES_MAX:
            return True
        if self.publishes_to and not self.broker.alarm:
            others = self.broker.others
            assert others is not None, self.publishes_to
            if others.is_link_full(self.publishes_to):
                return True
        return self.publishes and self.broker.must_publishers_wait()

    # Input.

    def receive(self, data: bytes) -> None:
        """Take bytes from the peer, whatever they are."""
        self._received_any = True
        self.octets.received += len(data)
        self.octets.reads += 1
        if self._heartbeat is not None:
            self._heartbeat.received = True
        if self.state == DONE:
            return
        if self.handshake.state == handshake.HEADER_DUE:
            data = connection_methods.receive_header(self, data)
            if not data:
                return
        if self.read_ahead is not None:
            self.read_ahead.add(data)
        elif self.credentials is not None or self.held.commands:
            self.held.commands.extend(self.parse(data))
        else:
            self.run(self.parse(data))

    def parse(self, data: bytes) -> list[object]:
        """The commands that these bytes complete, and the error if they cannot be read."""
        commands = self.parser.receive(data)
        if self.parser.error is not None:
            commands.append(self.parser.error)
            commands.extend(self.parser.after_error)
            self.parser.after_error = []
        return commands

    def run(self, commands: list[object]) -> None:
        """Carry out commands in order, as far as this turn has time for them; what comes after a
        login waits for the password, and a publish for the end of an alarm. What a channel has kept
        came before all that is held already."""
        turn = self.broker.turn
        work_max = turn.share()
        done: i64 = 0
        count: i64 = len(commands)
        while done < count:
            command = commands[done]
            if turn.work >= work_max:
                self.held.put_first(commands[done:])
                return
            done += 1
            turn.work += 1
            try:
                self._handle(command)
            except TurnOver:
                self.held.put_first(commands[done - 1 :])
                return
            except Redirect as elsewhere:
                self._go_elsewhere(command, elsewhere)
            except ChannelException as error:
                self._soft_error(command, error)
            except AmqpError as hard:  # mypyc gives one name one type: not `error` again
                blame(hard, command)
                self._connection_error(hard, CLOSE_OK_S_MAX)
            if self.state == DONE:
                return
            if self.credentials is not None:
                self.held.put_first(commands[done:])
                return

    def may_go_on(self) -> bool:
        """Whether commands that had to wait may be carried out now."""
        if self.state != RUNNING:
            return True
        return self.credentials is None and not self.reading_blocked and not self.is_over_limit

    def _go_elsewhere(self, command: object, elsewhere: Redirect) -> None:
        """Let another node of the cluster carry out a command."""
        assert isinstance(command, Method), command
        try:
            remote_sessions.go(self, command, elsewhere)
        except ChannelException as error:
            self._soft_error(command, error)
        except AmqpError as hard:
            self._connection_error(hard, CLOSE_OK_S_MAX)

    def _handle(self, command: object) -> None:
        if isinstance(command, Message):
            channel = self._find_channel(command.channel, command)
            if channel is not None:
                if self.broker.alarm:
                    publish_met(self)
                    if not self.broker.journal.broken:
                        raise TurnOver
                self.publishes = True
                if self.broker.limits_publishes and must_wait(self, len(command.body)):
                    read_ahead_of(self)
                    raise TurnOver
                publish(channel, command)
        elif isinstance(command, Ack):
            channel = self._find_channel(command.channel, command)
            if channel is not None:
                ack(channel, command)
        elif isinstance(command, Method):
            if command.channel == 0:
                connection_methods.handle(self, command.frame)
            else:
                self._channel_method(command)
        elif isinstance(command, AmqpError) and self.state == RUNNING:
            # What the parser could not read.
            patience_s = SILENT_CLOSE_S if self.parser.lost else CLOSE_OK_S_MAX
            self._connection_error(command, patience_s)

    def _find_channel(self, number: i64, command: object) -> Channel | None:
        """The open channel that is to carry out this command now; None if nobody is.

        Raises 504 if there is no such channel, and for a command during a commit.
        """
        if self.state != RUNNING:
            return None
        channel = self._channel
        if channel is None or channel.number != number:
            channel = self.channels.get(number)
            if channel is None:
                if self.is_late(number, command):
                    return None
                raise channel_error("expected 'channel.open'")
            self._channel = channel
        if channel.closing:
            return None
        if channel.waiting_position != 0:
            if channel.committing:
                raise channel_error("unexpected command while processing 'tx.commit'")
            channel.defer(command)
            return None
        return channel

    def is_late(self, number: i64, command: object) -> bool:
        """Whether this settles deliveries of a channel that the broker has closed: dropped, as
        LavinMQ does."""
        if number not in self._closed_channels:
            return False
        if isinstance(command, Method):
            return isinstance(command.frame, (m.BasicNack, m.BasicReject))
        return isinstance(command, Ack)

    def _channel_method(self, command: Method) -> None:
        frame = command.frame
        number = int(command.channel)
        if self.handshake.state != handshake.RUNNING:
            raise self.handshake.out_of_order(frame)
        if isinstance(frame, m.ChannelOpen):
            self._open_channel(number)
            return
        known = self.channels.get(number)
        is_known = known is not None or number in self._closed_channels
        if is_known and isinstance(frame, m.BasicCancelOk):
            # It answers the broker's basic.cancel, so it may cross a commit or a close.
            return
        if known is not None and known.closing:
            self._closing_channel_method(known, frame)
            return
        channel = self._find_channel(command.channel, command)
        if channel is None:
            return
        if isinstance(frame, m.ChannelClose):
            self._forget_channel(channel)
            self.send(number, m.ChannelCloseOk())
            return
        handler = HANDLERS.get(type(frame))
        if handler is not None:
            handler(channel, frame)
        elif not isinstance(frame, m.ChannelCloseOk):
            raise command_invalid("unimplemented method")

    def _open_channel(self, number: int) -> None:
        if self.state != RUNNING:
            return
        if number in self.channels:
            raise channel_error("second 'channel.open' seen")
        text = connection_methods.channel_limit(self)
        if text:
            # RabbitMQ blames no method for it.
            self._connection_error(not_allowed(text), CLOSE_OK_S_MAX)
            return
        assert self.vhost is not None
        self._closed_channels.pop(number, None)
        self.channels[number] = Channel(self, number, self.vhost)
        self._count_channels(1)
        events.channel_created(self.channels[number])
        self.send(number, m.ChannelOpenOk())

    def _closing_channel_method(self, channel: Channel, frame: Frame) -> None:
        """After channel.close was sent: close-ok ends it, a close that crossed ours is answered,
        all else is late. If they cross, a proxy gets no close-ok."""
        number = int(channel.number)
        have_crossed = isinstance(frame, m.ChannelClose)
        if have_crossed:
            self.send(number, m.ChannelCloseOk())
        if isinstance(frame, m.ChannelCloseOk) or (have_crossed and self.proxy_for):
            self._forget_channel(channel)
            self._closed_channels[number] = True

    def _forget_channel(self, channel: Channel) -> None:
        del self.channels[int(channel.number)]
        self._count_channels(-1)
        if self._channel is channel:
            self._channel = None
        self.parser.forget_channel(channel.number)
        channel.tear_down()
        events.channel_closed(channel)

    def resume(self, channel: Channel) -> None:
        """Send the reply that waited for the journal on this channel, and go on."""
        channel.waiting_position = 0
        channel.committing = False
        self.send_bytes(channel.waiting_reply)
        self.run(channel.take_deferred())

    # Mistakes and ends.

    def _soft_error(self, command: object, error: ChannelException) -> None:
        """Close the channel; on channel 0 there is only the connection to close."""
        blame(error, command)
        channel = self.channels.get(channel_of(command))
        if channel is None or self.state != RUNNING:
            self._connection_error(error, CLOSE_OK_S_MAX)
            return
        self.fail_channel(channel, error)

    def fail_channel(self, channel: Channel, error: ChannelException) -> None:
        """Close the channel for a mistake, with a line for the log."""
        self.broker.log(
            log.ERROR,
            f"connection {self.name}, channel {channel.number}: {error.reply_text}"
            f"{caused_by(error)}",
            connection=self.name,
            channel=int(channel.number),
            user=self.user.name,
        )
        self.close_channel(channel, error)

    def close_channel(self, channel: Channel, error: ChannelException) -> None:
        """End a channel with channel.close, and return its outstanding messages."""
        channel.closing = True
        channel.confirms = None
        deferred = channel.take_deferred()
        channel.tear_down()
        close = m.ChannelClose(error.code, error.reply_text, error.class_id, error.method_id)
        self.send(int(channel.number), close)
        # The client may have closed the channel behind a command whose answer was awaited.
        self.run(deferred)

    def _connection_error(self, error: AmqpError, patience_s: float) -> None:
        """Close the connection, with a word if the peer is past the handshake."""
        if self.handshake.state != handshake.RUNNING and error.code != NOT_ALLOWED:
            self.refuse(f"{error.reply_text}, during the handshake (state {self._state_name()})")
            self.drop_silently()
            return
        self.close(error, patience_s)

    def close(self, error: AmqpError, patience_s: float = CLOSE_OK_S_MAX) -> None:
        """Send connection.close and wait for close-ok, at most `patience_s` seconds."""
        level = log.ERROR if error.code != CONNECTION_FORCED else log.INFO
        self.log_end(level, f"closed by the broker: {error.reply_text}{caused_by(error)}")
        if self.read_ahead is not None and self.state == RUNNING:
            self.read_ahead.log_discard()
        self.tear_down()
        self.send(
            0, m.ConnectionClose(error.code, error.reply_text, error.class_id, error.method_id)
        )
        self._await_end(patience_s)
        self.held.want_turn()

    def force_close(self, explanation: str) -> None:
        """End the connection with 320, for an operator or because the broker stops."""
        if self.handshake.state == handshake.RUNNING and self.state == RUNNING:
            self.close(ConnectionException(CONNECTION_FORCED, explanation))
        else:
            self.end = self.end or reply_text(CONNECTION_FORCED, explanation)
            self.finish()

    def tear_down(self) -> None:
        """End all channels, consumers and exclusive queues of this connection. If the queues are
        very many, the last ones go some turns later."""
        channels = list(self.channels.values())
        self.channels = {}
        self._channel = None
        self._count_channels(-len(channels))
        self.broker.turn.work += CLOSING_WORK * (1 + len(channels))
        for channel in channels:
            channel.tear_down()
            events.channel_closed(channel)
        if self.remote_sessions:
            remote_sessions.end(self)
        assert self.vhost is not None or not channels
        if self.proxy_for:
            self.vhost = None
        if self.vhost is not None:
            self._exclusive = ExclusiveQueues(self.broker, self.vhost, self.id)
            self._exclusive.go_on()
            self.vhost.connections -= 1
            self.user.connections -= 1
            self.broker.open_connections -= 1
            self.vhost = None
            events.connection_closed(self)

    def _count_channels(self, more: int) -> None:
        if not self.proxy_for:
            self.user.channels += more

    def lost(self) -> None:
        """Clear up after the socket was closed by either side."""
        self.held.commands = []
        if self.read_ahead is not None:
            self.read_ahead.close()
        self.tear_down()
        self.state = DONE
        self.stop_timers()
        self._room_came()

    def finish(self) -> None:
        """End the connection as soon as the output buffer is sent."""
        self.state = DONE
        self.stop_timers()
        self._tell_edge()

    def _tell_edge(self) -> None:
        # The edge must hear of the end even if it has left older output where it is.
        self.has_output = False
        self.mark_output()

    def give_up(self, why: str, explanation: str) -> None:
        """Give up a client that hangs or is gone: its messages go to others, and its socket is
        reset. Input that was read ahead is still carried out."""
        self.log_end(log.ERROR, f"closed by the broker: {why}. {explanation}")
        self.is_hung = True
        if self.read_ahead is not None and self.state == RUNNING:
            self.stop_timers()
            self._tell_edge()
            return
        self.tear_down()
        self.finish()

    def drop_silently(self) -> None:
        """Let the peer wait before the socket is closed, so that guessing passwords is slow."""
        self.state = CLOSING
        self._set_timer(SILENT_CLOSE_S, DROP_TIMER)

    def closed_by_peer(self, code: int, text: str) -> None:
        """connection.close from the client: close-ok comes behind the end of its exclusive queues.
        Raises TurnOver while this node has some; waits for the others. Each close is answered: the
        threads of a client may send one each. It is the client that closes the socket."""
        if self.state == RUNNING and not self.end:
            self.end = "closed by the client" + (f": {code} {text}" if text else "")
        self.tear_down()
        if self._exclusive is not None and not self._exclusive.are_gone(self):
            return
        self.send(0, m.ConnectionCloseOk())
        if self.state == RUNNING:
            self._await_end(CLOSE_OK_S_MAX)

    def _await_end(self, patience_s: float) -> None:
        """Wait for the client to end the connection, and end it after this time."""
        self.state = CLOSING
        if 0 < self.heartbeat_s < patience_s:
            patience_s = float(self.heartbeat_s)
        self._set_timer(patience_s, DROP_TIMER)

    def refuse(self, why: str) -> None:
        """Log that the connection was refused before it ran."""
        self.log_end(log.WARNING, f"refused: {why}")

    def log_loss(self, reason: str) -> None:
        """Log that the socket is closed. `reason` is the cause, if the client did not close it.
        Many libraries end without connection.close, so that is no warning."""
        if not self._received_any:
            self.log_end(log.DEBUG, "closed without a byte: a health check")
        elif self.end:
            self.log_end(log.INFO, self.end)
        elif self.handshake.state != handshake.RUNNING:
            self.log_end(log.WARNING, f"lost during the handshake: {reason or CLOSED_BY_PEER}")
        elif self.parser.unfinished_bytes() > 0:
            why = reason or CLOSED_BY_PEER
            self.log_end(log.WARNING, f"lost in the middle of a message: {why}")
        elif reason:
            self.log_end(log.WARNING, f"lost: {reason}")
        else:
            how = f"closed by the client without connection.close ({CLOSED_BY_PEER})"
            self.log_end(log.INFO, how)

    def log_end(self, level: int, how: str) -> None:
        """Log how the connection ended, once."""
        if self._end_logged:
            return
        self._end_logged = True
        fields: dict[str, object] = {"connection": self.name}
        if self.user.name:
            fields["user"] = self.user.name
        if self.vhost_name:
            fields["vhost"] = self.vhost_name
        self.broker.log(level, f"connection {self.name} {how}", **fields)

    def is_closing(self) -> bool:
        """Whether the broker has closed, or is about to."""
        return self.state != RUNNING

    def is_done(self) -> bool:
        """Whether the connection has ended, but for its last output."""
        return self.state == DONE

    def has_departed(self) -> bool:
        """Whether the peer sends no more, and some of its input still waits."""
        return self.read_ahead is not None and self.read_ahead.departure is not None

    def _state_name(self) -> str:
        return handshake.STATE_NAMES[self.handshake.state]

    # Steps of the handshake, taken by connection_methods.py.

    def tuned(self, frame_size_max: int, channel_max: int, heartbeat_s: int) -> None:
        """Take the limits that both sides agreed on."""
        self.parser.limit_frames(frame_size_max)
        self.payload_size_max = (
            frame_size_max - frames.OVERHEAD if frame_size_max else UNLIMITED_PAYLOAD
        )
        self.channel_max = channel_max
        self.heartbeat_s = heartbeat_s

    def frame_size_max(self) -> int:
        """The largest frame that may go to this client; 0 if there is no limit."""
        size = self.payload_size_max
        return 0 if size == UNLIMITED_PAYLOAD else int(size) + frames.OVERHEAD

    def opened(self, vhost: VirtualHost) -> None:
        """Let the connection run, as the client has entered its virtual host."""
        self.vhost = vhost
        self.vhost_name = vhost.name
        self.octets.since_ms = self.broker.wall_ms()
        vhost.connections += 1
        self.user.connections += 1
        self.broker.open_connections += 1
        events.connection_created(self)
        self.stop_timers()
        if self.credential_until:
            self._timer = self.broker.timers.set(self.credential_until, self, EXPIRY_TIMER)
        if self.heartbeat_s > 0:
            self._heartbeat = Heartbeat(self, self.broker.timers, self.heartbeat_s, self.broker.now)

    def add_to(self, account: MemoryUsage) -> None:
        """Count what this connection takes in memory."""
        buffered = self.output.size() + self.parser.unfinished_bytes() + self.deferred_bytes
        if self.read_ahead is not None:
            buffered += self.read_ahead.size
        account.add_connection(self.tls is not None, buffered)
        for channel in self.channels.values():
            account.add_channel(len(channel.consumers), channel.unacked.count)

    def settle_in(self) -> None:
        """Stop the timers of a proxy: its client has logged in on its own node."""
        self.stop_timers()

    def last_heard(self, seconds: float) -> None:
        """Take the time of the last bytes from a client that is not read."""
        if self._heartbeat is not None:
            self._heartbeat.last_heard(seconds)

    # Timers.

    def stop_timers(self) -> None:
        """Stop the heartbeats, and the timer of the handshake, a close or the certificate."""
        if self._timer is not None:
            self.broker.timers.cancel(self._timer)
            self._timer = None
        if self._heartbeat is not None:
            self._heartbeat.stop()
            self._heartbeat = None

    def _set_timer(self, seconds: float, kind: int) -> None:
        self.stop_timers()
        self._timer = self.broker.timers.set(self.broker.now + seconds, self, kind)

    def on_timer(self, kind: int, now: float) -> None:
        """End the connection, as the handshake, a close or the certificate has run out of time."""
        self._timer = None
        if kind == EXPIRY_TIMER:
            self.force_close("credential expired")
            return
        if kind == HANDSHAKE_TIMER:
            self.refuse(
                f"no connection.open within {self.broker.config.limits.handshake_timeout_s} s "
                f"(state {self._state_name()})"
            )
        self.finish()
