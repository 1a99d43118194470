"""The listing of consumers.

Source: the info keys of RabbitMQ's `rabbit_queue_consumers`.
"""

from collections.abc import Iterator
from operator import attrgetter
from typing import Final, final

from amqbroker.core.broker import Broker
from amqbroker.core.vhost import VirtualHost
from amqbroker.management.columns import Column
from amqbroker.management.findings.idle_consumers import idle_reason
from amqbroker.management.listings.connections import (
    channel_name,
    channels_called,
    client_provided_name,
    connection_name_in,
    describe_client,
)
from amqbroker.management.listings.listing import ListingSpec
from amqbroker.management.listings.pids import consumer_pid
from amqbroker.management.values import table_to_json
from amqbroker.queues.consumers import Consumer
from amqbroker.queues.queue import Queue, QueueHost
from amqbroker.sessions.consume.ack_timeouts import timeout_ms
from amqbroker.sessions.consume.consumer import ChannelConsumer
from amqbroker.sessions.registry import registry_of


def _consumer_user(consumer: Consumer) -> str:
    """Return the consumer's user name, or "" for an internal consumer."""
    if isinstance(consumer, ChannelConsumer):
        return consumer.channel.client.user.name
    return ""


def _consumer_channel_name(consumer: Consumer) -> str:
    """Return the name of the consumer's channel, or "" if it has none."""
    if isinstance(consumer, ChannelConsumer):
        return channel_name(consumer.channel)
    return ""


def _consumer_node(consumer: Consumer) -> str:
    """Return the name of the node that the consumer's client is connected to, if it has one."""
    if not isinstance(consumer, ChannelConsumer):
        return ""
    client = consumer.channel.client
    if client.broker.cluster is not None and client.proxy_for:
        return client.broker.cluster.name_of(client.proxy_for)
    return client.broker.name


def _consumer_timeout_ms(consumer: Consumer) -> int:
    """Return the consumer's acknowledgement timeout, or 0 if it has none."""
    if not isinstance(consumer, ChannelConsumer):
        return 0
    return max(0, int(timeout_ms(consumer.channel, consumer.queue, consumer)))


def _consumer_host(consumer: Consumer) -> str:
    return consumer.channel.client.host if isinstance(consumer, ChannelConsumer) else ""


def _consumer_client(consumer: Consumer) -> str:
    return describe_client(consumer.channel.client) if isinstance(consumer, ChannelConsumer) else ""


def _consumer_connection_name(consumer: Consumer) -> str:
    return (
        client_provided_name(consumer.channel.client)
        if isinstance(consumer, ChannelConsumer)
        else ""
    )


@final
class ConsumerItem:
    """A consumer in a listing."""

    def __init__(self, vhost: VirtualHost, consumer: Consumer) -> None:
        self.vhost = vhost
        self.consumer = consumer

    def is_active(self) -> bool:
        consumer = self.consumer
        is_served = consumer.is_reachable() and not consumer.is_standby
        return is_served and consumer.queue.type.is_active(consumer)


def _consumers(broker: Broker, vhosts: list[VirtualHost]) -> Iterator[ConsumerItem]:
    by_vhost: dict[QueueHost | None, list[Queue]] = {vhost: [] for vhost in vhosts}
    for queue in broker.context.census.queues_with_consumers():
        if queue.vhost in by_vhost:
            by_vhost[queue.vhost].append(queue)
    for vhost in vhosts:
        for queue in sorted(by_vhost[vhost], key=attrgetter("id")):
            yield from _consumers_of(vhost, queue)


def _consumers_of(vhost: VirtualHost, queue: Queue) -> list[ConsumerItem]:
    if queue.deleted or not queue.is_served():
        return []
    return [ConsumerItem(vhost, consumer) for consumer in queue.consumers.all]


def _consumers_of_queue(
    _broker: Broker, vhosts: list[VirtualHost], name: str
) -> Iterator[ConsumerItem]:
    for vhost in vhosts:
        queue = vhost.queues.get(name)
        if queue is not None:
            yield from _consumers_of(vhost, queue)


def _consumers_of_channel(
    broker: Broker, vhosts: list[VirtualHost], name: str
) -> Iterator[ConsumerItem]:
    """Yield the consumers of a channel, or of its proxy, in the order of the whole list."""
    clients = list(registry_of(broker).clients_by_name.get(connection_name_in(name), []))
    for channel in channels_called(clients, name):
        if len(vhosts) == len(broker.vhosts) or channel.vhost in vhosts:
            for consumer in sorted(channel.consumers.values(), key=attrgetter("queue.id")):
                queue = consumer.queue
                is_served = not queue.deleted and queue.is_served()
                if is_served and consumer in queue.consumers.all:
                    yield ConsumerItem(channel.vhost, consumer)


CONSUMERS: Final[ListingSpec[ConsumerItem]] = ListingSpec(
    "consumers",
    (
        "queue_name",
        "channel_pid",
        "consumer_tag",
        "ack_required",
        "prefetch_count",
        "active",
        "arguments",
    ),
    (
        Column("queue_name", "consumer.queue.name"),
        Column("channel_pid", lambda item: consumer_pid(item.consumer)),
        Column("consumer_tag", "consumer.tag"),
        Column("ack_required", lambda item: not item.consumer.no_ack),
        Column("prefetch_count", "consumer.prefetch"),
        Column("active", lambda item: item.is_active()),
        Column("activity_status", lambda item: "up" if item.is_active() else "waiting"),
        Column("idle_reason", lambda item: idle_reason(item.consumer)),
        Column("user_provided_name", lambda item: _consumer_connection_name(item.consumer)),
        Column("arguments", lambda item: table_to_json(item.consumer.arguments)),
        Column("exclusive", "consumer.exclusive"),
        Column("priority", "consumer.priority"),
        Column("messages_unacknowledged", "consumer.unacked"),
        Column("user", lambda item: _consumer_user(item.consumer)),
        Column("peer_host", lambda item: _consumer_host(item.consumer)),
        Column("client", lambda item: _consumer_client(item.consumer)),
        Column("channel_name", lambda item: _consumer_channel_name(item.consumer)),
        Column("node", lambda item: _consumer_node(item.consumer)),
        Column("consumer_timeout", lambda item: _consumer_timeout_ms(item.consumer)),
        Column("vhost", "vhost.name"),
    ),
    _consumers,
    {"channel_name": _consumers_of_channel, "queue_name": _consumers_of_queue},
)
