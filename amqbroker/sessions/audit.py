"""Records in the event log what AMQP clients do to queues, exchanges and bindings.

An action has the name of the administrative command that does the same.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from amqbroker.core.audit import MANAGEMENT, Actor, Event, is_permanent, queue_event

if TYPE_CHECKING:
    from amqbroker.exchanges.base import Exchange
    from amqbroker.queues.queue import Queue
    from amqbroker.sessions.channel import Channel


def queue_removed(channel: Channel, action: str, queue: Queue, messages: int) -> None:
    """Record that a client has deleted or purged a queue."""
    if _is_recorded(channel):
        events = channel.client.broker.events
        events.record_removal(action, _actor(channel), channel.vhost.name, queue, messages)


def queue_changed(channel: Channel, action: str, queue: Queue, details: dict[str, object]) -> None:
    """Record that a client has created, bound or unbound a queue, unless the queue is temporary."""
    if _is_recorded(channel) and is_permanent(queue):
        event = queue_event(action, _actor(channel), channel.vhost.name, queue.name, details, True)
        channel.client.broker.events.record(event)


def exchange_changed(
    channel: Channel, action: str, exchange: Exchange, details: dict[str, object]
) -> None:
    """Record that a client has changed an exchange, unless the exchange is temporary."""
    if _is_recorded(channel) and exchange.durable and not exchange.auto_delete:
        event = Event(
            action,
            _actor(channel),
            MANAGEMENT,
            details,
            vhost=channel.vhost.name,
            name=exchange.name,
            is_routine=action != "delete_exchange",
        )
        channel.client.broker.events.record(event)


def _is_recorded(channel: Channel) -> bool:
    # A client without an id runs an administrative command, which has its own event.
    return channel.client.id != 0


def _actor(channel: Channel) -> Actor:
    client = channel.client
    return Actor("amqp", client.user.name, client.name.partition(" -> ")[0])
