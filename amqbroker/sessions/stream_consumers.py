"""The parts of basic.consume that apply only to streams.

Source: RabbitMQ's `rabbit_stream_queue` (`consume`, `check_global_qos`).
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from amqbroker.core.names import queue_resource
from amqbroker.errors import journal_failed_error, not_implemented, precondition_failed
from amqbroker.exchanges.base import Table
from amqbroker.queues.streams.stream import Stream, StreamError
from amqbroker.queues.streams.subscription import NAME_ARGUMENT, Subscription, check_subscription
from amqbroker.wire import methods as m
from amqbroker.wire.commands import Method
from amqbroker.wire.writer import write_stream_start

if TYPE_CHECKING:
    from amqbroker.sessions.channel import Channel
    from amqbroker.sessions.consumer import ChannelConsumer


def check_consumer(channel: Channel, resource: str, no_ack: bool, arguments: Table) -> None:
    """Raise 406 or 540 unless the consumer may read a stream."""
    check_subscription(resource, arguments)
    if channel.prefetch_default == 0:
        raise precondition_failed(f"consumer prefetch count is not set for stream {resource}")
    if no_ack:
        raise not_implemented(f"automatic acknowledgement not supported by stream {resource}")
    if channel.prefetch_global != 0:
        raise not_implemented(f"{resource} does not support global qos")


def position(stream: Stream, consumer: ChannelConsumer, method: m.BasicConsume) -> bool:
    """Set the starting point of a new consumer, and return True.

    Return False if the consumer's name must first become durable. The command then runs again.
    """
    channel = consumer.channel
    broker = channel.client.broker
    subscription = Subscription(consumer.arguments)
    try:
        created_position = stream.reserve_name(subscription)
    except StreamError as error:
        resource = queue_resource(consumer.queue.name, channel.vhost.name)
        raise precondition_failed(
            f"invalid arg '{NAME_ARGUMENT}' for {resource}: {error}"
        ) from None
    if not broker.is_durable(created_position):
        if broker.journal.broken:
            raise journal_failed_error()
        channel.wait(created_position)
        channel.defer(Method(channel.number, method))
        return False
    progress = consumer.progress = stream.starting_point(subscription)
    if channel.client.proxy_for:
        # The client's node must know the position even if a failover precedes the first delivery.
        output = channel.client.output
        write_stream_start(output, channel.number, progress.next_offset, progress.since_ms)
    return True
