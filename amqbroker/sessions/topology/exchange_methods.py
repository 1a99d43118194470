"""Handlers for exchange.declare, exchange.delete, exchange.bind and exchange.unbind.

Source: RabbitMQ's `rabbit_channel` (exchange methods), `rabbit_exchange`, `rabbit_binding`.
"""

from typing import TYPE_CHECKING, Final, cast

from pamqp.base import Frame

from amqbroker.core.cluster_api import require_leader
from amqbroker.core.definitions.encoding import exchange_key
from amqbroker.core.names import RESERVED_PREFIX, exchange_resource, strip_line_ends
from amqbroker.core.older_nodes import check_arguments, check_exchange_type
from amqbroker.core.topology import delay_queues
from amqbroker.core.topology.deletion_jobs import is_being_deleted
from amqbroker.core.topology.partitions import (
    check_partitions,
    check_partitions_are_empty,
    delete_exchange,
    is_exchange_in_use,
    make_partitions,
    partitions_of,
)
from amqbroker.errors import access_refused, precondition_failed
from amqbroker.exchanges.base import EXCHANGE, Binding, Destination, Exchange, Table
from amqbroker.exchanges.registry import DEFAULT_EXCHANGE, check_type, make_exchange
from amqbroker.exchanges.terms import field_type
from amqbroker.queues.rules.arguments import (
    Declared,
    check_equivalent_arguments,
    check_equivalent_flag,
)
from amqbroker.sessions.access import permissions
from amqbroker.sessions.monitoring import events
from amqbroker.sessions.topology.deletions import (
    start_if_large,
    take_finished,
    wait_if_being_deleted,
)
from amqbroker.wire import methods as m
from amqbroker.wire import shared_frames

if TYPE_CHECKING:
    from amqbroker.sessions.channel import Channel

ALTERNATE_EXCHANGE_ARGUMENT: Final = "alternate-exchange"


def declare(channel: Channel, frame: Frame) -> None:
    """Handle exchange.declare."""
    method = cast("m.ExchangeDeclare", frame)
    name = strip_line_ends(method.exchange)
    check_not_default(name)
    vhost = channel.vhost
    if method.passive:
        wait_if_being_deleted(channel, vhost.exchange(name))
        channel.reply_to_change(0, method, shared_frames.EXCHANGE_DECLARE_OK, method.nowait)
        return
    permissions.check(channel.client, permissions.CONFIGURE, permissions.EXCHANGE, name)
    arguments: Table = dict(method.arguments or {})
    existing = vhost.exchanges.get(name)
    if existing is None:
        if name.startswith(RESERVED_PREFIX):
            raise access_refused(f"exchange name '{name}' contains reserved prefix 'amq.*'")
        exchange = make_exchange(
            name,
            method.exchange_type,
            method.durable,
            method.auto_delete,
            method.internal,
            arguments,
        )
        _check_alternate(channel, name, arguments)
        # A controller of an older release would accept arguments that it does not know.
        resource = exchange_resource(name, vhost.name)
        check_arguments(channel.client.broker.cluster, resource, exchange.partition_arguments)
        channel.require_controller()
        check_exchange_type(channel.client.broker.cluster, exchange)
        check_partitions(channel.client.broker.cluster, channel.client.user, vhost, exchange)
        position = vhost.add_exchange(exchange)
        events.exchange_changed(channel, "declare_exchange", exchange, {"type": exchange.type_name})
        position = max(position, make_partitions(channel.client.broker, vhost, exchange))
        position = max(
            position,
            delay_queues.create_shared_delay_queues(channel.client.broker, vhost, exchange),
        )
        channel.reply_to_change(position, method, shared_frames.EXCHANGE_DECLARE_OK, method.nowait)
        return
    wait_if_being_deleted(channel, existing)
    # Check the type first, so that an unknown type is not reported as a mismatch.
    check_type(method.exchange_type)
    declared = Declared(permissions.EXCHANGE, name, vhost.name)
    check_equivalent_flag("type", declared, method.exchange_type, existing.type_name)
    check_equivalent_flag("durable", declared, method.durable, existing.durable)
    check_equivalent_flag("auto_delete", declared, method.auto_delete, existing.auto_delete)
    check_equivalent_flag("internal", declared, method.internal, existing.internal)
    compared = (ALTERNATE_EXCHANGE_ARGUMENT, *existing.type_arguments)
    check_equivalent_arguments(declared, arguments, existing.arguments, compared)
    check_partitions(channel.client.broker.cluster, channel.client.user, vhost, existing)
    cluster = channel.client.broker.cluster
    if existing.partitions:
        channel.require_controller()
    elif existing.auto_delete and cluster and cluster.may_lose_bindings(vhost.name, existing):
        channel.require_controller()
        channel.client.broker.redeclared_exchanges.add(existing)
    position = make_partitions(channel.client.broker, vhost, existing)
    if vhost.has_unflushed_changes():
        position = max(position, vhost.last_change_position(exchange_key(vhost.name, name)))
    channel.reply_to_change(position, method, shared_frames.EXCHANGE_DECLARE_OK, method.nowait)


def _check_alternate(channel: Channel, name: str, arguments: Table) -> None:
    """Validate the alternate-exchange argument, if present.

    The value must be a string. The user needs read permission on the declared exchange and write
    permission on the alternate exchange.
    """
    if ALTERNATE_EXCHANGE_ARGUMENT not in arguments:
        return
    alternate = arguments[ALTERNATE_EXCHANGE_ARGUMENT]
    if not isinstance(alternate, str):
        resource = exchange_resource(name, channel.vhost.name)
        kind = field_type(alternate)
        raise precondition_failed(
            f"invalid type '{kind}' for arg '{ALTERNATE_EXCHANGE_ARGUMENT}' in {resource}"
        )
    permissions.check(channel.client, permissions.READ, permissions.EXCHANGE, name)
    permissions.check(channel.client, permissions.WRITE, permissions.EXCHANGE, alternate)


