"""Validates a queue declaration: arguments, queue type constraints, limits and permissions.
Also refuses the operations that streams do not support.

Source: RabbitMQ's `rabbit_channel` (`queue.declare`), `rabbit_amqqueue:declare`,
`rabbit_queue_type_util`.
"""

from typing import Final, final

from amqbroker.auth.permissions import EXCHANGE, QUEUE, READ, WRITE
from amqbroker.auth.users import User
from amqbroker.core.cluster_api import ClusterApi
from amqbroker.core.names import queue_resource
from amqbroker.core.older_nodes import check_arguments
from amqbroker.core.vhost import VirtualHost
from amqbroker.errors import not_implemented, precondition_failed
from amqbroker.exchanges.base import Table
from amqbroker.exchanges.terms import field_type
from amqbroker.queue_options import ARGUMENTS
from amqbroker.queues.queue import Queue
from amqbroker.queues.rules.arguments import (
    MISSPELLING_SIMILARITY,
    RETRY_TYPE,
    check_queue_arguments,
)
from amqbroker.queues.rules.effective import NO_LIMIT
from amqbroker.queues.rules.policies import effective_definition
from amqbroker.queues.streams.public import STREAM_TYPE
from amqbroker.queues.types import CLASSIC_TYPE, register, type_named, type_of
from amqbroker.releases import release_for_argument
from amqbroker.runtime.scheduler import Budget
from amqbroker.text.spelling import did_you_mean

# The limit on cached spelling hints, and on logged warnings. A limit is needed because clients can
# send any number of unknown arguments.
SPELLING_WARNINGS_MAX: Final = 100
# The number of a declaration's arguments that are examined, and the work of finding one hint.
EXAMINED_ARGUMENTS_MAX: Final = 32
HINT_WORK: Final = 256

register(STREAM_TYPE)


@final
class SpellingWarnings:
    """Finds the queue arguments that are misspelled or not in effect.

    As in RabbitMQ, unknown arguments are accepted and ignored, so the client cannot be told.
    """

    def __init__(self, budget: Budget) -> None:
        self._budget = budget
        # The spelling suggestion for each unknown argument.
        self._hints: dict[str, str] = {}
        self._logged_warnings: set[str] = set()

    def warnings(self, queue: Queue, arguments: Table) -> list[str]:
        """Return the warnings about the arguments with which a client has declared a queue."""
        found: list[str] = []
        for key in list(arguments)[:EXAMINED_ARGUMENTS_MAX]:
            if key in ARGUMENTS:
                problem = _why_ineffective(queue, key, arguments[key])
            else:
                hint = self._hint(key, arguments)
                problem = f"is unknown and has no effect{hint}" if hint else ""
            if problem:
                found.append(f"the argument '{key}' {problem}")
        return found

    def should_log(self, line: str) -> bool:
        """Return whether a line is new and within the limit, and if so count it."""
        if line in self._logged_warnings or len(self._logged_warnings) >= SPELLING_WARNINGS_MAX:
            return False
        self._logged_warnings.add(line)
        return True

    def _hint(self, key: str, arguments: Table) -> str:
        meant = "x-" + key.lower().replace("_", "-").removeprefix("x-")
        if meant in ARGUMENTS:
            return "" if meant in arguments else f"; did you mean '{meant}'?"
        if not key.startswith("x-"):
            return ""
        if key not in self._hints:
            if len(self._hints) >= SPELLING_WARNINGS_MAX:
                self._hints.clear()
            self._budget.charge(HINT_WORK)
            self._hints[key] = did_you_mean(key, ARGUMENTS, MISSPELLING_SIMILARITY)
        return self._hints[key]


def _why_ineffective(queue: Queue, key: str, value: object) -> str:
    if key not in queue.arguments and release_for_argument(key, value) != 0:
        cause = (
            "has no effect, because the queue was created without it or by a release that "
            "ignored it"
        )
        if key in ARGUMENTS and not ARGUMENTS[key].changeable:
            return f"{cause}; only a new queue can have it"
        return f"{cause}, or because it was removed; set it with `amqbroker ctl change_queue`"
    if key.startswith("x-delayed-retry-") and key != RETRY_TYPE:
        policy = effective_definition(queue.rules.policy, queue.rules.operator_policy)
        if RETRY_TYPE not in queue.arguments and RETRY_TYPE.removeprefix("x-") not in policy:
            return f"has no effect without '{RETRY_TYPE}'"
    return ""


def add_queue_type(
    vhost: VirtualHost, arguments: Table, durable: bool, exclusive: bool, auto_delete: bool
) -> None:
    """Set a missing `x-queue-type` argument to the virtual host's default queue type.

    The default is not applied if it conflicts with `durable`, `exclusive` or `auto_delete`.
    """
    default = type_named(vhost.default_queue_type)
    # A queue without `x-queue-type` is a classic queue, so that default need not be added.
    if default is not CLASSIC_TYPE and not default.invalid_property(
        durable, exclusive, auto_delete
    ):
        arguments.setdefault("x-queue-type", default.name)


def check_new_queue(
    cluster: ClusterApi | None,
    user: User,
    vhost: VirtualHost,
    name: str,
    durable: bool,
    exclusive: bool,
    auto_delete: bool,
    arguments: Table,
    is_own: bool = False,
) -> None:
    """Raise 406 if the declaration is invalid, or 403 if the user lacks a required permission."""
    resource = queue_resource(name, vhost.name)
    check_dead_letter_exchange(user, vhost.name, name, arguments, is_own)
    check_queue_arguments(resource, arguments)
    check_arguments(cluster, resource, arguments)
    invalid = type_of(arguments).invalid_property(durable, exclusive, auto_delete)
    if invalid:
        raise precondition_failed(f"invalid property '{invalid}' for {resource}")


def check_queue_limit(vhost: VirtualHost, name: str, count: int = 1) -> None:
    """Raise 406 if `count` more queues would exceed the virtual host's queue limit."""
    if vhost.max_queues != NO_LIMIT and len(vhost.queues) + count > vhost.max_queues:
        raise precondition_failed(
            f"cannot declare queue '{name}': queue limit in vhost '{vhost.name}' "
            f"({vhost.max_queues}) is reached"
        )


def check_dead_letter_exchange(
    user: User, vhost: str, name: str, arguments: Table, is_own: bool = False
) -> None:
    """Validate the `x-dead-letter-exchange` argument, if present.

    The value must be a string. The user needs read permission on the queue and write permission on
    the dead-letter exchange. A shovel may always read the queue that `is_own`.
    """
    if "x-dead-letter-exchange" not in arguments:
        return
    exchange = arguments["x-dead-letter-exchange"]
    if not isinstance(exchange, str):
        raise precondition_failed(
            f"invalid type '{field_type(exchange)}' for arg 'x-dead-letter-exchange' "
            f"in {queue_resource(name, vhost)}"
        )
    if not is_own:
        user.check(READ, QUEUE, name, vhost)
    user.check(WRITE, EXCHANGE, exchange, vhost)


def refuse_on_stream(queue: Queue, vhost: str, operation: str, verb: str) -> None:
    """Raise 540 if the queue is a stream, because `operation` would take messages out of it.

    `verb` names the operation in the message for administrators.
    """
    if queue.type.retains_messages:
        resource = queue_resource(queue.name, vhost)
        raise not_implemented(
            f"{operation} not supported by stream queues {resource}",
            f"cannot {verb} '{queue.name}': it is a stream",
        )
