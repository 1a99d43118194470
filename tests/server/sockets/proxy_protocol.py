"""PROXY protocol headers, and a client that sends them as a load balancer would."""

import socket
import struct
from ipaddress import ip_address

from tests.support.peer import Peer
from tests.support.sockets import SocketTransport

BALANCER = "127.0.0.2"
LISTENERS = [{"address": "127.0.0.1:0", "proxy_protocol": [BALANCER, "2001:db8::/32"]}]
SIGNATURE = b"\r\n\r\n\x00\r\nQUIT\n"
LOCAL = SIGNATURE + b"\x20\x00\x00\x00"
UNKNOWN = b"PROXY UNKNOWN\r\n"


class Transport(SocketTransport):
    """A transport for a socket that is already connected."""

    def __init__(self, connected):
        self.closed = False
        self._socket = connected


def connect(port, header, source=BALANCER, tls=None):
    """Connect from `source`, send the header byte by byte, and then start TLS if requested."""
    connected = socket.create_connection(("127.0.0.1", port), 10, (source, 0))
    connected.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    for byte in header:
        connected.sendall(bytes([byte]))
    if tls is not None:
        connected = tls.wrap_socket(connected, server_hostname="localhost")
    return Peer(Transport(connected))


def version_1(source, destination="192.0.2.1"):
    family = f"TCP{ip_address(source).version}"
    return f"PROXY {family} {source} {destination} 1234 5672\r\n".encode()


def version_2(source, destination="192.0.2.1", padding=0):
    """Build a binary header. `padding` is the size of a no-op extension."""
    body = ip_address(source).packed + ip_address(destination).packed
    body += struct.pack("!HH", 1234, 5672)
    if padding:
        body += struct.pack("!BH", 4, padding) + bytes(padding)
    family = 0x11 if ip_address(source).version == 4 else 0x21
    return SIGNATURE + struct.pack("!BBH", 0x21, family, len(body)) + body
