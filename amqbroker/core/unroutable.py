"""Counts the messages that an exchange routes to no queue."""

from __future__ import annotations

from amqbroker.core.vhost import VirtualHost
from amqbroker.message import Message
from amqbroker.queues import reasons
from amqbroker.queues.dead_letters import split_address
from amqbroker.queues.reasons import Reason
from amqbroker.queues.turn import Turn


def record_unroutable(turn: Turn, vhost: VirtualHost, message: Message, reason: Reason) -> None:
    """Count a message that reached no queue, for the exchange that it was published to.

    `reason` is one of `reasons.ROUTING_FAILURES`.
    """
    name, routing_key = split_address(message.address)
    exchange = vhost.exchanges.get(name)
    turn.ledger.totals.add(reason, 1)
    if reason is reasons.RETURNED:
        if exchange is not None:
            exchange.traffic.returned += 1
        return
    if exchange is not None:
        exchange.traffic.dropped += 1
    turn.ledger.drops.add(turn, reason, vhost.name, name, routing_key, 1)
