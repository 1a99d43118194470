"""A fast, blocking AMQP client with one channel, for load tests and benchmarks.

Callers encode frames in advance and send them in bulk, so that the broker is the bottleneck.
"""

import socket
import ssl
import struct
import time
from contextlib import suppress
from typing import NamedTuple

from pamqp import base, commands, encode, frame
from pamqp.common import FieldTable

from tests.support.peer import PROTOCOL_HEADER
from tests.support.polling import WAIT_S

CHANNEL = 1
FRAME_MAX = 131_072
FRAME_HEAD = struct.Struct(">BHI")
READ_BYTES = 1 << 18
NOT_FOUND = 404

METHOD, HEADER, BODY = 1, 2, 3
BASIC_PUBLISH = 60 << 16 | 40
BASIC_DELIVER = 60 << 16 | 60
BASIC_ACK = 60 << 16 | 80
BASIC_NACK = 60 << 16 | 120
HAS_HEADERS, HAS_DELIVERY_MODE = 0x2000, 0x1000

# What a client sends after the protocol header, as (channel, method). Only tune-ok has no reply.
OPEN_STEPS: tuple[tuple[int, base.Frame], ...] = (
    (0, commands.Connection.StartOk({}, "PLAIN", "\0guest\0guest", "en_US")),
    (0, commands.Connection.TuneOk(2047, FRAME_MAX, 0)),
    (0, commands.Connection.Open("/")),
    (CHANNEL, commands.Channel.Open()),
)


class ClientError(Exception):
    """The connection was lost, or the broker refused a method or a message."""


class Confirm(NamedTuple):
    """A basic.ack or basic.nack from the broker."""

    tag: int
    multiple: bool
    acked: bool


class Delivery(NamedTuple):
    """A message delivered to a consumer."""

    tag: int
    redelivered: bool
    body: bytes


Event = Confirm | Delivery | base.Frame


