"""Emits login, connection, channel and consumer events, and updates the churn counters.

Also records in the event log what AMQP clients do to queues, exchanges and bindings. An action has
the name of the administrative command that does the same.

Source: RabbitMQ's rabbitmq_event_exchange plugin.
"""

from typing import TYPE_CHECKING

from amqbroker.core.events.audit import MANAGEMENT, Actor, Event, is_permanent, queue_event
from amqbroker.exchanges.base import Table

if TYPE_CHECKING:
    from amqbroker.exchanges.base import Exchange
    from amqbroker.queues.queue import Queue
    from amqbroker.sessions.channel import Channel
    from amqbroker.sessions.client import Client
    from amqbroker.sessions.consume.consumer import ChannelConsumer


def login(client: Client, user: str, error: str = "") -> None:
    """Emit an authentication event. A non-empty `error` marks the login as failed."""
    fields: Table = {
        "name": user,
        "connection_name": client.name,
        "peer_host": client.host,
        "error": error or None,
    }
    client.broker.churn.count_login("amqp091", bool(error))
    client.broker.churn.count_attempt(client.broker.now)
    result = "failure" if error else "success"
    client.broker.events.emit_local(f"user.authentication.{result}", fields)


def connection_created(client: Client) -> None:
    if client.id:
        client.broker.churn.connections_opened += 1
        client.broker.churn.attempt_count = 0
    if client.broker.events.has_listeners():
        client.broker.events.emit_local("connection.created", _connection_fields(client))


def connection_closed(client: Client) -> None:
    if client.id:
        client.broker.churn.connections_closed += 1
    if client.broker.events.has_listeners():
        client.broker.events.emit_local("connection.closed", _connection_fields(client))


def channel_created(channel: Channel) -> None:
    if not channel.client.proxy_for:
        channel.client.broker.churn.channels_opened += 1
        if channel.client.broker.events.has_listeners():
            channel.client.broker.events.emit_local("channel.created", _channel_fields(channel))


def channel_closed(channel: Channel) -> None:
    if not channel.client.proxy_for:
        channel.client.broker.churn.channels_closed += 1
        if channel.client.broker.events.has_listeners():
            channel.client.broker.events.emit_local("channel.closed", _channel_fields(channel))


def consumer_created(consumer: ChannelConsumer) -> None:
    events = consumer.channel.client.broker.events
    if events.has_listeners():
        fields = _consumer_fields(consumer)
        fields["exclusive"] = consumer.exclusive
        fields["ack_required"] = not consumer.no_ack
        fields["prefetch_count"] = int(consumer.prefetch)
        fields["arguments"] = consumer.arguments
        events.emit_local("consumer.created", fields)


def consumer_deleted(consumer: ChannelConsumer) -> None:
    events = consumer.channel.client.broker.events
    if events.has_listeners():
        events.emit_local("consumer.deleted", _consumer_fields(consumer))


def _connection_fields(client: Client) -> Table:
    return {
        "name": client.name,
        "peer_host": client.host,
        "user": client.user.name,
        "vhost": client.vhost_name,
        "protocol": "AMQP 0-9-1",
        "ssl": client.tls is not None,
    }


def _channel_fields(channel: Channel) -> Table:
    client = channel.client
    return {
        "connection": client.name,
        "number": int(channel.number),
        "user": client.user.name,
        "vhost": client.vhost_name,
    }


def _consumer_fields(consumer: ChannelConsumer) -> Table:
    channel = consumer.channel
    return {
        "consumer_tag": consumer.tag,
        "queue": consumer.queue.name,
        "vhost": channel.client.vhost_name,
        "connection": channel.client.name,
        "channel": int(channel.number),
    }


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
