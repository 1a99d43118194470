"""Asks the system about the sockets of clients that are not read, or that do not read.

Only Linux tells. Elsewhere the answers are those of a client that is well. Source: tcp(7), and
`struct tcp_info` in linux/tcp.h.
"""

from __future__ import annotations

import asyncio
import fcntl
import select
import socket
import struct
import sys
import termios
from typing import Final

INFO_SIZE: Final = 128
# Two numbers: milliseconds since the last bytes came, and since the last acknowledgement.
LAST_AT: Final = 52
# How many bytes the client's system has taken.
TAKEN_AT: Final = 120
# With so many bytes unread, the socket of a client may be too full for its heartbeats.
UNREAD_MAX: Final = 4096


def last_heard_s(transport: asyncio.Transport) -> float:
    """How long ago the last bytes of a client came, whether they were read or not. If it may be
    unable to send more, its system's word counts as well."""
    info = _info(transport)
    if not info:
        return 0.0
    received_ms, acknowledged_ms = struct.unpack_from("=II", info, LAST_AT)
    if _unread(transport) >= UNREAD_MAX:
        received_ms = min(received_ms, acknowledged_ms)
    return float(received_ms) / 1000


def bytes_taken(transport: asyncio.Transport) -> int:
    """How many bytes the client's socket has accepted; 0 if the system does not tell."""
    info = _info(transport)
    return int(struct.unpack_from("=Q", info, TAKEN_AT)[0]) if info else 0


def has_unsent(transport: asyncio.Transport) -> bool:
    """Whether bytes wait for room in the client's socket."""
    if transport.get_write_buffer_size() > 0:
        return True
    if transport.get_extra_info("ssl_object") is None:
        return False
    # Beneath TLS is a buffer that nobody shows. It has something if the socket takes no more.
    poll = select.poll()
    poll.register(transport.get_extra_info("socket").fileno(), select.POLLOUT)
    return not poll.poll(0)


def _info(transport: asyncio.Transport) -> bytes:
    known = b""
    if sys.platform == "linux":
        known = transport.get_extra_info("socket").getsockopt(
            socket.IPPROTO_TCP, socket.TCP_INFO, INFO_SIZE
        )
    return known if len(known) == INFO_SIZE else b""


def _unread(transport: asyncio.Transport) -> int:
    count = fcntl.ioctl(transport.get_extra_info("socket").fileno(), termios.FIONREAD, bytes(4))
    return int.from_bytes(count, sys.byteorder)
