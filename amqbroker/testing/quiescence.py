"""Waits until brokers have carried out what their clients have sent.

A publish without confirms returns as soon as its bytes are in the socket. The broker's thread may
answer the test's next question before it reads them.
"""

from __future__ import annotations

import asyncio
import select
import time
from functools import partial
from typing import Final

from amqbroker.cluster.gateway import ClusterGateway
from amqbroker.core.broker import Broker
from amqbroker.queues.placement import ELSEWHERE
from amqbroker.sessions.client import Client
from amqbroker.sessions.read_ahead import has_deferred
from amqbroker.testing.broker_thread import BrokerThread

# Longer than a failover. A broker under constant load is never idle.
WAIT_S_MAX: Final = 5.0
LOOK_S: Final = 0.001


def wait_for_input(lives: list[BrokerThread]) -> None:
    """Return when these nodes are idle, or after WAIT_S_MAX. Input that an alarm or a publish limit
    holds back is not waited for."""
    # Tests may freeze `time.monotonic`.
    now = partial(time.clock_gettime, time.CLOCK_MONOTONIC)
    end = now() + WAIT_S_MAX
    # A node that was looked at may get something from one that is looked at later.
    looks = lives if len(lives) == 1 else lives * 2
    while any(life.call(partial(_is_busy, life)) for life in looks) and now() < end:
        lives[0].run(partial(asyncio.sleep, LOOK_S))


def _is_busy(life: BrokerThread) -> bool:
    runner = life.runner
    broker = runner.node.broker
    if runner.node.has_work() or any(_is_unread(each) for each in life.links_to_nodes()):
        return True
    others = broker.others
    if isinstance(others, ClusterGateway) and _waits_for_nodes(broker, others):
        return True
    for client in broker.own_clients():
        if client.reading_blocked or client.is_over_limit or client.is_closing():
            continue
        connection = runner.connections.get(client.id)
        if connection is not None and _is_unread(connection.transport()):
            return True
        if client.id in runner.waiting or _has_input(client):
            return True
    return bool(broker.turn.uncommitted)


def _waits_for_nodes(broker: Broker, others: ClusterGateway) -> bool:
    """Whether publishes are on their way to other nodes, or a queue is between two leaders."""
    if others.forwarding.answered_up_to() >= 0:
        return True
    return any(
        queue.role == ELSEWHERE
        and (queue.leader == others.home or not others.is_up(queue.leader))
        and others.can_be_led(queue)
        for queue in broker.all_queues()
    )


def _has_input(client: Client) -> bool:
    buffer = client.read_ahead
    return bool(client.held.commands) or has_deferred(client) or bool(buffer and buffer.size)


def _is_unread(transport: asyncio.Transport | None) -> bool:
    """Whether the event loop is about to read something from this socket."""
    if transport is None or transport.is_closing() or not transport.is_reading():
        return False
    poll = select.poll()
    poll.register(transport.get_extra_info("socket").fileno(), select.POLLIN)
    return bool(poll.poll(0))
