"""Finds the target queues of dead letters, and of messages that leave a delay queue."""

from typing import TYPE_CHECKING, Final

from amqbroker.core.topology.delay_queues import delay_queue_for
from amqbroker.core.unroutable import record_unroutable
from amqbroker.core.vhost import RoutingResult, VirtualHost
from amqbroker.exchanges.base import Exchange
from amqbroker.exchanges.delayed import DelayedExchange
from amqbroker.message import Message
from amqbroker.queues.dead_letters.public import DeadLetter
from amqbroker.queues.delayed_exchange.public import (
    has_only_delay,
    remaining_delay_ms,
    requested_delay_ms,
    without_deadline_header,
)
from amqbroker.queues.hidden_headers import may_have_hidden_headers
from amqbroker.queues.limits.public import expect_expiry
from amqbroker.queues.statistics import reasons
from amqbroker.wire.addresses import (
    BCC_FIELD,
    CC_FIELD,
    copy_headers,
    extra_routing_keys,
    split_address,
    without_bcc,
)
from amqbroker.wire.properties import headers_of

if TYPE_CHECKING:
    from amqbroker.core.broker import Broker
    from amqbroker.queues.queue import Queue

# For up to this many targets, searching the death history for each is cheaper than decoding it.
FEW_TARGETS_MAX: Final = 16


def next_hop(broker: Broker, queue: Queue, message: Message) -> tuple[Message, list[Queue]]:
    """Return the message to forward from a delay queue, and its next targets."""
    vhost = vhost_of(queue)
    exchange = vhost.exchanges.get(queue.rules.dead_letter_exchange or "")
    if exchange is None or not exchange.delays:
        return message, []
    remaining_ms = remaining_delay_ms(message, broker.context)
    if remaining_ms > 0:
        return message, [delay_queue_for(broker, vhost, exchange, remaining_ms)]
    message = without_deadline_header(message)
    return message, _route_delayed(broker, vhost, exchange, message)


def _route_delayed(
    broker: Broker, vhost: VirtualHost, exchange: Exchange, message: Message
) -> list[Queue]:
    header = message.header
    has_other_headers = not has_only_delay(header)
    # A message whose `x-delay` is not negated is delayed again.
    is_cacheable = (
        isinstance(exchange, DelayedExchange)
        and exchange.routes_by_key
        and not (has_other_headers and copy_headers(header))
        and requested_delay_ms(header) == 0
    )
    queues = vhost.class_routes.find_due(exchange, message.address) if is_cacheable else None
    if queues is None:
        result = _find_due_queues(vhost, exchange, message)
        queues = broker.target_queues(vhost, result)
        if result.is_indirect:
            vhost.offer_passed_on(exchange, result, message)
        elif is_cacheable:
            vhost.class_routes.add_due(exchange, message.address, queues)
    if not queues:
        record_unroutable(broker.context, vhost, message, reasons.UNROUTABLE)
    for queue in queues:
        if has_other_headers and not queue.has_hidden_headers and may_have_hidden_headers(header):
            queue.enable_header_hiding()
    expect_expiry(message, queues)
    return queues


def _find_due_queues(vhost: VirtualHost, exchange: Exchange, message: Message) -> RoutingResult:
    header = message.header
    bcc = extra_routing_keys(header, BCC_FIELD)
    keys = [split_address(message.address)[1], *extra_routing_keys(header, CC_FIELD), *bcc]
    header = without_bcc(header)
    return vhost.find_queues(exchange, keys, dict(headers_of(header) or {}), header)


def route_letter(broker: Broker, queue: Queue, letter: DeadLetter) -> list[Queue]:
    """Return the queues to which the dead-letter exchange of `queue` routes a dead letter."""
    vhost = vhost_of(queue)
    exchange = vhost.exchanges.get(queue.rules.dead_letter_exchange or "")
    if exchange is None:
        return []
    message = letter.message
    if len(letter.keys) == 1:
        route = vhost.route(message.address)
        message.address = route.address
        if route.is_plain:
            return route.queues
    header = without_bcc(message.header)
    result = vhost.find_queues(exchange, letter.keys, dict(headers_of(header) or {}), header)
    if vhost.is_observed:
        vhost.exchange_taps.offer(exchange.name, message)
        vhost.offer_passed_on(exchange, result, message)
    return broker.target_queues(vhost, result)


def cyclic_targets(letter: DeadLetter, targets: list[Queue]) -> list[Queue]:
    """Return the targets that would form a dead-letter cycle."""
    if len(targets) > FEW_TARGETS_MAX:
        died_in = set(letter.deaths.queues())
        targets = [target for target in targets if target.name in died_in]
    return [target for target in targets if letter.deaths.is_cycle(target.name)]


def vhost_of(queue: Queue) -> VirtualHost:
    """Return the virtual host of a queue."""
    vhost = queue.vhost
    assert isinstance(vhost, VirtualHost), queue.name
    return vhost
