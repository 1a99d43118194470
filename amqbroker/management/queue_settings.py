"""Change the arguments or type of an existing queue, and pause or resume it."""

from collections.abc import Mapping
from typing import Final

from amqbroker.auth.users import User
from amqbroker.core.broker import Broker
from amqbroker.core.definitions.settings_changes import change_settings, decided_settings
from amqbroker.core.names import queue_resource
from amqbroker.core.topology.checks import check_new_queue
from amqbroker.errors import AmqpError
from amqbroker.exchanges.base import Table
from amqbroker.management.access.users import find_user
from amqbroker.management.actions import find_queue
from amqbroker.management.errors import (
    BAD_ARGUMENT,
    REFUSED,
    ManagementError,
    invalid_request_error,
)
from amqbroker.management.session import administrator
from amqbroker.management.values import arguments_error
from amqbroker.queue_options import ARGUMENTS, OPTIONS
from amqbroker.queues.priorities import uses_added_lines
from amqbroker.queues.queue import Queue
from amqbroker.queues.rules.arguments import GROUP_HEADER, same_value
from amqbroker.queues.rules.effective import DROP_HEAD, Rules
from amqbroker.queues.rules.policies import effective_definition, effective_value
from amqbroker.queues.rules.settings import Settings
from amqbroker.queues.types import QueueType, type_of
from amqbroker.runtime import log
from amqbroker.text.spelling import did_you_mean

_DEAD_LETTER_OPTIONS: Final = ("dead-letter-exchange", "dead-letter-routing-key")


def pause_queue(broker: Broker, vhost: str, name: str, is_paused: bool) -> int:
    """Pause or resume delivery from a queue. Return the journal position to wait for."""
    queue = find_queue(broker, vhost, name)
    before = decided_settings(broker, queue)
    if is_paused != before.is_paused:
        state = "paused: delivery stops until resume_queue" if is_paused else "resumed"
        _log_change(broker, queue, f"is {state}")
    return int(change_settings(broker, queue, before.with_pause(is_paused)))


def change_queue(
    broker: Broker, vhost: str, name: str, changes: Mapping[str, object], user_name: str = ""
) -> int:
    """Change a queue's arguments, and return the journal position to wait for.

    A value of None removes an argument. With `user_name`, permissions are checked as if that user
    declared the queue.
    """
    queue = find_queue(broker, vhost, name)
    before = decided_settings(broker, queue)
    arguments = _apply_changes(queue_resource(name, vhost), before.arguments, changes)
    user = find_user(broker, user_name) if user_name else administrator(vhost)
    _validate(broker, user, queue, arguments)
    if same_value(arguments, before.arguments):
        return int(change_settings(broker, queue, before))
    _check_type_change(broker, queue, type_of(before.arguments), arguments)
    had, has = (_has_priorities(broker, queue, before, x) for x in (before.arguments, arguments))
    if GROUP_HEADER in arguments and GROUP_HEADER not in before.arguments:
        were_chosen = (had or before.had_priorities) and not before.default_priorities
        if were_chosen or uses_added_lines(queue):
            state = "has had strict" if were_chosen else "holds messages with"
            text = (
                f"cannot add {GROUP_HEADER} to {queue_resource(name, vhost)}: it {state} "
                "priorities. Declare another queue, bind it, and move the messages there"
            )
            raise ManagementError(REFUSED, text)
    if had != has or had != queue.has_priorities:
        before = before._replace(had_priorities=True)
    _log_change(broker, queue, f"has new arguments: {arguments}, previously {before.arguments}")
    return int(change_settings(broker, queue, before.with_arguments(arguments)))


def _has_priorities(broker: Broker, queue: Queue, settings: Settings, arguments: Table) -> bool:
    """Return whether a queue has strict priorities with these arguments and the latest policy."""
    assert queue.vhost is not None, queue.name
    policy = broker.vhosts[queue.vhost.name].policies.for_queue(queue.name, type_of(arguments))
    return Rules(arguments, policy).gives_priorities(settings.default_priorities)


