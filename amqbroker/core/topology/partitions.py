"""Partitioned queues: a consistent-hash exchange and its queues, created by a single declare.

A consistent-hash exchange declared with `x-partitions: n` owns n queues, NAME-0 to NAME-(n-1). Each
is bound with weight 1 and is durable if the exchange is. They get the arguments in
`x-partition-arguments`, plus `x-partition-of` with the exchange's name. Messages with the same
routing key (or hashed header or property) stay in order in one queue. With
`x-single-active-consumer`, one consumer at a time receives them.

The declare needs the same permissions as the individual steps. It is atomic: a name conflict, a
limit or an invalid argument means that nothing is created. Redeclaring the exchange recreates
deleted partitions. A different partition count fails with 406, because it would move keys to other
queues while their messages wait in the old ones. Deleting the exchange deletes its queues, and
is refused while one of them has messages.
"""

from typing import TYPE_CHECKING, Final

from amqbroker.auth import permissions
from amqbroker.auth.users import User
from amqbroker.core.cluster_api import ClusterApi
from amqbroker.core.names import exchange_resource, queue_resource
from amqbroker.core.topology.checks import (
    add_queue_type,
    check_dead_letter_exchange,
    check_new_queue,
    check_queue_limit,
)
from amqbroker.core.vhost import VirtualHost
from amqbroker.errors import AmqpError, precondition_failed
from amqbroker.exchanges.base import QUEUE, Binding, Destination, Exchange, Table
from amqbroker.queues.emptiness import is_empty
from amqbroker.queues.queue import Queue

if TYPE_CHECKING:
    from amqbroker.core.broker import Broker

PARTITION_OF_ARGUMENT: Final = "x-partition-of"
BINDING_WEIGHT: Final = "1"
NAME_BYTES_MAX: Final = 255


def check_partitions(
    cluster: ClusterApi | None, user: User, vhost: VirtualHost, exchange: Exchange
) -> None:
    """Raise 403 or 406 unless this user can create all missing partitions of the exchange."""
    if not exchange.partitions:
        return
    resource = exchange_resource(exchange.name, vhost.name)
    if exchange.auto_delete:
        raise precondition_failed(f"invalid property 'auto-delete' for partitioned {resource}")
    missing = _missing_partitions(vhost, exchange)
    if missing and len(missing[-1].encode(errors="surrogateescape")) > NAME_BYTES_MAX:
        raise precondition_failed(
            f"the queues of partitioned {resource} would have names of more than "
            f"{NAME_BYTES_MAX} bytes"
        )
    if missing:
        user.check(permissions.READ, permissions.EXCHANGE, exchange.name, vhost.name)
    arguments = _partition_arguments(vhost, exchange)
    for name in missing:
        if name in vhost.queues:
            raise precondition_failed(
                f"{queue_resource(name, vhost.name)} exists and is not a partition of {resource}"
            )
        user.check(permissions.CONFIGURE, permissions.QUEUE, name, vhost.name)
        user.check(permissions.WRITE, permissions.QUEUE, name, vhost.name)
        if name == missing[0]:
            check_new_queue(cluster, user, vhost, name, exchange.durable, False, False, arguments)
        else:
            # The arguments are the same, so only the permissions can differ.
            check_dead_letter_exchange(user, vhost.name, name, arguments)
    if missing:
        check_queue_limit(vhost, missing[-1], len(missing))


def make_partitions(broker: Broker, vhost: VirtualHost, exchange: Exchange) -> int:
    """Create and bind the missing partitions, and return the journal position to wait for.

    An unrelated queue that has a partition's name is left unchanged.
    """
    position = 0
    for name in _missing_partitions(vhost, exchange):
        if name in vhost.queues:
            continue
        arguments = _partition_arguments(vhost, exchange)
        _, created = broker.create_queue(vhost, name, exchange.durable, False, 0, arguments)
        bound = vhost.bind(exchange, Binding(Destination(QUEUE, name), BINDING_WEIGHT, {}))
        position = max(position, created, bound)
    return position


def partitions_of(vhost: VirtualHost, exchange: Exchange) -> list[Queue]:
    """Return the existing partitions of this exchange."""
    partitions: list[Queue] = []
    for name in partition_names(exchange):
        queue = vhost.queues.get(name)
        if queue is not None and queue.arguments.get(PARTITION_OF_ARGUMENT) == exchange.name:
            partitions.append(queue)
    return partitions


def is_exchange_in_use(vhost: VirtualHost, exchange: Exchange) -> bool:
    """Return whether the exchange is in use, as exchange.delete with `if-unused` defines it.

    An exchange is in use if it has a binding to anything other than its own partitions, or if one
    of its partitions has a consumer.
    """
    if not exchange.partitions:
        return exchange.has_bindings()
    names = {queue.name: True for queue in partitions_of(vhost, exchange)}
    for binding in exchange.bindings():
        if binding.destination.kind != QUEUE or binding.destination.name not in names:
            return True
    return any(queue.consumers.all for queue in partitions_of(vhost, exchange))


def check_partitions_are_empty(vhost: VirtualHost, exchange: Exchange) -> None:
    """Raise 406 if a partition that this node leads has messages."""
    for queue in partitions_of(vhost, exchange):
        if queue.is_served() and not is_empty(queue):
            raise nonempty_partition_error(vhost.name, exchange.name, queue.name)


def nonempty_partition_error(vhost: str, exchange: str, partition: str) -> AmqpError:
    """Return the 406 error for the deletion of an exchange whose partition has messages."""
    return precondition_failed(
        f"{exchange_resource(exchange, vhost)} has messages in its partition '{partition}'"
    )


def delete_exchange(broker: Broker, vhost: VirtualHost, exchange: Exchange) -> int:
    """Delete an exchange and its partitions, and return the journal position to wait for."""
    position = 0
    for queue in partitions_of(vhost, exchange):
        _, deleted = broker.delete_queue(vhost, queue)
        position = max(position, deleted)
    return max(position, vhost.remove_exchange(exchange))


def partition_names(exchange: Exchange) -> list[str]:
    """Return the queue names of the exchange's partitions."""
    return [f"{exchange.name}-{number}" for number in range(exchange.partitions)]


def partition_number(queue: Queue) -> int:
    """Return the queue's zero-based partition number, or -1 if it is not a partition."""
    exchange = queue.arguments.get(PARTITION_OF_ARGUMENT)
    if not isinstance(exchange, str) or not queue.name.startswith(f"{exchange}-"):
        return -1
    number = queue.name[len(exchange) + 1 :]
    return int(number) if number.isascii() and number.isdigit() else -1


def _partition_arguments(vhost: VirtualHost, exchange: Exchange) -> Table:
    arguments: Table = dict(exchange.partition_arguments)
    add_queue_type(vhost, arguments, exchange.durable, False, False)
    arguments[PARTITION_OF_ARGUMENT] = exchange.name
    return arguments


def _missing_partitions(vhost: VirtualHost, exchange: Exchange) -> list[str]:
    existing = {queue.name: True for queue in partitions_of(vhost, exchange)}
    return [name for name in partition_names(exchange) if name not in existing]
