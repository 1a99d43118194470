"""Reads the PROXY protocol header with which a load balancer announces a client's address.

The proxy-protocol library parses versions 1 and 2. It has no size limits, so they are enforced
here. Import this module only after `require_extra("proxy", ...)`.

Source: HAProxy's `doc/proxy-protocol.txt`.
"""

from __future__ import annotations

import asyncio
import socket
import struct
from ipaddress import IPv4Address, IPv6Address, ip_address
from typing import Final

from proxyprotocol import (
    ProxyProtocolChecksumError,
    ProxyProtocolIncompleteError,
    ProxyProtocolWantRead,
)
from proxyprotocol.detect import ProxyProtocolDetect
from proxyprotocol.result import ProxyResult, is_ipv4, is_ipv6

from amqbroker.node import PeerInfo

# The limit in the specification, including the line ending.
VERSION_1_BYTES_MAX: Final = 107
# The format allows 64 KiB, but real headers, including their extensions, are far smaller.
VERSION_2_BYTES_MAX: Final = 4096

_PARSER: Final = ProxyProtocolDetect()


async def read_header(accepted: socket.socket, balancer: PeerInfo) -> PeerInfo:
    """Consume the header, but no byte after it, and return the client's addresses.

    `balancer` has the socket's own addresses. They are kept if the header contains no IP addresses,
    as in a load balancer's health check. Raises ValueError for an invalid header, and OSError if
    the connection ends first.
    """
    data = b""
    while True:
        try:
            return _client_addresses(_PARSER.unpack(data), balancer)
        except ProxyProtocolIncompleteError as incomplete:
            wanted = incomplete.want_read
        except ProxyProtocolChecksumError:
            raise ValueError("its checksum is wrong") from None
        except (ValueError, struct.error):
            # The library's messages may quote the input, which could be a client's password.
            problem = "it is missing" if not _PARSER.is_valid(data) else "it is malformed"
            raise ValueError(problem) from None
        data += await _receive(accepted, _next_read_size(len(data), wanted))


def _next_read_size(received: int, wanted: ProxyProtocolWantRead) -> int:
    # A version 1 header is a line of unknown length, so it must be read byte by byte.
    size = wanted.want_bytes or 1
    size_max = VERSION_1_BYTES_MAX if wanted.want_line else VERSION_2_BYTES_MAX
    if received + size > size_max:
        raise ValueError(f"it is longer than {size_max} bytes")
    return size


async def _receive(accepted: socket.socket, size: int) -> bytes:
    try:
        # uvloop's sock_recv takes an event-loop iteration even if the data has already arrived.
        data = accepted.recv(size)
    except BlockingIOError:
        data = await asyncio.get_running_loop().sock_recv(accepted, size)
    if not data:
        raise ConnectionResetError
    return data


def _client_addresses(header: ProxyResult, balancer: PeerInfo) -> PeerInfo:
    if is_ipv4(header) or is_ipv6(header):
        (host, port), (local_host, local_port) = header.source, header.dest
        peer = PeerInfo(_host_text(host), port, _host_text(local_host), local_port)
    else:
        peer = PeerInfo(balancer.host, balancer.port, balancer.local_host, balancer.local_port)
    peer.load_balancer = balancer.host
    return peer


def _host_text(address: IPv4Address | IPv6Address) -> str:
    """Format an address without an IPv6 zone, and an IPv4-mapped address as plain IPv4."""
    mapped = address.ipv4_mapped if isinstance(address, IPv6Address) else None
    return str(mapped or ip_address(address.packed))
