"""Publishers that write to their sockets without a library."""

import socket
from functools import partial

from pamqp.commands import Channel, Connection
from pamqp.frame import marshal

from interop.ordinary.clients import MIB, await_ready_count, fill, open_channel
from interop.ordinary.deployment import FIRST, TIMEOUT_S
from interop.ordinary.phases import Phase
from tests.support.client import publish


def fire_and_forget(tenant):
    """Sixty cron jobs start together. Each sends its whole session, and half-closes its socket."""
    fill(tenant, "reports")
    session, sockets = _login(tenant) + _publish_and_close("reports", 100), []
    for _ in range(60):
        sockets.append(_connect(tenant))
        sockets[-1].sendall(session)
        sockets[-1].shutdown(socket.SHUT_WR)
    tenant.check("closed cleanly", sum(map(_gets_reply, sockets)), len(sockets))
    await_ready_count(tenant, "reports", lambda ready: ready == len(sockets))
    tenant.deployment.api("DELETE", f"queues/{tenant.vhost}/reports")


def large_uploads(tenant):
    """One upload of 30 MiB pauses halfway, while another one passes it."""
    tenant.await_phase(Phase.UPLOADS)
    with open_channel(tenant) as channel:
        channel.queue_declare("videos", exclusive=True)
        session = _publish_and_close("videos", 30 * MIB)
        slow, fast = _connect(tenant), _connect(tenant)
        for each in (slow, fast):
            each.sendall(_login(tenant))
            assert _gets_reply(each, Connection.OpenOk)
        slow.sendall(session[: 15 * MIB])
        fast.sendall(session)
        tenant.check("the fast one finishes", _gets_reply(fast), True)
        slow.sendall(session[15 * MIB :])
        tenant.check("the slow one finishes", _gets_reply(slow), True)
        tenant.check("stored", channel.queue_purge("videos").method.message_count, 2)


def _connect(tenant):
    host, port = tenant.deployment.node(FIRST).address.split(":")
    return tenant.resources.enter_context(socket.create_connection((host, port), TIMEOUT_S))


def _login(tenant):
    methods = Connection.StartOk(response="\0guest\0guest"), Connection.TuneOk(1, 131_072)
    frames = [marshal(each, 0) for each in (*methods, Connection.Open(tenant.vhost))]
    return b"".join([b"AMQP\0\0\x09\x01", *frames])


def _publish_and_close(queue, size):
    frames = marshal(Channel.Open(), 1), publish("", queue, bytes(size), persistent=False)
    return b"".join([*frames, marshal(Connection.Close(200, "", 0, 0), 0)])


def _gets_reply(connected, method=Connection.CloseOk):
    replies = b""
    for data in iter(partial(connected.recv, 4096), b""):
        replies += data
        if marshal(method(), 0) in replies:
            return True
    return False
