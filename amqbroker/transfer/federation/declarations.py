"""Scripts that create the upstream counterpart of a local exchange or queue.

An object that exists upstream is accepted regardless of its properties, as in RabbitMQ.
"""

from typing import TYPE_CHECKING, cast

from amqbroker.core.topology.partitions import PARTITION_OF_ARGUMENT
from amqbroker.errors import NOT_FOUND
from amqbroker.exchanges.base import Exchange
from amqbroker.queues.queue import Queue
from amqbroker.transfer.relay.scripts import RefusedError, Script, check_exchange, check_queue
from amqbroker.wire import methods as m

if TYPE_CHECKING:
    from pamqp.common import FieldTable


def exchange_exists(name: str) -> Script[bool]:
    """Return whether the peer has this exchange."""
    return _succeeds(check_exchange(name))


def queue_exists(name: str) -> Script[bool]:
    """Return whether the peer has this queue."""
    return _succeeds(check_queue(name))


def _succeeds(check: Script[object]) -> Script[bool]:
    try:
        yield from check
    except RefusedError as error:
        if error.code != NOT_FOUND:
            raise
        return False
    return True


def declare_exchange_like(exchange: Exchange, name: str) -> Script[None]:
    """Declare the exchange `name` with the type, flags and arguments of a local exchange."""
    yield m.ExchangeDeclare(
        exchange=name,
        exchange_type=exchange.type_name,
        durable=exchange.durable,
        auto_delete=exchange.auto_delete,
        internal=exchange.internal,
        arguments=cast("FieldTable", exchange.arguments),
    )


def declare_queue_like(queue: Queue, name: str) -> Script[None]:
    """Declare the queue `name` with the flags and arguments of a local queue."""
    # Only the declaration of a partitioned exchange creates partitions.
    arguments = {key: item for key, item in queue.arguments.items() if key != PARTITION_OF_ARGUMENT}
    yield m.QueueDeclare(
        queue=name,
        durable=queue.durable,
        auto_delete=queue.auto_delete,
        arguments=cast("FieldTable", arguments),
    )
