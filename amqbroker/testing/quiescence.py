"""Waits until test brokers have processed all client input.

A publish without confirms returns as soon as its bytes are in the socket. Without this wait, the
test could inspect a queue before the broker has read them.
"""

import asyncio
import select
import time
from functools import partial
from typing import Final

from amqbroker.cluster.components import ClusterComponents
from amqbroker.core.broker import Broker
from amqbroker.sessions.client import Client
from amqbroker.sessions.flow.read_ahead import has_deferred_publishes
from amqbroker.sessions.registry import registry_of
from amqbroker.testing.broker_thread import BrokerThread

# The longest wait for the brokers to become idle, which a broker under constant load never does.
# This is long enough for a failover.
WAIT_S_MAX: Final = 5.0
POLL_INTERVAL_S: Final = 0.001


def wait_for_input(threads: list[BrokerThread]) -> None:
    """Wait until the nodes have processed all client input, for at most WAIT_S_MAX seconds.

    Input that is blocked by an alarm or a publish limit is ignored.
    """
    # Avoid `time.monotonic`, which tests may freeze.
    now = partial(time.clock_gettime, time.CLOCK_MONOTONIC)
    end = now() + WAIT_S_MAX
    # Check each node twice, because a node that was idle may then receive work from another node.
    to_check = threads if len(threads) == 1 else threads * 2
    while any(thread.call(partial(_is_busy, thread)) for thread in to_check) and now() < end:
        threads[0].run(partial(asyncio.sleep, POLL_INTERVAL_S))


def _is_busy(thread: BrokerThread) -> bool:
    runner = thread.runner
    broker = runner.node.broker
    if runner.node.has_work() or any(_has_unread_data(each) for each in thread.peer_transports()):
        return True
    components = broker.cluster
    if isinstance(components, ClusterComponents) and _is_waiting_for_other_nodes(
        broker, components
    ):
        return True
    for client in registry_of(broker).local_clients():
        if client.reading_blocked or client.is_throttled or client.is_closing():
            continue
        connection = runner.connections.get(client.id)
        if connection is not None and _has_unread_data(
            connection.transport(), is_parked=connection.parked is not None
        ):
            return True
        if client.id in runner.paused_connections or _has_unprocessed_input(client):
            return True
    return broker.context.pending_watermarks.count > 0


def _is_waiting_for_other_nodes(broker: Broker, components: ClusterComponents) -> bool:
    """Return whether publishes are in flight to other nodes, or a queue is changing leader."""
    if components.forwarding.acked_up_to() >= 0:
        return True
    return any(
        not queue.is_served()
        and (queue.leader == components.node_id or not components.is_up(queue.leader))
        and components.can_have_leader(queue)
        for queue in broker.all_queues()
    )


def _has_unprocessed_input(client: Client) -> bool:
    buffer = client.read_ahead
    return (
        bool(client.pending_commands.commands)
        or has_deferred_publishes(client)
        or bool(buffer and buffer.size)
    )


def _has_unread_data(transport: asyncio.Transport | None, *, is_parked: bool = False) -> bool:
    """Return whether the socket has data that the event loop is about to read."""
    if transport is None or transport.is_closing() or not (is_parked or transport.is_reading()):
        return False
    poll = select.poll()
    poll.register(transport.get_extra_info("socket").fileno(), select.POLLIN)
    return bool(poll.poll(0))
