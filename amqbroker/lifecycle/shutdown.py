"""Closes links and connections, and flushes the journal, at the end of a clean shutdown."""

import logging
from typing import Final

import anyio

from amqbroker.commands.cleanup import wait_for_cleanup
from amqbroker.lifecycle.cluster_service import ClusterService
from amqbroker.server.loop.runner import Runner
from amqbroker.server.loop.time_slices import paced
from amqbroker.server.sockets.connection import Connection
from amqbroker.server.sockets.late_closes import is_worth_waiting, late_connections, postpone_closes
from amqbroker.server.sockets.listeners import Listeners
from amqbroker.server.sockets.tcp_info import seconds_since_activity
from amqbroker.sessions.states import RUNNING

# The time that clients have to reply to connection.close.
CLOSE_TIMEOUT_S: Final = 3.0
# A client that has received all its output and has been silent for this long is not waited for.
# Blocking client libraries read an idle connection only when the application next uses it.
IDLE_S: Final = 0.5
# The wait for auto-ack deliveries is at most this multiple of the close timeout.
NO_ACK_TIMEOUT_FACTOR: Final = 10
# The wait for events and traces ends if they make no progress for this long.
NOTIFICATIONS_STALL_S: Final = 3.0
# The wait for dead letters and for other nodes, which outlasts the removal of a failed one. It
# begins again whenever more of the publishes for a silent node have been saved.
WIND_DOWN_TIMEOUT_S: Final = 5.0
WIND_DOWN_POLL_S: Final = 0.005
FLUSH_TIMEOUT_S: Final = 10.0

logger = logging.getLogger("amqbroker")


async def stop_serving(
    runner: Runner, listeners: Listeners, cluster: ClusterService | None, close_timeout_s: float
) -> None:
    """Close the listeners, close all connections with code 320, and flush the journal.

    The long wait for auto-ack deliveries comes last, so a supervisor's SIGKILL harms only those.
    """
    listeners.close()
    # Links wait for their outstanding confirms, so that a restart duplicates no message.
    runner.administer(lambda _: runner.node.relay.shut_down())
    with anyio.move_on_after(close_timeout_s):
        while runner.node.relay.has_links():
            await runner.wait_turn()
    await postpone_closes(runner)
    runner.node.shut_down("shutdown", runner.now)
    runner.end_turn()
    await wait_for_cleanup(runner)
    deadline = runner.now + NO_ACK_TIMEOUT_FACTOR * close_timeout_s
    earlier = await late_connections(runner)
    late = await _disconnect_clients(runner, close_timeout_s)
    await _wait_for_notifications(runner)
    await _wind_down(runner)
    with anyio.move_on_after(FLUSH_TIMEOUT_S):
        await runner.stop()
    if cluster is not None:
        cluster.cancel_scope.cancel()
    while is_worth_waiting(runner, earlier, late, close_timeout_s) and runner.now < deadline:
        logger.info("the data is saved. Waiting for %d clients of auto-ack deliveries", len(late))
        earlier, late = late, await _disconnect_clients(runner, close_timeout_s)
    if late := await late_connections(runner):
        logger.warning(
            "auto-ack deliveries to %d connections may be lost, because their clients did not read "
            "them before the stop. Manual acknowledgements prevent this",
            len(late),
        )


async def _disconnect_clients(runner: Runner, timeout_s: float) -> dict[Connection, int]:
    """Wait for the closed clients. Return the late connections, and abort the others."""
    with anyio.move_on_after(timeout_s):
        await _wait_for_active_clients(runner)
    late = await late_connections(runner)
    for connection in list(runner.connections.values()):
        if connection not in late:
            connection.abort()
    return late


async def _wind_down(runner: Runner) -> None:
    with anyio.move_on_after(WIND_DOWN_TIMEOUT_S) as timeout:
        while True:
            progress = runner.node.wind_down_progress()
            if runner.administer(lambda _: runner.node.wind_down(runner.now)):
                return
            if runner.node.wind_down_progress() > progress:
                timeout.deadline = anyio.current_time() + WIND_DOWN_TIMEOUT_S
            await anyio.sleep(WIND_DOWN_POLL_S)
    logger.warning(
        "some messages may be repeated after this stop: the work in flight did not finish within "
        "%.0f s, because a disk is slow or another node is unavailable",
        WIND_DOWN_TIMEOUT_S,
    )


async def _wait_for_notifications(runner: Runner) -> None:
    """Wait until the events and traces so far are stored, which may need other nodes.

    Later ones are not waited for, because the clients of other nodes can keep causing them.
    """
    broker = runner.node.broker
    notifications, journal = broker.notifications, broker.journal
    count = notifications.published_count
    with anyio.move_on_after(NOTIFICATIONS_STALL_S) as timeout:
        while notifications.finished_count < count and not journal.broken:
            finished_before = notifications.finished_count
            await runner.wait_turn()
            if notifications.finished_count > finished_before:
                timeout.deadline = anyio.current_time() + NOTIFICATIONS_STALL_S
        position = notifications.position
        while not (broker.is_durable(position) or journal.broken):
            await runner.wait_turn()
    if timeout.cancelled_caught:
        logger.warning(
            "the last events and traces may be lost: they were not stored within %.0f s, because a "
            "disk is slow or full, or a queue's leader is unavailable",
            NOTIFICATIONS_STALL_S,
        )


async def _wait_for_active_clients(runner: Runner) -> None:
    """Wait until every client has disconnected or is idle."""
    while True:
        with anyio.move_on_after(IDLE_S):
            await runner.wait_all_closed()
        if await _are_all_idle(runner):
            return


async def _are_all_idle(runner: Runner) -> bool:
    async for connection in paced(list(runner.connections.values())):
        if not _is_idle(runner, connection):
            return False
    return True


def _is_idle(runner: Runner, connection: Connection) -> bool:
    """Return whether the client can still read why it was closed if its socket is closed now."""
    client = runner.node.registry.clients.get(connection.id)
    transport = connection.transport()
    if client is None or transport is None:
        # The socket is closing, and may still have output.
        return connection.id not in runner.connections
    is_silent = seconds_since_activity(transport) >= IDLE_S
    has_output = connection.unreceived_bytes() + client.output.size() > 0 or client.postponed_close
    return client.state != RUNNING and is_silent and not has_output
