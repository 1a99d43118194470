"""Reads the PROXY protocol header with which a load balancer announces a client's address.

The proxy-protocol library parses versions 1 and 2. It has no size limits, so they are enforced
here. Checksums are verified here too, because the library computes them over the extensions sorted
by type instead of over the bytes received. Import this module only after
`require_extra("proxy", ...)`.

Source: HAProxy's `doc/proxy-protocol.txt`.
"""

import asyncio
import socket
import struct
from functools import cache
from ipaddress import IPv4Address, IPv6Address, ip_address
from typing import Final

from proxyprotocol import ProxyProtocolIncompleteError, ProxyProtocolWantRead
from proxyprotocol.detect import ProxyProtocolDetect
from proxyprotocol.result import ProxyResult, is_ipv4, is_ipv6

from amqbroker.node import PeerInfo

# The limit in the specification, including the line ending.
VERSION_1_BYTES_MAX: Final = 107
# The format allows 64 KiB, but real headers, including their extensions, are far smaller.
VERSION_2_BYTES_MAX: Final = 4096
VERSION_2_SIGNATURE: Final = b"\r\n\r\n\0\r\nQUIT\n"
# The part of a version 2 header before the addresses: signature, command, family and length.
VERSION_2_START: Final = struct.Struct("!12sBBH")
# The size of the two addresses, by the high four bits of the family: IPv4, IPv6 and Unix.
ADDRESS_BYTES: Final = {1: 12, 2: 36, 3: 216}
# The type and length with which an extension starts.
EXTENSION_START: Final = struct.Struct("!BH")
CHECKSUM_TYPE: Final = 3
CHECKSUM_BYTES: Final = 4
CRC32C_POLYNOMIAL: Final = 0x82F63B78

_PARSER: Final = ProxyProtocolDetect()


class _ChecksumError(Exception):
    """The header's checksum extension does not match its bytes."""


async def read_header(accepted: socket.socket, balancer: PeerInfo) -> PeerInfo:
    """Consume the header, but no byte after it, and return the client's addresses.

    `balancer` has the socket's own addresses. They are kept if the header contains no IP addresses,
    as in a load balancer's health check. Raises ValueError for an invalid header, and OSError if
    the connection ends first.
    """
    data = b""
    while True:
        try:
            return _client_addresses(_PARSER.unpack(_verified(data)), balancer)
        except ProxyProtocolIncompleteError as incomplete:
            wanted = incomplete.want_read
        except _ChecksumError:
            raise ValueError("its checksum is wrong") from None
        except ValueError, struct.error:
            # The library's messages may quote the input, which could be a client's password.
            problem = "it is missing" if not _PARSER.is_valid(data) else "it is malformed"
            raise ValueError(problem) from None
        data += await _receive(accepted, _next_read_size(len(data), wanted))


def _verified(data: bytes) -> bytes:
    """Check a complete version 2 header, and return it without its extensions.

    Any other data is returned unchanged. Raises _ChecksumError.
    """
    if len(data) < VERSION_2_START.size:
        return data
    signature, command, family, length = VERSION_2_START.unpack_from(data)
    if signature != VERSION_2_SIGNATURE or len(data) < VERSION_2_START.size + length:
        return data
    address_bytes = min(length, ADDRESS_BYTES.get(family >> 4, 0))
    addresses_end = position = VERSION_2_START.size + address_bytes
    while position + EXTENSION_START.size <= len(data):
        kind, size = EXTENSION_START.unpack_from(data, position)
        start = position + EXTENSION_START.size
        position = start + size
        if kind == CHECKSUM_TYPE:
            checksum = _crc32c(data[:start] + bytes(CHECKSUM_BYTES) + data[position:])
            if data[start:position] != checksum.to_bytes(CHECKSUM_BYTES, "big"):
                raise _ChecksumError
            break
    # The library would read the addresses of a health check (command LOCAL) as extensions.
    addresses = data[VERSION_2_START.size : addresses_end] if command & 0x0F else b""
    return VERSION_2_START.pack(signature, command, family, len(addresses)) + addresses


def _crc32c(data: bytes) -> int:
    """Return the CRC-32C of RFC 4960, which the standard library lacks."""
    table, crc = _crc32c_table(), 0xFFFFFFFF
    for byte in data:
        crc = table[(crc ^ byte) & 0xFF] ^ (crc >> 8)
    return crc ^ 0xFFFFFFFF


@cache
def _crc32c_table() -> list[int]:
    table = list(range(256))
    for _ in range(8):
        table = [(crc >> 1) ^ (CRC32C_POLYNOMIAL if crc & 1 else 0) for crc in table]
    return table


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