class Client:
    """A connection of `guest`, with one open channel. Its methods raise ClientError."""

    def __init__(
        self,
        port: int,
        host: str = "127.0.0.1",
        tls: ssl.SSLContext | None = None,
        timeout_s: float = WAIT_S,
        heartbeat_s: int = 0,
    ) -> None:
        try:
            self.socket = socket.create_connection((host, port), timeout_s)
        except OSError as error:
            raise ClientError(str(error)) from error
        # The highest sequence number that `await_confirms` has read.
        self._confirmed = 0
        self._unparsed = b""
        self._events: list[Event] = []
        # The delivery whose body is being received.
        self._tag = 0
        self._redelivered = False
        self._missing = 0
        self._body: list[bytes] = []
        try:
            self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            if tls is not None:
                self.socket = tls.wrap_socket(self.socket, server_hostname=host)
            self._handshake(heartbeat_s)
        except BaseException:
            self.drop()
            raise

    def _handshake(self, heartbeat_s: int) -> None:
        self.send(PROTOCOL_HEADER)
        self.expect(commands.Connection.Start)
        for channel, step in OPEN_STEPS:
            if isinstance(step, commands.Connection.TuneOk):
                self.send(method(channel, type(step)(step.channel_max, FRAME_MAX, heartbeat_s)))
            else:
                self.send(method(channel, step))
                self.expect(base.Frame)

    def close(self) -> None:
        """Close the connection with the AMQP handshake."""
        self.send(method(0, commands.Connection.Close(200, "", 0, 0)))
        self.expect(commands.Connection.CloseOk)
        self.drop()

    def drop(self) -> None:
        """Close the socket without the AMQP handshake."""
        self.socket.close()

    # Bytes.

    def send(self, data: bytes) -> None:
        """Send encoded frames."""
        try:
            self.socket.sendall(data)
        except OSError as error:
            raise ClientError(str(error)) from error

    def read_some(self) -> bytes:
        """Return the bytes that follow the last parsed frame. Wait if there are none."""
        data, self._unparsed = self._unparsed, b""
        return data or self._read()

    def skip(self, quiet_s: float) -> None:
        """Discard incoming data until none has arrived for `quiet_s` seconds."""
        self._unparsed, timeout_s = b"", self.socket.gettimeout()
        self.socket.settimeout(quiet_s)
        with suppress(TimeoutError):
            while self.socket.recv(READ_BYTES):
                pass
        self.socket.settimeout(timeout_s)

    def _read(self) -> bytes:
        try:
            data = self.socket.recv(READ_BYTES)
        except OSError as error:
            raise ClientError(str(error)) from error
        if not data:
            raise ClientError("the broker closed the connection")
        return data

    # Methods and messages.

    def call[T: Event](self, request: base.Frame, reply: type[T] = base.Frame) -> T:
        """Send a method on the channel, and return the reply."""
        self.send(method(CHANNEL, request))
        return self.expect(reply)

    def expect[T: Event](self, kind: type[T]) -> T:
        """Wait for an event of this type, and keep earlier events for `receive`.

        The frames after it stay unparsed, so that `read_some` can continue there.
        """
        position = 0
        while True:
            while position == len(self._events):
                self._parse(until=kind)
            event = self._events[position]
            if isinstance(event, commands.Channel.Close):
                del self._events[position]
                raise ClientError(f"{event.reply_code} {event.reply_text}")
            if isinstance(event, kind):
                del self._events[position]
                return event
            position += 1

    def receive(self) -> list[Event]:
        """Return the events that have arrived. Read from the socket once if there are none."""
        if not self._events:
            self._parse()
        events, self._events = self._events, []
        return events

    def queue_depth(self, name: str) -> int:
        """Return the number of ready messages in a queue."""
        declare = commands.Queue.Declare(queue=name, passive=True)
        return self.call(declare, commands.Queue.DeclareOk).message_count

    def find_queue(self, name: str) -> int:
        """Like `queue_depth`, but return -1 if the queue is missing.

        The broker closes the channel in that case, so it is reopened in confirm mode.
        """
        try:
            return self.queue_depth(name)
        except ClientError as error:
            if not str(error).startswith(f"{NOT_FOUND} "):
                raise
        self.send(method(CHANNEL, commands.Channel.CloseOk()))
        self.call(commands.Channel.Open())
        self.call(commands.Confirm.Select())
        self._confirmed = 0
        return -1

    def await_confirms(self, last: int) -> None:
        """Read confirms up to the sequence number `last`. A nack is an error."""
        while self._confirmed < last:
            for event in self.receive():
                if not (isinstance(event, Confirm) and event.acked):
                    raise ClientError(f"expected a confirm, but received {event}")
                self._confirmed = max(self._confirmed, event.tag)

    def time_confirms(self, frames: bytes, count: int) -> list[float]:
        """Publish `count` times, waiting for each confirm. Return the latencies in seconds."""
        latencies = []
        for _ in range(count):
            started = time.perf_counter()
            self.send(frames)
            self.expect(Confirm)
            latencies.append(time.perf_counter() - started)
        return latencies

    # Parsing.

    def _parse(self, until: type | tuple[()] = ()) -> None:
        """Turn frames into events, and stop after an event of the type `until`.

        Read from the socket first if no frame is complete.
        """
        data = self._unparsed
        if len(data) < 8 or len(data) < 8 + FRAME_HEAD.unpack_from(data)[2]:
            data += self._read()
        start, length, events = 0, len(data), self._events
        while start + 8 <= length and not (events and isinstance(events[-1], until)):
            kind, _, size = FRAME_HEAD.unpack_from(data, start)
            end = start + 8 + size
            if end > length:
                break
            payload = data[start + 7 : end - 1]
            if kind == METHOD:
                self._parse_method(payload, data[start:end])
            elif kind == HEADER:
                self._missing = int.from_bytes(payload[4:12], "big")
            elif kind == BODY:
                self._body.append(payload)
                self._missing -= size
            if kind in (HEADER, BODY) and self._missing == 0:
                events.append(Delivery(self._tag, self._redelivered, b"".join(self._body)))
                self._body = []
            start = end
        self._unparsed = data[start:]

    def _parse_method(self, payload: bytes, whole: bytes) -> None:
        index = int.from_bytes(payload[:4], "big")
        if index == BASIC_DELIVER:
            self._tag, self._redelivered = struct.unpack_from(">Q?", payload, 5 + payload[4])
        elif index in (BASIC_ACK, BASIC_NACK):
            tag = int.from_bytes(payload[4:12], "big")
            self._events.append(Confirm(tag, payload[12] & 1 != 0, index == BASIC_ACK))
        else:
            _, _, value = frame.unmarshal(whole)
            assert isinstance(value, base.Frame), value
            if isinstance(value, commands.Connection.Close):
                self.send(method(0, commands.Connection.CloseOk()))
                raise ClientError(f"{value.reply_code} {value.reply_text}")
            self._events.append(value)


def method(channel: int, value: base.Frame) -> bytes:
    """Encode a method frame."""
    return frame.marshal(value, channel)


def publish(
    exchange: str, key: str, body: bytes, *, persistent: bool, headers: FieldTable | None = None
) -> bytes:
    """Encode a basic.publish and its content."""
    arguments = struct.pack(">IH", BASIC_PUBLISH, 0) + _short(exchange) + _short(key) + b"\0"
    flags = HAS_DELIVERY_MODE if headers is None else HAS_DELIVERY_MODE | HAS_HEADERS
    header = struct.pack(">HHQH", 60, 0, len(body), flags)
    if headers is not None:
        header += encode.field_table(headers)
    header += b"\2" if persistent else b"\1"
    size = FRAME_MAX - 8
    parts = [_frame(BODY, body[start : start + size]) for start in range(0, len(body), size)]
    return b"".join([_frame(METHOD, arguments), _frame(HEADER, header), *parts])


def ack_frame(tag: int, multiple: bool) -> bytes:
    """Encode a basic.ack."""
    return _frame(METHOD, struct.pack(">IQB", BASIC_ACK, tag, multiple))


def nack_frame(tag: int, multiple: bool, requeue: bool) -> bytes:
    """Encode a basic.nack."""
    return _frame(METHOD, struct.pack(">IQB", BASIC_NACK, tag, multiple | requeue << 1))


def _frame(kind: int, payload: bytes) -> bytes:
    return FRAME_HEAD.pack(kind, CHANNEL, len(payload)) + payload + b"\xce"


def _short(text: str) -> bytes:
    data = text.encode()
    return bytes([len(data)]) + data
