"""Returns or drops a message that no queue takes."""

from typing import TYPE_CHECKING, Final

from amqbroker.core import client_problems
from amqbroker.core.unroutable import names_a_lasting_queue, record_unroutable
from amqbroker.errors import NO_ROUTE
from amqbroker.message import MANDATORY, REPLIED, Message
from amqbroker.queues.statistics import reasons
from amqbroker.sessions.monitoring import problems
from amqbroker.wire.addresses import split_address
from amqbroker.wire.escaped_headers import unescape_headers
from amqbroker.wire.writer import write_return

if TYPE_CHECKING:
    from amqbroker.sessions.channel import Channel

NO_ROUTE_TEXT: Final = b"NO_ROUTE"


def handle_unroutable(channel: Channel, message: Message) -> None:
    """Send an unroutable message back to its publisher if `mandatory` is set, or else drop it."""
    client = channel.client
    if message.bits & REPLIED != 0:
        return
    is_mandatory = message.bits & MANDATORY != 0
    if is_mandatory and not _is_dropped_by_shovel(channel, message):
        channel.traffic.returned += 1
        record_unroutable(client.broker.context, channel.vhost, message, reasons.RETURNED)
        problems.record_no_route(client, client_problems.RETURNED, message)
    else:
        channel.traffic.dropped += 1
        record_unroutable(client.broker.context, channel.vhost, message, reasons.UNROUTABLE)
        problems.record_no_route(client, client_problems.UNROUTABLE, message)
    if not is_mandatory:
        return
    message = message.with_header(unescape_headers(message.header))
    write_return(
        client.output, channel.number, NO_ROUTE, NO_ROUTE_TEXT, message, client.payload_size_max
    )
    client.mark_output()


def _is_dropped_by_shovel(channel: Channel, message: Message) -> bool:
    """Return whether the publisher is a shovel that wants the return only to count the message."""
    hello = channel.client.hello
    if hello is None or not hello.is_link or channel.client.target_queue:
        return False
    exchange, routing_key = split_address(message.address)
    return not names_a_lasting_queue(exchange, routing_key)
