"""Permission checks and ownership checks for exclusive queues.

Source: RabbitMQ's `rabbit_access_control`, `rabbit_amqqueue:check_exclusive_access`.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from amqbroker.auth.permissions import CONFIGURE, EXCHANGE, QUEUE, READ, WRITE
from amqbroker.auth.tokens import OAUTH
from amqbroker.core.cluster_api import Redirect, is_stranded
from amqbroker.core.names import queue_resource
from amqbroker.errors import AmqpError, resource_locked
from amqbroker.exchanges.base import Exchange

if TYPE_CHECKING:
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
    "check_owner",
    "check_topic",
    "has_lost_access",
    "locked_error",
]


def check(client: Client, permission: str, kind: str, name: str) -> None:
    """Raise 403 unless the client's user has this permission on this resource."""
    client.user.check(permission, kind, name, client.vhost_name)


def check_topic(client: Client, permission: str, exchange: Exchange | None, key: str) -> None:
    """Raise 403 unless the user's topic permissions allow this routing key or binding key.

    Only topic exchanges are checked. If `exchange` is None, nothing is raised, because the caller
    reports the missing exchange later.
    """
    if exchange is not None and exchange.type_name == TOPIC:
        client.user.check_topic(permission, exchange.name, key, client.vhost_name)


def has_lost_access(client: Client, queue: Queue) -> bool:
    """Return whether a consumer must end because its client's renewed token lacks the queue.

    As in RabbitMQ, the consumers of other users survive a change of permissions.
    """
    user = client.user
    return user.source == OAUTH and not user.has_permission(
        READ, QUEUE, queue.name, client.vhost_name
    )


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
