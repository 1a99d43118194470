"""Checks of a new queue: its arguments, the rules of its type, limits and permissions.

Source: RabbitMQ's `rabbit_channel` (`queue.declare`), `rabbit_amqqueue:declare`,
`rabbit_queue_type_util`.
"""

from __future__ import annotations

from typing import Final, final

from amqbroker.auth.permissions import EXCHANGE, QUEUE, READ, WRITE
from amqbroker.auth.users import User
from amqbroker.core.cluster_api import ClusterApi
from amqbroker.core.names import queue_resource
from amqbroker.core.older_nodes import check_arguments
from amqbroker.core.vhost import VirtualHost
from amqbroker.errors import precondition_failed
from amqbroker.exchanges.base import Table
from amqbroker.exchanges.terms import field_type
from amqbroker.queue_options import ARGUMENTS
from amqbroker.queues.arguments import (
    MISSPELLING_SIMILARITY,
    check_queue_arguments,
)
from amqbroker.queues.rules import NO_LIMIT
from amqbroker.queues.types import CLASSIC_TYPE, type_named, type_of
from amqbroker.spelling import did_you_mean

# How many misspelt arguments, and queues with some, are remembered: clients may make up new ones
# for ever.
MISSPELT_MAX: Final = 100


@final
class Misspelt:
    """Unknown arguments of queues that are close to known ones. They have no effect, as in
    RabbitMQ, so only the log can say so."""

    def __init__(self) -> None:
        # What each unknown argument may have been meant to be.
        self._hints: dict[str, str] = {}
        self._told: set[str] = set()

    def news(self, resource: str, arguments: Table) -> list[str]:
        """Lines for the log, once for each queue."""
        lines: list[str] = []
        for key in arguments:
            if not key.startswith("x-") or key in ARGUMENTS:
                continue
            if key not in self._hints and len(self._hints) < MISSPELT_MAX:
                self._hints[key] = did_you_mean(key, ARGUMENTS, MISSPELLING_SIMILARITY)
            hint = self._hints.get(key, "")
            line = f"{resource}: the argument '{key}' is unknown and has no effect{hint}"
            if hint and line not in self._told and len(self._told) < MISSPELT_MAX:
                self._told.add(line)
                lines.append(line)
        return lines


def add_queue_type(
    vhost: VirtualHost, arguments: Table, durable: bool, exclusive: bool, auto_delete: bool
) -> None:
    """Add the virtual host's default queue type to arguments without one, if the flags allow it."""
    default = type_named(vhost.default_queue_type)
    # Classic is implied by the absence of the argument.
    if default is not CLASSIC_TYPE and not default.invalid_property(
        durable, exclusive, auto_delete
    ):
        arguments.setdefault("x-queue-type", default.name)


def check_new_queue(
    others: ClusterApi | None,
    user: User,
    vhost: VirtualHost,
    name: str,
    durable: bool,
    exclusive: bool,
    auto_delete: bool,
    arguments: Table,
) -> None:
    """Raise 406 for an invalid declaration, or 403 if the user lacks a permission that it needs."""
    resource = queue_resource(name, vhost.name)
    _check_dead_letter_exchange(user, vhost.name, name, arguments)
    check_queue_arguments(resource, arguments)
    check_arguments(others, resource, arguments)
    invalid = type_of(arguments).invalid_property(durable, exclusive, auto_delete)
    if invalid:
        raise precondition_failed(f"invalid property '{invalid}' for {resource}")


def check_queue_limit(vhost: VirtualHost, name: str, count: int = 1) -> None:
    """Raise 406 if the virtual host has no room for so many queues more."""
    if vhost.max_queues != NO_LIMIT and len(vhost.queues) + count > vhost.max_queues:
        raise precondition_failed(
            f"cannot declare queue '{name}': queue limit in vhost '{vhost.name}' "
            f"({vhost.max_queues}) is reached"
        )


def _check_dead_letter_exchange(user: User, vhost: str, name: str, arguments: Table) -> None:
    """Check that the dead-letter exchange is a name, and that the user may read the queue and write
    to the exchange."""
    if "x-dead-letter-exchange" not in arguments:
        return
    exchange = arguments["x-dead-letter-exchange"]
    if not isinstance(exchange, str):
        raise precondition_failed(
            f"invalid type '{field_type(exchange)}' for arg 'x-dead-letter-exchange' "
            f"in {queue_resource(name, vhost)}"
        )
    user.check(READ, QUEUE, name, vhost)
    user.check(WRITE, EXCHANGE, exchange, vhost)
