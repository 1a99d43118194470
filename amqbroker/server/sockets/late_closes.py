"""Sends a planned connection.close only after a backlog of auto-ack deliveries has arrived.

pika discards the deliveries that it reads together with a close, and nothing could repeat those.
"""

from __future__ import annotations

from typing import Final

from amqbroker.server.loop.runner import Runner
from amqbroker.server.loop.time_slices import paced
from amqbroker.server.sockets.connection import Connection
from amqbroker.sessions.client import Client

# The least time between the arrival of the last delivery and the close.
GAP_S: Final = 0.25


async def postpone_closes(runner: Runner) -> None:
    """Prepare the auto-ack clients that are behind with their reading. Call this before closing."""
    async for connection in paced(list(runner.connections.values())):
        client = runner.node.broker.clients.get(connection.id)
        if (
            client
            and client.has_used_no_ack
            and not (connection.is_drained() or client.is_closing())
        ):
            client.postponed_close = b""
            _poll(runner, connection, client, False)


def _poll(runner: Runner, connection: Connection, client: Client, had_arrived: bool) -> None:
    if connection.transport() is None:
        return
    has_arrived = not connection.is_sending()
    if had_arrived and has_arrived:
        runner.administer(lambda _: client.send_postponed_close())
    else:
        runner.loop.call_later(GAP_S, _poll, runner, connection, client, has_arrived)