def _check_type_change(broker: Broker, queue: Queue, old: QueueType, arguments: Table) -> None:
    """Raise ManagementError if the new type would switch off or redirect an option.

    Other policies may apply to it: it ignores a whole policy that has an unsuitable key.
    """
    new = type_of(arguments)
    if new is old:
        return
    assert queue.vhost is not None, queue.name
    vhost = broker.vhosts[queue.vhost.name]
    before, after = (
        Rules(
            {**arguments, "x-queue-type": kind.name},
            vhost.policies.for_queue(queue.name, kind),
            vhost.operator_policies.for_queue(queue.name, kind),
        )
        for kind in (old, new)
    )
    if lost := _lost_options(arguments, before, after):
        names = [f"'{each.name}'" for each in (before.policy, before.operator_policy) if each]
        problem = (
            f"it would lose {', '.join(lost)} of the policy {' or '.join(names)}. First set a "
            f"policy with the same values that applies to {new.policy_target}"
        )
    elif before.has_length_limit() and before.overflow != after.overflow == DROP_HEAD:
        problem = "it would drop its oldest messages when full. Set overflow to reject-publish"
    else:
        return
    resource = queue_resource(queue.name, vhost.name)
    raise ManagementError(REFUSED, f"{resource} cannot become a {new.name} queue: {problem}")


def _lost_options(arguments: Table, before: Rules, after: Rules) -> list[str]:
    """Return the policy keys that suit both types, but whose values would not remain in effect."""
    old = effective_definition(before.policy, before.operator_policy)
    new = effective_definition(after.policy, after.operator_policy)
    lost = []
    for key in old:
        if key in OPTIONS and key in after.queue_type.policy_keys:
            was = effective_value(key, arguments, old, before.queue_type)
            will_be = effective_value(key, arguments, new, after.queue_type)
            if will_be != was and (will_be is None or key in _DEAD_LETTER_OPTIONS):
                lost.append(key)
    return lost


def _apply_changes(resource: str, before: Table, changes: Mapping[str, object]) -> Table:
    """Return `before` with the changes applied.

    Raise ManagementError if an argument is unknown or immutable.
    """
    arguments: Table = dict(before)
    for key, value in changes.items():
        if key not in ARGUMENTS:
            text = f"unknown argument '{key}'{did_you_mean(key, ARGUMENTS)}"
            raise ManagementError(BAD_ARGUMENT, text)
        if problem := arguments_error({key: value}, "arguments"):
            raise ManagementError(BAD_ARGUMENT, problem)
        arguments.pop(key, None)
        if value is not None:
            arguments[key] = value
    for key, option in ARGUMENTS.items():
        if not option.changeable and arguments.get(key) != before.get(key):
            text = (
                f"cannot change {key} of {resource}: it is fixed when the queue is declared. "
                "Declare another queue, bind it, and move the messages there"
            )
            raise ManagementError(REFUSED, text)
    return arguments


def _validate(broker: Broker, user: User, queue: Queue, arguments: Table) -> None:
    assert queue.vhost is not None, queue.name
    vhost = broker.vhosts[queue.vhost.name]
    is_exclusive = queue.owner != 0
    try:
        check_new_queue(
            broker.cluster,
            user,
            vhost,
            queue.name,
            queue.durable,
            is_exclusive,
            queue.auto_delete,
            arguments,
        )
    except AmqpError as error:
        raise invalid_request_error(error) from None
    old, new = queue.type, type_of(arguments)
    if new is not old and not (old.is_convertible and new.is_convertible):
        resource = queue_resource(queue.name, vhost.name)
        text = f"the type of {resource} cannot change from {old.name} to {new.name}"
        raise ManagementError(REFUSED, text)


def _log_change(broker: Broker, queue: Queue, text: str) -> None:
    assert queue.vhost is not None, queue.name
    resource = queue_resource(queue.name, queue.vhost.name)
    broker.log(log.INFO, f"{resource} {text}", queue=queue.name, vhost=queue.vhost.name)
