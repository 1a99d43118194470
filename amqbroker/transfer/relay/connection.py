"""The client side of an AMQP connection: the handshake, heartbeats and one script at a time.

The server is not trusted. Anything unexpected fails the connection with a reason, and nothing that
the server sends raises an exception.

A *transport* carries the bytes: a socket in the I/O layer (server/sockets/outgoing.py), or local.py
for an end in this broker. It calls the methods under "Transport", and closes once `is_closed` is
set.

Declarations use CONTROL_CHANNEL, so that a refused one does not return the unacknowledged messages
of MESSAGE_CHANNEL to their queue.
"""

import re
from collections.abc import Callable
from contextlib import suppress
from enum import StrEnum
from typing import TYPE_CHECKING, Final, final

from librt.strings import BytesWriter

from amqbroker import __version__
from amqbroker.errors import INTERNAL_ERROR, NOT_FOUND, REPLY_SUCCESS
from amqbroker.text.redaction import HIDDEN
from amqbroker.transfer.relay.scripts import RefusedError, Script
from amqbroker.transfer.relay.spec import Peer
from amqbroker.transfer.relay.traffic import MESSAGE_CHANNEL, OUTBOX_BYTES_MAX, Traffic
from amqbroker.transfer.relay.uris import CHANNELS_NEEDED, Uri
from amqbroker.wire import frames
from amqbroker.wire import methods as m
from amqbroker.wire.commands import Ack, Method
from amqbroker.wire.handshake import ORDERED_LINKS_CAPABILITY, PROTOCOL_HEADER, login_refused
from amqbroker.wire.outbox import Outbox, Piece
from amqbroker.wire.parser import Parser

if TYPE_CHECKING:
    from pamqp.base import Frame
    from pamqp.common import FieldTable

CONTROL_CHANNEL: Final = 1
MESSAGE_CHANNEL_METHODS: Final = (m.BasicQos, m.BasicConsume, m.BasicCancel, m.ConfirmSelect)
# The tag of a consumer that is meant to be refused, and therefore uses CONTROL_CHANNEL.
PROBE_TAG: Final = "amqbroker-probe"
REPLY_TIMEOUT_S: Final = 30.0
DEFAULT_FRAME_MAX: Final = 131_072
# A content header cannot be split, so servers exceed the negotiated frame size for a large one.
ACCEPTED_FRAME_MAX: Final = 4 * 1024 * 1024
REASON_LENGTH_MAX: Final = 500
# The part of a server's text that might quote the password. The match does not depend on the
# password, so the result cannot reveal it.
_AFTER_PASSWORD: Final = re.compile(r"(?is)(?<=\bpassword[ :=]).+")
# The credentials for a URI that has none, as in RabbitMQ.
DEFAULT_LOGIN: Final = "guest"


class ConnectionState(StrEnum):
    """The three states that follow CONNECTING are named after the expected method."""

    CONNECTING = "connecting"
    START_DUE = "connection.start"
    TUNE_DUE = "connection.tune"
    OPEN_OK_DUE = "connection.open-ok"
    OPEN = "open"
    CLOSING = "closing"
    CLOSED = "closed"


def client_properties(connection_name: str, is_link: bool = True) -> FieldTable:
    """Return the client properties for the handshake."""
    capabilities = ["authentication_failure_close", "connection.blocked", "consumer_cancel_notify"]
    if is_link:
        capabilities.append(ORDERED_LINKS_CAPABILITY)
    return {
        "product": "amqbroker",
        "version": __version__,
        "connection_name": connection_name,
        "capabilities": dict.fromkeys(capabilities, True),
    }


