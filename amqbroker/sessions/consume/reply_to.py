"""Direct reply-to, which lets an RPC client receive replies without declaring a queue.

A channel that consumes from `amq.rabbitmq.reply-to` gets a generated address,
`amq.rabbitmq.reply-to.<key>`, which the broker substitutes into the reply-to property of its
requests. The server publishes its reply to the default exchange with that address as a routing key,
CC key or BCC key. The reply is written directly to the requester's connection, needs no ack, and is
dropped if the requester has disconnected. This happens during routing, so a reply does not wait for
its transaction to commit.

Source: RabbitMQ's `rabbit_direct_reply_to`, `rabbit_exchange` (`route`), `rabbit_channel`
(`override_reply_to`, `deliver_reply`).
"""

from typing import TYPE_CHECKING, Final, final

from amqbroker.core.names import REPLY_PREFIX
from amqbroker.core.unroutable import record_unroutable
from amqbroker.errors import precondition_failed
from amqbroker.exchanges.registry import DEFAULT_EXCHANGE
from amqbroker.message import REPLIED, Message
from amqbroker.queues.hidden_headers import without_hidden_headers
from amqbroker.queues.statistics import reasons
from amqbroker.wire.writer import write_deliver

if TYPE_CHECKING:
    from amqbroker.core.broker import Broker
    from amqbroker.sessions.channel import Channel

# Direct replies have no backpressure, so they are dropped once the requester's output buffer has
# grown to this multiple of its size limit.
BACKLOG_FACTOR: Final = 64


@final
class ReplyConsumer:
    """A channel's consumer of amq.rabbitmq.reply-to.

    `key` is the random suffix of the channel's reply address.
    """

    def __init__(self, channel: Channel, tag: str, key: str, prefix: bytes) -> None:
        self.channel = channel
        self.tag = tag
        self.key = key
        self.deliver_frame_prefix = prefix


def own_reply_address(channel: Channel) -> str:
    """Return the channel's reply address. Raises 406 if it has no direct reply-to consumer."""
    consumer = channel.reply_consumer
    if consumer is None:
        raise precondition_failed("fast reply consumer does not exist")
    return REPLY_PREFIX + consumer.key


def reply(channel: Channel, exchange: str, keys: list[str], message: Message) -> None:
    """Deliver a message to every requester whose reply address is among `keys`.

    If a requester is found, the message is flagged as REPLIED, so that it is not unroutable.
    """
    if exchange != DEFAULT_EXCHANGE:
        return
    broker = channel.client.broker
    for name in dict.fromkeys(keys):
        if not name.startswith(REPLY_PREFIX):
            continue
        key = name.removeprefix(REPLY_PREFIX)
        requester = channel.client.registry.reply_consumers.get(key)
        visible, header = message, without_hidden_headers(message.header)
        if header is not message.header:
            visible = Message(0, message.address, 0, header, message.body, False)
        if requester is not None:
            deliver_reply(requester, visible)
        elif not (
            broker.cluster and broker.cluster.remote.reply(key.partition(".")[0], key, visible)
        ):
            continue
        message.bits |= REPLIED


def requester_node(broker: Broker, key: str) -> str:
    """Return the node named in a reply key, or "" if that node is this node or is gone."""
    cluster = broker.cluster
    node = key.partition(".")[0]
    if cluster is None or node == cluster.node_id:
        return ""
    return node if cluster.is_up(node) or cluster.may_have_clients(node) else ""


def deliver_reply(consumer: ReplyConsumer, message: Message) -> None:
    """Write a reply to its requester, or drop it if the requester's backlog is too large.

    The reply uses the channel's next delivery tag without incrementing it, as in RabbitMQ 3.13.
    """
    channel = consumer.channel
    client = channel.client
    if client.output.size() <= (0 if client.is_ending else client.output_size_max * BACKLOG_FACTOR):
        write_deliver(
            client.output,
            channel.number,
            consumer.deliver_frame_prefix,
            channel.next_delivery_tag,
            False,
            message,
            client.payload_size_max,
        )
        client.mark_output()
        client.mark_no_ack_output(None, message)
    else:
        record_unroutable(client.broker.context, channel.vhost, message, reasons.UNROUTABLE)
