"""A minimal benchmark client that sends pre-encoded frames over a blocking socket.

Frames are encoded before timing starts, so that only the broker is measured.
"""

from __future__ import annotations

import contextlib
import socket
import ssl
import struct
import time

from pamqp import base, commands, frame, header
from pamqp.common import FieldTable

PROTOCOL_HEADER = b"AMQP\x00\x00\x09\x01"
FRAME_HEAD = struct.Struct(">BHI")
ACK_FRAME_BYTES = 21
TIMEOUT_S = 60.0
NOT_FOUND = 404

START_OK = commands.Connection.StartOk({}, "PLAIN", "\x00guest\x00guest", "en_US")
OPEN_STEPS: tuple[tuple[int, base.Frame, type[base.Frame]], ...] = (
    (0, START_OK, commands.Connection.Tune),
    (0, commands.Connection.TuneOk(2047, 131_072, 0), commands.Connection.Tune),
    (0, commands.Connection.Open("/"), commands.Connection.OpenOk),
    (1, commands.Channel.Open(), commands.Channel.OpenOk),
)


def method(channel: int, value: base.Frame) -> bytes:
    """Encode a method frame."""
    return frame.marshal(value, channel)


def publish(
    exchange: str,
    key: str,
    body: bytes,
    *,
    persistent: bool,
    headers: FieldTable | None = None,
) -> bytes:
    """Encode a basic.publish and its content as three frames."""
    properties = commands.Basic.Properties(delivery_mode=2 if persistent else 1, headers=headers)
    return (
        frame.marshal(commands.Basic.Publish(0, exchange, key), 1)
        + frame.marshal(header.ContentHeader(0, len(body), properties), 1)
        + FRAME_HEAD.pack(3, 1, len(body))
        + body
        + b"\xce"
    )


class Client:
    """One connection with channel 1 open, over a blocking socket."""

    def __init__(
        self, port: int, host: str = "127.0.0.1", tls: ssl.SSLContext | None = None
    ) -> None:
        # The sequence number of the last confirm that `await_confirms` has read.
        self.confirmed = 0
        self._socket = socket.create_connection((host, port), timeout=TIMEOUT_S)
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if tls is not None:
            self._socket = tls.wrap_socket(self._socket, server_hostname=host)
        self._socket.sendall(PROTOCOL_HEADER)
        self._receive()
        for channel, value, _ in OPEN_STEPS:
            self._socket.sendall(method(channel, value))
            if not isinstance(value, commands.Connection.TuneOk):
                self._receive()

    def call(self, value: base.Frame) -> base.Frame:
        """Send a method on channel 1 and return the reply."""
        self._socket.sendall(method(1, value))
        return self._receive()

    def send(self, frames: bytes) -> None:
        """Send frames without reading replies. Use `skip` to discard any."""
        self._socket.sendall(frames)

    def read_some(self) -> bytes:
        """Return the next bytes that arrive, without parsing them."""
        data = self._socket.recv(1_048_576)
        if not data:
            raise SystemExit("the broker closed a connection")
        return data

    def skip(self, quiet_s: float) -> None:
        """Discard incoming data until the socket has been idle for `quiet_s` seconds."""
        self._socket.settimeout(quiet_s)
        with contextlib.suppress(TimeoutError):
            while self._socket.recv(1_048_576):
                pass
        self._socket.settimeout(TIMEOUT_S)

    def drop(self) -> None:
        """Close the socket without the AMQP closing handshake."""
        self._socket.close()

    def _receive_any(self) -> object:
        head = self._read(FRAME_HEAD.size)
        data = head + self._read(FRAME_HEAD.unpack(head)[2] + 1)
        return frame.unmarshal(data)[2]

    def _receive(self) -> base.Frame:
        value = self._receive_any()
        if isinstance(value, (commands.Channel.Close, commands.Connection.Close)):
            raise SystemExit(f"the broker refused: {value.reply_code} {value.reply_text}")
        assert isinstance(value, base.Frame), value
        return value

    def _read(self, size: int) -> bytes:
        data = b""
        while len(data) < size:
            more = self._socket.recv(size - len(data))
            if not more:
                raise SystemExit("the broker closed a connection")
            data += more
        return data

    def queue_depth(self, name: str) -> int:
        """Return the number of ready messages in a queue."""
        answer = self.call(commands.Queue.Declare(0, name, passive=True))
        assert isinstance(answer, commands.Queue.DeclareOk)
        return int(answer.message_count)

    def find_queue(self, name: str) -> int:
        """Return the number of ready messages in a queue, or -1 if the queue does not exist.

        In that case the channel is reopened in confirm mode.
        """
        self._socket.sendall(method(1, commands.Queue.Declare(0, name, passive=True)))
        answer = self._receive_any()
        if isinstance(answer, commands.Queue.DeclareOk):
            return int(answer.message_count)
        if not isinstance(answer, commands.Channel.Close) or answer.reply_code != NOT_FOUND:
            raise SystemExit(f"the broker answers a passive declare with {answer}")
        self._socket.sendall(method(1, commands.Channel.CloseOk()))
        self.call(commands.Channel.Open())
        self.call(commands.Confirm.Select())
        return -1

    def time_confirms(self, frames: bytes, count: int) -> list[float]:
        """Publish `count` messages, waiting for each confirm, and return the latencies in seconds.

        The channel must be in confirm mode.
        """
        taken = []
        for _ in range(count):
            started = time.perf_counter()
            self._socket.sendall(frames)
            self._read(ACK_FRAME_BYTES)
            taken.append(time.perf_counter() - started)
        return taken

    def await_confirms(self, last: int) -> None:
        """Read confirms up to sequence number `last`. Raises SystemExit on a nack."""
        while self.confirmed < last:
            answer = self._receive()
            if not isinstance(answer, commands.Basic.Ack):
                raise SystemExit(f"no confirm: {answer}")
            self.confirmed = answer.delivery_tag

    def close(self) -> None:
        """Close the connection."""
        self._socket.sendall(method(0, commands.Connection.Close(200, "", 0, 0)))
        self._receive()
        self._socket.close()