@final
class LinkConnection:
    """One connection of a link, or of a command-line tool. It is not reused after it has closed."""

    def __init__(
        self,
        uri: Uri,
        name: str,
        traffic: Traffic,
        is_source: bool,
        message_size_max: int,
        buffer_pool: list[BytesWriter],
        wake: Callable[[], None],
    ) -> None:
        """Create the connection. It calls `wake` whenever the link has to inspect it."""
        self.uri = uri
        self.name = name
        self.state = ConnectionState.CONNECTING
        # The reason why the connection failed; "" if it is alive or was closed deliberately.
        self.error = ""
        # The reply code with which the server has closed the message channel or the connection.
        self.close_code = 0
        # The reason in connection.blocked; "" while the server accepts publishes.
        self.blocked_reason = ""
        self.peer = Peer(uri, {})
        self.outbox = Outbox(buffer_pool)
        self.payload_size_max = frames.FRAME_SIZE_MIN - frames.OVERHEAD
        # The networks to which a socket may connect; None if the link may use any.
        self.allowed_networks: tuple[str, ...] | None = None
        # The kinds and names of the objects for whose absence the server has closed a connection
        # (`Peer.can_quote`). The next connection repeats the script without asking for them.
        self.missing: set[tuple[str, str]] = set()
        self.has_found_missing = False
        self.is_consuming = False
        # Whether the connection has ever consumed. Deliveries are accepted from then on, because
        # some arrive after basic.cancel-ok.
        self._has_subscribed = False
        self._traffic = traffic
        self._is_source = is_source
        self._wake = wake
        # The body of a returned message is not needed.
        self._parser = Parser(
            ACCEPTED_FRAME_MAX, message_size_max if is_source else 0, MESSAGE_CHANNEL
        )
        self._password = DEFAULT_LOGIN if uri.password is None else uri.password
        self._script: Script[None] | None = None
        # The method whose reply the script is waiting for.
        self._request: Frame | None = None
        self._heartbeat_s = 0
        # The times since the last input, the last output, and the start of the current wait. They
        # advance only in `tick`, so a pause of this process does not count against the server.
        self._silent_s = 0.0
        self._idle_s = 0.0
        self._waiting_s = 0.0

    @property
    def is_closed(self) -> bool:
        return self.state == ConnectionState.CLOSED

    @property
    def is_idle(self) -> bool:
        """Whether the connection is open and can run a script."""
        return self.state == ConnectionState.OPEN and self._script is None

    # Transport.

    def on_connected(self, password: str | None = None) -> None:
        """Start the handshake. `password` is the content of the URI's `password_file`."""
        if self.state == ConnectionState.CONNECTING:
            if password is not None:
                self._password = password
            self.outbox.write_reply(PROTOCOL_HEADER)
            self.state = ConnectionState.START_DUE
            self._waiting_s = 0.0
            self._wake()

    def on_logged_in(self, server_properties: FieldTable) -> None:
        """Skip to connection.open, for a local client that has a user and no frame size limit."""
        self.peer = Peer(self.uri, server_properties)
        self._parser.limit_frames(0)
        self.payload_size_max = self._parser.payload_size_max
        self._open()

    def on_data(self, data: bytes) -> None:
        """Process bytes from the server."""
        if self.is_closed:
            return
        self._silent_s = 0.0
        commands = self._parser.receive(data)
        index = 0
        while not self.is_closed:
            if self.state == ConnectionState.OPEN and self._has_subscribed:
                index = self._traffic.receive(commands, index)
            elif self.state == ConnectionState.OPEN and not self._is_source:
                index = self._traffic.confirm(commands, index)
            if index == len(commands):
                break
            self._handle(commands[index])
            index += 1
        if self._parser.error is not None and self.state == ConnectionState.START_DUE:
            self.fail("it does not speak AMQP 0-9-1: check the port, and whether it needs amqps")
        elif self._parser.error is not None:
            self.fail(f"it sent invalid data: {self._parser.error.reply_text}")
        self._wake()

    def on_lost(self, reason: str) -> None:
        """Handle a transport that has failed or closed. `reason` is "" for an end of stream."""
        if self.state in (
            ConnectionState.START_DUE,
            ConnectionState.TUNE_DUE,
            ConnectionState.OPEN_OK_DUE,
        ):
            reason = f"{reason or 'it closed the connection'} before sending {self.state}"
        self.fail(reason or "it closed the connection")

    def take_output(self) -> list[Piece]:
        """Remove and return the bytes to send."""
        size = self.outbox.size()
        if size > 0:
            self._idle_s = 0.0
        if size >= OUTBOX_BYTES_MAX:
            self._wake()
        return self.outbox.take()

    def must_pause(self) -> bool:
        """Return whether the transport must stop reading."""
        return self._is_source and self.state == ConnectionState.OPEN and self._traffic.is_full()

    # Link.

    def run(self, script: Script[None]) -> None:
        """Start a script. The connection fails if the script raises `RefusedError`."""
        assert self.is_idle, self.state
        self._script = script
        self._resume_script(None)

    def resume_publishing(self) -> None:
        """Tell an amqbroker destination that the rejected messages follow."""
        if self.peer.supports_links:
            self._send(MESSAGE_CHANNEL, m.ConfirmSelect(nowait=True))

    def tick(self, seconds: float) -> None:
        """Advance the connection's clocks: send a heartbeat, or fail after a timeout."""
        self._idle_s += seconds
        if not self.must_pause():
            self._silent_s += seconds
            self._waiting_s += seconds
        if self.state == ConnectionState.CONNECTING:
            if self._waiting_s > self.uri.connect_timeout_s:
                self.fail(f"no connection within {self.uri.connect_timeout_s:g} s")
        elif self.state != ConnectionState.OPEN:
            timeout_s = min(REPLY_TIMEOUT_S, self.uri.connect_timeout_s)
            if self._waiting_s > timeout_s:
                self.fail(f"it did not send {self.state} within {timeout_s:g} s")
        elif self._request is not None and self._waiting_s > REPLY_TIMEOUT_S:
            self.fail(f"it did not reply to {_name(self._request)} within {REPLY_TIMEOUT_S:g} s")
        elif self._heartbeat_s and self._silent_s > 2 * self._heartbeat_s:
            self.fail(f"it sent no heartbeat for {2 * self._heartbeat_s} s")
        elif self._heartbeat_s and self._idle_s >= self._heartbeat_s / 2 and not self.outbox.size():
            self.outbox.write_reply(frames.HEARTBEAT_FRAME)

    def close(self) -> None:
        """Start a graceful close, which is complete when the server has replied."""
        if self.state == ConnectionState.OPEN:
            self._send(0, m.ConnectionClose(REPLY_SUCCESS, "the link is stopping", 0, 0))
            self.state = ConnectionState.CLOSING
        elif self.state != ConnectionState.CLOSING:
            self.abort()

    def abort(self) -> None:
        """Close the connection without waiting for the server."""
        if self.state == ConnectionState.OPEN:
            self.close()
        self.state = ConnectionState.CLOSED
        self._script = self._request = None
        self._wake()

    def fail(self, reason: str) -> None:
        """Abort the connection and record why, unless it was closing anyway."""
        if self.state not in (ConnectionState.CLOSING, ConnectionState.CLOSED):
            self.error = self._presentable(reason)
        self.abort()

    def _presentable(self, text: str) -> str:
        """Sanitize text from the server for logging."""
        text = _AFTER_PASSWORD.sub(HIDDEN, text)
        return "".join(c if c.isprintable() else "?" for c in text[:REASON_LENGTH_MAX])

    # Input.

    def _handle(self, command: object) -> None:
        if isinstance(command, Method) and command.channel == 0:
            self._handle_connection_method(command.frame)
        elif self.state == ConnectionState.CLOSING:
            return
        elif isinstance(command, Method) and self.state == ConnectionState.OPEN:
            self._handle_channel_method(command.channel, command.frame)
        elif isinstance(command, Ack):
            self.fail("it confirmed a message that was not sent")
        else:
            self.fail("it sent a message or method that was not requested")

    def _handle_connection_method(self, frame: Frame) -> None:
        if isinstance(frame, m.ConnectionClose):
            code = frame.reply_code or 0
            text = (
                self._login_refusal(code)
                if self.state == ConnectionState.TUNE_DUE
                else frame.reply_text
            )
            self._on_closed_by_server(RefusedError(code, text))
        elif self.state == ConnectionState.CLOSING:
            if isinstance(frame, m.ConnectionCloseOk):
                self.abort()
        elif isinstance(frame, m.ConnectionStart) and self.state == ConnectionState.START_DUE:
            self._log_in(frame)
        elif isinstance(frame, m.ConnectionTune) and self.state == ConnectionState.TUNE_DUE:
            self._tune(frame)
        elif isinstance(frame, m.ConnectionOpenOk) and self.state == ConnectionState.OPEN_OK_DUE:
            self.state = ConnectionState.OPEN
            self._send(CONTROL_CHANNEL, m.ChannelOpen())
            self._send(MESSAGE_CHANNEL, m.ChannelOpen())
        elif isinstance(frame, m.ConnectionBlocked):
            self.blocked_reason = self._presentable(frame.reason) or "blocked"
        elif isinstance(frame, m.ConnectionUnblocked):
            self.blocked_reason = ""
        else:
            self.fail(f"it sent an unexpected {_name(frame)}")

    def _login_refusal(self, code: int) -> str:
        """Describe a refused login without the server's own text, which might quote the password.

        Blanking the password instead would reveal it whenever it equals another word of the text.
        """
        usual = login_refused(self.uri.mechanism)
        return usual.reply_text if code == usual.code else f"it refused the login with code {code}"

    def _on_closed_by_server(self, error: RefusedError) -> None:
        kind, name, is_passive = _declaration(self._request)
        if error.code == INTERNAL_ERROR and is_passive and not self.peer.can_quote(name):
            self.missing.add((kind, name))
            self.has_found_missing = True
            self._send(0, m.ConnectionCloseOk())
            self.state = ConnectionState.CLOSED
            self.abort()
            return
        if self._script is not None:
            with suppress(RefusedError, StopIteration):
                self._script.throw(error)
        self._send(0, m.ConnectionCloseOk())
        self.close_code = error.code
        if self.state != ConnectionState.CLOSING:
            self.error = self._presentable(str(error)) or "it closed the connection"
        self.state = ConnectionState.CLOSED
        self.abort()

    def _log_in(self, start: m.ConnectionStart) -> None:
        self.peer = Peer(self.uri, start.server_properties)
        mechanism = self.uri.mechanism
        if mechanism not in start.mechanisms.split():
            self.fail(f"it does not offer the login mechanism {mechanism}")
            return
        user = self.uri.user or DEFAULT_LOGIN
        response = f"\0{user}\0{self._password}" if mechanism == "PLAIN" else ""
        properties = client_properties(self.name, self._traffic.is_link())
        self._send(0, m.ConnectionStartOk(properties, mechanism, response))
        self.state = ConnectionState.TUNE_DUE

    def _tune(self, offer: m.ConnectionTune) -> None:
        if 0 < offer.frame_max < frames.FRAME_SIZE_MIN or 0 < offer.channel_max < CHANNELS_NEEDED:
            self.fail(f"it allows only {offer.channel_max} channels and {offer.frame_max} bytes")
            return
        wanted = self.uri.frame_max or offer.frame_max or DEFAULT_FRAME_MAX
        frame_max = min(wanted, offer.frame_max or wanted, ACCEPTED_FRAME_MAX)
        self.payload_size_max = frame_max - frames.OVERHEAD
        if not self.uri.is_local:
            self._heartbeat_s = min(self.uri.heartbeat_s, offer.heartbeat or self.uri.heartbeat_s)
        self._send(0, m.ConnectionTuneOk(CHANNELS_NEEDED, frame_max, self._heartbeat_s))
        self._open()

    def _open(self) -> None:
        self._send(0, m.ConnectionOpen(self.uri.vhost))
        self.state = ConnectionState.OPEN_OK_DUE

    def _handle_channel_method(self, channel: int, frame: Frame) -> None:
        request = self._request
        is_awaited = request is not None and channel == _channel_for(request)
        if isinstance(frame, m.ChannelClose):
            self._send(channel, m.ChannelCloseOk())
            # Before its first consumer, the message channel has no delivery tags to lose.
            is_unused = isinstance(request, m.BasicConsume) and not self._has_subscribed
            if is_awaited and (channel == CONTROL_CHANNEL or is_unused):
                self._send(channel, m.ChannelOpen())
                self._resume_script(RefusedError(frame.reply_code or 0, frame.reply_text))
            else:
                self.close_code = frame.reply_code or 0
                self.fail(frame.reply_text or "it closed the channel")
        elif request is not None and is_awaited and frame.name in request.valid_responses:
            if isinstance(frame, m.BasicConsumeOk):
                self.is_consuming = self._has_subscribed = True
            elif isinstance(frame, m.BasicCancelOk):
                self.is_consuming = False
            self._resume_script(frame)
        elif isinstance(frame, m.BasicNack) and channel == MESSAGE_CHANNEL and not self._is_source:
            if not self._traffic.settle(frame.delivery_tag, frame.multiple, False):
                self.fail("it rejected a message that was not sent")
        elif isinstance(frame, m.BasicReturn):
            if not self._traffic.accept_return(frame.exchange, frame.routing_key or ""):
                self.fail(f"it returned a message ({frame.reply_text}): its queue does not exist")
        elif isinstance(frame, m.BasicCancel):
            self.fail("it cancelled the consumer: the queue was deleted or is unavailable")
        elif not isinstance(frame, m.ChannelOpenOk):
            self.fail(f"it sent an unexpected {_name(frame)}")

    # Output.

    def _resume_script(self, reply: Frame | RefusedError | None) -> None:
        """Run the script until it has to wait for the next reply."""
        script = self._script
        assert script is not None
        self._request = None
        self._waiting_s = 0.0
        try:
            request = script.throw(reply) if isinstance(reply, RefusedError) else script.send(reply)
            while getattr(request, "nowait", False):
                self._send_request(request)
                request = next(script)
            kind, name, is_passive = _declaration(request)
            if is_passive and (kind, name) in self.missing:
                text = f"NOT_FOUND - {kind} '{name}' is missing or unavailable"
                self._resume_script(RefusedError(NOT_FOUND, text))
                return
            self.missing.discard((kind, name))
            self._send_request(request)
            self._request = request
        except StopIteration:
            self.missing.clear()
            self._script = None
        except RefusedError as error:
            self.fail(str(error) or "it closed the channel")
        finally:
            # The traceback of a refusal refers to this call, and would form a cycle with `reply`.
            del reply

    def _send_request(self, request: Frame) -> None:
        try:
            self._send(_channel_for(request), request)
        except ValueError as error:
            raise RefusedError(0, f"{_name(request)} cannot be encoded: {error}") from None

    def _send(self, channel: int, frame: Frame) -> None:
        self.outbox.write_reply(m.encode_method(channel, frame))


def _declaration(request: Frame | None) -> tuple[str, str, bool]:
    """Return the kind and the name of the object that a method declares, and its passive flag."""
    if isinstance(request, m.QueueDeclare):
        return "queue", request.queue, request.passive
    if isinstance(request, m.ExchangeDeclare):
        return "exchange", request.exchange, request.passive
    return "", "", False


def _channel_for(request: Frame) -> int:
    if isinstance(request, m.BasicConsume) and request.consumer_tag == PROBE_TAG:
        return CONTROL_CHANNEL
    return MESSAGE_CHANNEL if isinstance(request, MESSAGE_CHANNEL_METHODS) else CONTROL_CHANNEL


def _name(frame: Frame) -> str:
    return m.method_name(frame.index >> 16, frame.index & 0xFFFF)
