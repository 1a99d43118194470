"""Emits login, connection, channel and consumer events, and updates the churn counters.

Source: RabbitMQ's rabbitmq_event_exchange plugin.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from amqbroker.exchanges.base import Table

if TYPE_CHECKING:
    from amqbroker.sessions.channel import Channel
    from amqbroker.sessions.client import Client
    from amqbroker.sessions.consumer import ChannelConsumer


def login(client: Client, user: str, error: str = "") -> None:
    """Emit an authentication event. A non-empty `error` marks the login as failed."""
    fields: Table = {
        "name": user,
        "connection_name": client.name,
        "peer_host": client.host,
        "error": error or None,
    }
    client.broker.churn.count_login("amqp091", bool(error))
    result = "failure" if error else "success"
    client.broker.events.emit(f"user.authentication.{result}", fields)


def connection_created(client: Client) -> None:
    if client.id:
        client.broker.churn.connections_opened += 1
    client.broker.events.emit("connection.created", _connection_fields(client))


def connection_closed(client: Client) -> None:
    if client.id:
        client.broker.churn.connections_closed += 1
    client.broker.events.emit("connection.closed", _connection_fields(client))


def channel_created(channel: Channel) -> None:
    if not channel.client.proxy_for:
        channel.client.broker.churn.channels_opened += 1
        channel.client.broker.events.emit("channel.created", _channel_fields(channel))


def channel_closed(channel: Channel) -> None:
    if not channel.client.proxy_for:
        channel.client.broker.churn.channels_closed += 1
        channel.client.broker.events.emit("channel.closed", _channel_fields(channel))


def consumer_created(consumer: ChannelConsumer) -> None:
    events = consumer.channel.client.broker.events
    if events.has_listeners():
        fields = _consumer_fields(consumer)
        fields["exclusive"] = consumer.exclusive
        fields["ack_required"] = not consumer.no_ack
        fields["prefetch_count"] = int(consumer.prefetch)
        fields["arguments"] = consumer.arguments
        events.emit("consumer.created", fields)


def consumer_deleted(consumer: ChannelConsumer) -> None:
    events = consumer.channel.client.broker.events
    if events.has_listeners():
        events.emit("consumer.deleted", _consumer_fields(consumer))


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
