"""Ends a connection at a stop or a drain only after its auto-ack deliveries have arrived.

They have left their queues, so nothing could repeat them. The connection.close follows after a gap,
because pika discards the deliveries that it reads together with a close.
"""

from typing import Final

from amqbroker.server.loop.runner import Runner
from amqbroker.server.loop.time_slices import paced
from amqbroker.server.sockets.connection import Connection
from amqbroker.server.sockets.tcp_info import bytes_acknowledged
from amqbroker.sessions.client import Client

# The least time between the arrival of the last delivery and the close.
GAP_S: Final = 0.25
# The late clients are worth waiting for while they together accept this much per second.
BYTES_PER_S_MIN: Final = 1024 * 1024


async def postpone_closes(runner: Runner) -> None:
    """Prepare the auto-ack clients that are behind with their reading. Call this before closing."""
    for connection in await late_connections(runner):
        client = runner.node.registry.clients.get(connection.id)
        if client and not (connection.is_drained() or client.is_closing()):
            client.postponed_close = b""
            _poll(runner, connection, client, False)


async def late_connections(runner: Runner) -> dict[Connection, int]:
    """Return the connections that must not end yet, and the bytes that each has accepted."""
    late = {}
    async for connection in paced(list(runner.connections.values())):
        client, transport = runner.node.registry.clients.get(connection.id), connection.transport()
        if client and transport and (client.postponed_close or _is_behind(connection, client)):
            late[connection] = bytes_acknowledged(transport)
    return late


def is_worth_waiting(
    runner: Runner, earlier: dict[Connection, int], late: dict[Connection, int], seconds: float
) -> bool:
    """Judge two results of `late_connections` that lie `seconds` apart.

    Spooled jobs can be many, so they are also worth waiting for a worker that is busy.
    """
    accepted = sum(size - earlier.get(each, size) for each, size in late.items())
    clients = map(runner.node.registry.clients.get, (each.id for each in late))
    if any(each and each.has_no_ack_jobs for each in clients) and runner.spool.disk_bytes() > 0:
        return True
    return bool(late) and (len(late) < len(earlier) or accepted >= BYTES_PER_S_MIN * seconds)


def _is_behind(connection: Connection, client: Client) -> bool:
    later_bytes = client.byte_counters.bytes_sent - client.no_ack_end
    return client.no_ack_end > 0 and connection.unreceived_bytes() > later_bytes


def _poll(runner: Runner, connection: Connection, client: Client, had_arrived: bool) -> None:
    if connection.transport() is None:
        return
    has_arrived = not _is_behind(connection, client)
    if had_arrived and has_arrived:
        runner.administer(lambda _: client.send_postponed_close())
    else:
        runner.loop.call_later(GAP_S, _poll, runner, connection, client, has_arrived)
