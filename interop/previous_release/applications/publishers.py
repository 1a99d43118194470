"""Publishers that write to their sockets without a library."""

import socket
from concurrent.futures import ThreadPoolExecutor

from pamqp.commands import Channel, Connection
from pamqp.frame import marshal

from interop.previous_release.catalog import only_on
from interop.previous_release.clients import MIB, await_ready_count, fill, open_channel
from interop.previous_release.deployment import NODE
from interop.previous_release.phases import Phase
from interop.previous_release.raw import connect, gets_reply, login
from tests.support.client import publish


def fire_and_forget(tenant):
    """Sixty cron jobs start together. Each sends its whole session, and half-closes its socket."""
    fill(tenant, "reports")
    session, sockets = login(tenant) + _publish_and_close("reports", 100), []
    for _ in range(60):
        sockets.append(connect(tenant))
        sockets[-1].sendall(session)
        sockets[-1].shutdown(socket.SHUT_WR)
    tenant.check("closed cleanly", sum(map(gets_reply, sockets)), len(sockets))
    await_ready_count(tenant, "reports", lambda ready: ready == len(sockets))
    tenant.deployment.api("DELETE", f"queues/{tenant.vhost}/reports")


def large_uploads(tenant):
    """One upload of 30 MiB pauses halfway, while another one passes it."""
    tenant.await_phase(Phase.UPLOADS)
    with open_channel(tenant) as channel:
        channel.queue_declare("videos", exclusive=True)
        session = _publish_and_close("videos", 30 * MIB)
        slow, fast = connect(tenant), connect(tenant)
        for each in (slow, fast):
            each.sendall(login(tenant))
            assert gets_reply(each, Connection.OpenOk)
        slow.sendall(session[: 15 * MIB])
        fast.sendall(session)
        tenant.check("the fast one finishes", gets_reply(fast), True)
        slow.sendall(session[15 * MIB :])
        tenant.check("the slow one finishes", gets_reply(slow), True)
        tenant.check("stored", channel.queue_purge("videos").method.message_count, 2)


@only_on(NODE)
def concurrent_uploads(tenant):
    """Four clients upload 30 MiB each at the same time, which their container can hold."""

    def upload(connected):
        connected.sendall(login(tenant))
        assert gets_reply(connected, Connection.OpenOk)
        connected.sendall(session)
        return gets_reply(connected)

    tenant.await_phase(Phase.CONCURRENT_UPLOADS)
    fill(tenant, "videos")
    session = _publish_and_close("videos", 30 * MIB)
    with ThreadPoolExecutor(4) as pool:
        tenant.check("finished", sum(pool.map(upload, [connect(tenant) for _ in range(4)])), 4)
    with open_channel(tenant) as channel:
        tenant.check("stored", channel.queue_delete("videos").method.message_count, 4)


def _publish_and_close(queue, size):
    frames = marshal(Channel.Open(), 1), publish("", queue, bytes(size), persistent=False)
    return b"".join([*frames, marshal(Connection.Close(200, "", 0, 0), 0)])