def delete(channel: Channel, frame: Frame) -> None:
    """Handle exchange.delete. Deleting a missing exchange is not an error."""
    method = cast("m.ExchangeDelete", frame)
    name = strip_line_ends(method.exchange)
    vhost = channel.vhost
    check_not_default(name)
    if name.startswith(RESERVED_PREFIX):
        raise access_refused(
            f"deletion of system {exchange_resource(name, vhost.name)} not allowed"
        )
    exchange = None
    if take_finished(channel) is None:
        permissions.check(channel.client, permissions.CONFIGURE, permissions.EXCHANGE, name)
        exchange = vhost.exchanges.get(name)
    if exchange is None:
        position = vhost.last_change_position(exchange_key(vhost.name, name))
        channel.reply_to_change(position, method, m.ExchangeDeleteOk(), method.nowait)
        return
    if method.if_unused and is_exchange_in_use(vhost, exchange):
        raise precondition_failed(f"{exchange_resource(name, vhost.name)} in use")
    for queue in partitions_of(vhost, exchange):
        permissions.check(channel.client, permissions.CONFIGURE, permissions.QUEUE, queue.name)
    if exchange.partitions and not is_being_deleted(channel.client.broker, vhost, exchange):
        check_partitions_are_empty(vhost, exchange)
        _ask_partition_leaders(channel, exchange)
    channel.require_controller()
    # A binding or a consumer could arrive between two turns, so a conditional deletion takes one.
    if not method.if_unused:
        start_if_large(channel, exchange)
    client = channel.client
    # The exchange's partition queues are deleted too, which may cancel consumers.
    client.cancel_notifier.defer()
    try:
        position = delete_exchange(client.broker, vhost, exchange)
        events.exchange_changed(channel, "delete_exchange", exchange, {})
        channel.reply_to_change(position, method, m.ExchangeDeleteOk(), method.nowait)
    finally:
        client.cancel_notifier.flush()


def _ask_partition_leaders(channel: Channel, exchange: Exchange) -> None:
    """Raise `Redirect` until every other leader of a partition has seen the deletion.

    Such a node refuses it if one of its partitions has messages, and otherwise bounces it. The
    controller checks its own partitions last. An administrator's command has asked already.
    """
    client, cluster = channel.client, channel.client.broker.cluster
    if cluster is None or client.proxy_for or client.id == 0:
        return
    by_leader = {queue.leader: queue for queue in partitions_of(channel.vhost, exchange)}
    checked = channel.in_cluster().checked_partitions
    for leader, queue in by_leader.items():
        if leader != cluster.controller() and queue.id not in checked:
            require_leader(queue)
    checked.clear()


def bind(channel: Channel, frame: Frame) -> None:
    """Handle exchange.bind, which routes messages from one exchange to another."""
    method = cast("m.ExchangeBind", frame)
    source, destination = _check_binding(
        channel, method.source, method.destination, method.routing_key
    )
    binding = Binding(
        Destination(EXCHANGE, destination), method.routing_key, dict(method.arguments or {})
    )
    exchange = channel.vhost.exchange(source)
    target = channel.vhost.exchange(destination)
    channel.require_controller()
    is_new = exchange.find(binding.destination, binding.key, binding.arguments) is None
    if is_new:
        permissions.check_new_binding(channel.client, exchange)
    position = channel.vhost.bind(exchange, binding)
    if is_new:
        events.exchange_changed(
            channel, "bind", target, {"source": source, "routing_key": binding.key}
        )
    channel.reply_to_change(position, method, m.ExchangeBindOk(), method.nowait)


def unbind(channel: Channel, frame: Frame) -> None:
    """Handle exchange.unbind. A missing binding or exchange is not an error."""
    method = cast("m.ExchangeUnbind", frame)
    source, destination = _check_binding(
        channel, method.source, method.destination, method.routing_key
    )
    binding = Binding(
        Destination(EXCHANGE, destination), method.routing_key, dict(method.arguments or {})
    )
    exchange = channel.vhost.exchanges.get(source)
    channel.require_controller()
    position = 0
    if exchange is not None:
        exists = exchange.find(binding.destination, binding.key, binding.arguments) is not None
        target = channel.vhost.exchanges.get(destination)
        position = channel.vhost.unbind(exchange, binding)
        if exists and target is not None:
            details: dict[str, object] = {"source": source, "routing_key": binding.key}
            events.exchange_changed(channel, "unbind", target, details)
    channel.reply_to_change(position, method, m.ExchangeUnbindOk(), method.nowait)


def _check_binding(channel: Channel, source: str, destination: str, key: str) -> tuple[str, str]:
    """Check the permissions for a binding, and return the normalized exchange names."""
    source = strip_line_ends(source)
    destination = strip_line_ends(destination)
    check_not_default(source)
    check_not_default(destination)
    permissions.check(channel.client, permissions.WRITE, permissions.EXCHANGE, destination)
    permissions.check(channel.client, permissions.READ, permissions.EXCHANGE, source)
    permissions.check_topic(
        channel.client, permissions.READ, channel.vhost.exchanges.get(source), key
    )
    return source, destination


def check_not_default(name: str) -> None:
    """Raise 403 for the default exchange."""
    if name == DEFAULT_EXCHANGE:
        raise access_refused("operation not permitted on the default exchange")
