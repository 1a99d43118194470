"""Clients without a library, for untidy sessions and for volumes that pika is too slow for."""

import re
import socket
from contextlib import suppress
from functools import partial

from pamqp.commands import Basic, Channel, Connection
from pamqp.frame import marshal

from interop.previous_release.deployment import FIRST, TIMEOUT_S
from tests.support.client import BODY, FRAME_MAX, HEADER


def connect(tenant):
    node = tenant.deployment.node(FIRST)
    connected = socket.create_connection((node.host, node.port), TIMEOUT_S)
    return tenant.resources.enter_context(connected)


def login(tenant):
    methods = Connection.StartOk(response="\0guest\0guest"), Connection.TuneOk(1, FRAME_MAX)
    frames = [marshal(each, 0) for each in (*methods, Connection.Open(tenant.vhost))]
    return b"".join([b"AMQP\0\0\x09\x01", *frames])


def gets_reply(connected, method=Connection.CloseOk, channel=0):
    """Read until a method has arrived, and return False if the connection ends first."""
    replies = b""
    for data in iter(partial(connected.recv, 4096), b""):
        replies += data
        # The frame's type and channel, and the method's id.
        frame = marshal(method(), channel)
        if re.search(re.escape(frame[:3]) + b"...." + re.escape(frame[7:11]), replies, re.DOTALL):
            return True
    return False


def open_channel(tenant):
    """Return a socket on which channel 1 is open."""
    connected = connect(tenant)
    connected.sendall(login(tenant) + marshal(Channel.Open(), 1))
    assert gets_reply(connected, Channel.OpenOk, 1)
    return connected


def subscribe(tenant, queue):
    """Return the socket of an auto-ack consumer."""
    connected = open_channel(tenant)
    # Otherwise the kernel would accept megabytes that the client has not read.
    connected.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 2 * FRAME_MAX)
    connected.sendall(marshal(Basic.Consume(queue=queue, no_ack=True), 1))
    return connected


def bodies(connected, on_frame=lambda size: None):
    """Yield the complete bodies that arrive until the connection ends."""
    with suppress(ConnectionError), connected, connected.makefile("rb", 2 * FRAME_MAX) as stream:
        while len(start := stream.read(7)) == 7:
            payload = stream.read(int.from_bytes(start[3:]) + 1)[:-1]
            on_frame(len(payload))
            if start[0] == HEADER:
                parts, missing = [], int.from_bytes(payload[4:12])
            elif start[0] == BODY:
                parts.append(payload)
                missing -= len(payload)
                if not missing:
                    yield b"".join(parts)
            elif int.from_bytes(payload[:4]) == Connection.Close.index:
                return
