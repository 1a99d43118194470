"""Reading PROXY protocol headers from a socket."""

import asyncio
import socket
import struct

import pytest

from amqbroker.node import PeerInfo
from amqbroker.server.sockets.proxy_protocol import _crc32c, read_header
from tests.server.sockets.proxy_protocol import LOCAL, SIGNATURE, UNKNOWN, version_1, version_2

BALANCER = PeerInfo("127.0.0.1", 40000, "127.0.0.1", 5672)


def read(data, step=1 << 20):
    """Send `data` in pieces of `step` bytes. Return the addresses and the unread bytes."""

    async def exchange():
        balancer, broker = socket.socketpair()
        with balancer, broker:
            broker.setblocking(False)
            reading = asyncio.ensure_future(read_header(broker, BALANCER))
            for start in range(0, len(data), step):
                balancer.sendall(data[start : start + step])
                await asyncio.sleep(0)
            balancer.close()
            return await reading, broker.recv(100)

    return asyncio.run(exchange())


@pytest.mark.parametrize("step", [1, 1000])
@pytest.mark.parametrize(
    ("header", "name"),
    [
        (version_1("203.0.113.7"), "203.0.113.7:1234 -> 192.0.2.1:5672"),
        (version_2("203.0.113.7"), "203.0.113.7:1234 -> 192.0.2.1:5672"),
        (version_2("203.0.113.7", padding=4065), "203.0.113.7:1234 -> 192.0.2.1:5672"),
        (version_1("2001:db8::7%zone", "2001:db8::1"), "2001:db8::7:1234 -> 2001:db8::1:5672"),
        (version_2("::ffff:203.0.113.7", "2001:db8::1"), "203.0.113.7:1234 -> 2001:db8::1:5672"),
        (UNKNOWN, str(BALANCER)),
        (LOCAL, str(BALANCER)),
    ],
    ids=["v1", "v2", "v2-largest", "v1-ipv6", "v2-mapped", "unknown", "local"],
)
def test_reading_a_header_consumes_no_bytes_after_it(header, name, step):
    peer, rest = read(header + b"AMQP", step)
    assert (str(peer), peer.load_balancer, rest) == (name, "127.0.0.1", b"AMQP")


@pytest.mark.parametrize(
    ("data", "problem"),
    [
        (b"AMQP\x00\x00\x09\x01", "it is missing"),
        (b"PROXY " + b"x" * 1000, "it is longer than 107 bytes"),
        (version_2("203.0.113.7", padding=4066)[:16], "it is longer than 4096 bytes"),
        (b"PROXY TCP4 secret 192.0.2.1 1 2\r\n", "it is malformed"),
        (b"PROXY TCP4 \xff 192.0.2.1 1 2\r\n", "it is malformed"),
        (b"PROXY TCP4 192.0.2.2 192.0.2.1 65536 2\r\n", "it is malformed"),
        (b"PROXY UNKNOWN\n", "it is malformed"),
        (SIGNATURE + b"\x21\x11\x00\x02ab", "it is malformed"),
        (SIGNATURE + b"\x31\x11\x00\x00", "it is malformed"),
    ],
    ids=range(9),
)
def test_an_invalid_header_is_refused(data, problem):
    with pytest.raises(ValueError, match=f"^{problem}$"):
        read(data)


def test_a_truncated_header_is_treated_as_a_disconnect():
    with pytest.raises(ConnectionResetError):
        read(version_2("203.0.113.7")[:-1])


def test_the_checksum_is_crc32c():
    # The check value in the catalogues of CRC algorithms.
    assert _crc32c(b"123456789") == 0xE3069283


def test_the_checksum_covers_the_extensions_in_the_order_received():
    """AWS PrivateLink sends the checksum, an endpoint id and padding, which are not sorted."""
    body = version_2("203.0.113.7")[16:] + b"\x03\0\x04\0\0\0\0\xea\0\x02id\x04\0\x01\0"
    header = bytearray(SIGNATURE + struct.pack("!BBH", 0x21, 0x11, len(body)) + body)
    header[31:35] = struct.pack("!I", _crc32c(header))
    assert read(header + b"AMQP")[0].host == "203.0.113.7"
    header[-1] ^= 1
    with pytest.raises(ValueError, match="its checksum is wrong"):
        read(header)
