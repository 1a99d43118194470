"""The identifiers that listings show where RabbitMQ shows an Erlang pid.

`pid` identifies a connection (`<12>`) or a channel (`<12.1>`), and `actions.close_connection`
accepts it. A mirror's pid is the name of its node.
"""

from amqbroker.queues.consumers import Consumer
from amqbroker.sessions.channel import Channel
from amqbroker.sessions.consume.consumer import ChannelConsumer


def connection_pid_of(connection_id: int) -> str:
    """Return the pid of the connection with this id, such as `<12>`, or "" for the id 0."""
    return f"<{connection_id}>" if connection_id else ""


def channel_pid(channel: Channel) -> str:
    """Return a channel's pid, such as `<12.1>`."""
    return f"<{channel.client.id}.{channel.number}>"


def consumer_pid(consumer: Consumer | None) -> str:
    """Return the pid of the consumer's channel, or "" if it has none."""
    return channel_pid(consumer.channel) if isinstance(consumer, ChannelConsumer) else ""
