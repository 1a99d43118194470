"""Permission checks and ownership checks for exclusive queues.

Source: RabbitMQ's `rabbit_access_control`, `rabbit_amqqueue:check_exclusive_access`.
"""

from typing import TYPE_CHECKING, Final

from amqbroker.auth.permissions import CONFIGURE, EXCHANGE, QUEUE, READ, WRITE
from amqbroker.auth.tokens import OAUTH
from amqbroker.auth.users import ADMINISTRATOR, INTERNAL, LINK_USER
from amqbroker.core.cluster_api import Redirect, is_stranded
from amqbroker.core.names import INTERNAL_PURPOSE, SHOVEL_PURPOSE, exchange_resource, queue_resource
from amqbroker.errors import AmqpError, access_refused, resource_locked
from amqbroker.exchanges.base import QUEUE as QUEUE_DESTINATION
from amqbroker.exchanges.base import Destination, Exchange
from amqbroker.exchanges.registry import EVENT_EXCHANGE

if TYPE_CHECKING:
    from amqbroker.core.vhost import VirtualHost
    from amqbroker.queues.queue import Queue
    from amqbroker.sessions.client import Client

TOPIC: Final = "topic"

__all__ = [
    "CONFIGURE",
    "EXCHANGE",
    "QUEUE",
    "READ",
    "WRITE",
    "check",
    "check_new_binding",
    "check_own_bindings",
    "check_owner",
    "check_topic",
    "has_lost_access",
    "is_own_queue",
    "locked_error",
    "may_still_consume",
]


def check(client: Client, permission: str, kind: str, name: str) -> None:
    """Raise 403 unless the client's user has this permission on this resource."""
    if kind != QUEUE or not is_own_queue(client, name):
        client.user.check(permission, kind, name, client.vhost_name)


def is_own_queue(client: Client, name: str) -> bool:
    """Return whether the client is a shovel with this queue, and nobody else has taken the name."""
    if not client.own_queue or name != client.own_queue or client.vhost is None:
        return False
    queue = client.vhost.queues.get(name)
    return queue is None or queue.arguments.get(INTERNAL_PURPOSE) == SHOVEL_PURPOSE


def check_topic(client: Client, permission: str, exchange: Exchange | None, key: str) -> None:
    """Raise 403 unless the user's topic permissions allow this routing key or binding key.

    Only topic exchanges are checked. If `exchange` is None, nothing is raised, because the caller
    reports the missing exchange later.
    """
    if exchange is not None and exchange.type_name == TOPIC:
        client.user.check_topic(permission, exchange.name, key, client.vhost_name)


def check_new_binding(client: Client, source: Exchange) -> None:
    """Raise 403 if the source is the event exchange, and the user may not see all of its events.

    They describe every user and virtual host. Only an administrator sees those through the API.
    """
    if source.name != EVENT_EXCHANGE or client.broker.config.auth.event_readers == "permitted":
        return
    user = client.user
    if not (
        ADMINISTRATOR in user.tags or user.source == LINK_USER or client.broker.has_event_plugin
    ):
        resource = exchange_resource(source.name, client.vhost_name)
        raise access_refused(
            f"binding to {resource} refused for user '{user.name}', who is not an administrator"
            " (see the setting auth.event_readers)"
        )


def has_lost_access(client: Client, queue: Queue) -> bool:
    """Return whether a consumer must end because its client's renewed token lacks the queue."""
    user = client.user
    return user.source == OAUTH and not user.has_permission(
        READ, QUEUE, queue.name, client.vhost_name
    )


def may_still_consume(client: Client, vhost: VirtualHost, queue: Queue) -> bool:
    """Return False if a permission change has taken a queue from an internal user."""
    if client.user.source != INTERNAL:
        return True
    try:
        check(client, READ, QUEUE, queue.name)
        check_own_bindings(client, vhost, queue)
    except AmqpError:
        return False
    return True


def check_own_bindings(client: Client, vhost: VirtualHost, queue: Queue) -> None:
    """Raise 403 if an internal user's exclusive or shovel queue has a forbidden binding.

    Only the owner binds such a queue. The bindings of other queues belong to no user.
    """
    if (queue.owner == 0 and queue.name != client.own_queue) or client.user.source != INTERNAL:
        return
    for source in vhost.sources_of(queue):
        check(client, READ, EXCHANGE, source.name)
        if client.user.has_topic_restrictions():
            for binding in source.bindings_to(Destination(QUEUE_DESTINATION, queue.name)):
                client.broker.budget.charge(1)
                check_topic(client, READ, source, binding.key)


def check_owner(client: Client, queue: Queue, vhost: str) -> None:
    """Raise 405 if the queue is exclusive to another connection."""
    if queue.owner not in (0, client.id):
        if client.id != 0 and is_stranded(client.broker.cluster, queue):
            # The owner may have moved to this node.
            raise Redirect(queue.leader, queue)
        raise locked_error(queue.name, vhost)


def locked_error(name: str, vhost: str) -> AmqpError:
    """Return RabbitMQ's 405 error for a queue that is exclusive to another connection."""
    return resource_locked(
        f"cannot obtain exclusive access to locked {queue_resource(name, vhost)}. It could be "
        "originally declared on another connection or the exclusive property value does not match "
        "that of the original declaration."
    )
