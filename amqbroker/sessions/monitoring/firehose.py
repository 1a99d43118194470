"""The firehose tracer, which copies each message published or delivered in a traced virtual host.

Copies go to the exchange `amq.rabbitmq.trace` with the routing key `publish.<exchange>` or
`deliver.<queue>`. A copy has the original body, and headers that describe the message and its
publisher or recipient. Messages published to the trace exchange itself are not traced. Nor are
broker events, while only administrators may read them.

Source: RabbitMQ's `rabbit_trace`.
"""

from typing import TYPE_CHECKING, Final, cast

from amqbroker.core.definitions.encoding import encode_short_string
from amqbroker.errors import AmqpError
from amqbroker.exchanges.base import Table
from amqbroker.exchanges.registry import EVENT_EXCHANGE, TRACE_EXCHANGE
from amqbroker.message import Message
from amqbroker.queues.hidden_headers import without_hidden_headers
from amqbroker.wire.addresses import split_address
from amqbroker.wire.properties import HEADERS, decode_properties, encode_header, find
from amqbroker.wire.tables import table_end

if TYPE_CHECKING:
    from pamqp.common import FieldTable

    from amqbroker.core.broker import Broker
    from amqbroker.core.vhost import VirtualHost
    from amqbroker.queues.queue import Queue
    from amqbroker.sessions.channel import Channel

# The levels of table nesting that a trace copy adds, because it stores the original headers in
# headers["properties"]["headers"].
TRACE_NESTING_DEPTH: Final = 2


def trace_publish(channel: Channel, message: Message, queues: list[Queue]) -> None:
    """Trace a message that was routed to these queues."""
    extra_headers = _client_headers(channel)
    extra_headers["routed_queues"] = [queue.name for queue in queues]
    key = "publish." + split_address(message.address)[0]
    _publish_copy(channel.client.broker, channel.vhost, message, key, extra_headers)


def trace_delivery(channel: Channel, queue: str, message: Message, redelivered: bool) -> None:
    """Trace a message sent by basic.deliver or basic.get-ok."""
    extra_headers = _client_headers(channel)
    extra_headers["redelivered"] = int(redelivered)
    _publish_copy(channel.client.broker, channel.vhost, message, "deliver." + queue, extra_headers)


def trace_lease(
    broker: Broker, vhost: VirtualHost, queue: str, message: Message, redelivered: bool
) -> None:
    """Trace a message that was delivered through a lease rather than an AMQP connection."""
    extra_headers: Table = {
        "connection": "",
        "channel": 0,
        "user": "",
        "redelivered": int(redelivered),
    }
    _publish_copy(broker, vhost, message, "deliver." + queue, extra_headers)


def _client_headers(channel: Channel) -> Table:
    """Return the trace headers that identify the connection, channel and user."""
    client = channel.client
    return {
        "connection": client.name,
        "channel": int(channel.number),
        "user": client.user.name,
    }


def _publish_copy(
    broker: Broker, vhost: VirtualHost, message: Message, key: str, extra_headers: Table
) -> None:
    exchange, routing_key = split_address(message.address)
    trace = vhost.exchanges.get(TRACE_EXCHANGE)
    if trace is None or exchange == TRACE_EXCHANGE:
        return
    if not (trace.has_bindings() or TRACE_EXCHANGE in vhost.exchange_taps.by_name):
        return
    if exchange == EVENT_EXCHANGE and broker.config.auth.event_readers != "permitted":
        return
    if _is_nested_too_deep(message.header):
        return
    properties = decode_properties(without_hidden_headers(message.header))
    headers: Table = {
        "exchange_name": exchange,
        "routing_keys": [routing_key],
        "properties": properties,
        "node": broker.config.server_properties.cluster_name,
        "vhost": vhost.name,
        **extra_headers,
    }
    header = encode_header(len(message.body), {"headers": cast("FieldTable", headers)})
    # Truncate the routing key to the maximum length of a short string.
    address = encode_short_string(TRACE_EXCHANGE) + encode_short_string(key[:255])
    copy = Message(0, address, 0, header, message.body, False)
    broker.notifications.publish(vhost, trace, key, headers, copy)


def _is_nested_too_deep(header: bytes) -> bool:
    """Return whether a trace copy would exceed the nesting limit for headers.

    This can happen when a dead-letter exchange causes trace copies to be traced again.
    """
    position = find(header, HEADERS)
    if position >= 0:
        try:
            table_end(header, position, len(header), TRACE_NESTING_DEPTH)
        except AmqpError:
            return True
    return False
