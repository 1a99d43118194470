"""TCP connections to a broker."""

import socket

from tests.support.peer import PROTOCOL_HEADER
from tests.support.polling import WAIT_S


class SocketTransport:
    """A transport over a blocking TCP socket."""

    exact = False

    def __init__(self, host: str, port: int) -> None:
        self.closed = False
        self._socket = socket.create_connection((host, port), timeout=WAIT_S)
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)

    def send(self, data: bytes) -> None:
        """Send bytes, unless the broker has closed the connection."""
        try:
            self._socket.settimeout(WAIT_S)
            self._socket.sendall(data)
        except OSError:
            self.closed = True

    def receive(self, timeout_s: float) -> bytes:
        """Return the available bytes, or b"" on timeout or end of stream."""
        if self.closed and self._socket.fileno() < 0:
            return b""
        try:
            self._socket.settimeout(max(timeout_s, 0.001))
            data = self._socket.recv(1 << 16)
        except TimeoutError:
            return b""
        except OSError:
            data = b""
        if not data:
            self.closed = True
        return data

    def close(self) -> None:
        """Close the socket."""
        self.closed = True
        self._socket.close()


def answers(port: int) -> bool:
    """Return whether a broker on this loopback port replies to the protocol header."""
    try:
        with socket.create_connection(("127.0.0.1", port), timeout=2) as connection:
            connection.sendall(PROTOCOL_HEADER)
            return connection.recv(1) == b"\x01"  # a method frame
    except OSError:
        return False
