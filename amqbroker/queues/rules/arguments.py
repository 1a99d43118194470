"""Validation of queue and consumer arguments, and the equivalence check for redeclarations.

The accepted values are declared in queue_options.py.

Source: RabbitMQ's `rabbit_amqqueue:declare_args`, `assert_args_equivalence` in `rabbit_misc`, and
the queue types' own lists of arguments.
"""

import re
from typing import Final, final

from amqbroker.errors import INEQUIVALENT, AmqpError, Cause, precondition_failed
from amqbroker.exchanges.base import Table, freeze
from amqbroker.exchanges.terms import field_type, term
from amqbroker.queue_options import (
    ARGUMENTS,
    ID_HEADERS_MAX,
    QUORUM,
    RATE,
    UNTIL_FINISHED_MODE,
    AllowedValues,
    ValueKind,
    age_ms,
    per_second,
)
from amqbroker.queues.types import CLASSIC_TYPE, TYPES, QueueType, is_registered, type_of
from amqbroker.releases import release_for_argument

# Delayed retries (queues/rules/backoff.py).
RETRY_TYPE: Final = "x-delayed-retry-type"
RETRY_MIN: Final = "x-delayed-retry-min"
RETRY_MAX: Final = "x-delayed-retry-max"
RETRY_JITTER: Final = "x-delayed-retry-jitter"
NO_RETRY: Final = "disabled"
# Message groups (queues/waiting/groups.py).
GROUP_HEADER: Final = "x-group-header"
GROUP_LIMIT: Final = "x-group-limit"
# Delivery rate limits (queues/rates/delivery_rate.py). A burst size needs a rate in the same
# arguments or policy.
GROUP_RATE: Final = "x-group-delivery-rate"
RATE_OF_BURST: Final = {
    "delivery-burst": "delivery-rate",
    "group-delivery-burst": "group-delivery-rate",
}
# The priorities of quorum queues (queues/priorities.py).
STRICT_PRIORITIES: Final = "x-strict-priorities"

# An unknown argument is reported as misspelt if it is at least this similar (0 to 1) to a known
# one.
MISSPELLING_SIMILARITY: Final = 0.85
# Consumer arguments that are rejected by queue types that do not support them. Arguments not listed
# here are ignored.
KNOWN_CONSUMER_ARGUMENTS: Final = (
    *CLASSIC_TYPE.consumer_arguments,
    "x-stream-consumer-name",
    "x-stream-filter",
    "x-stream-match-unfiltered",
    "x-stream-offset",
)
# A classic queue may have imported its leader locator under a release that refused the argument in
# declarations, so its clients omit it.
_COMPARED_FOR_CLASSIC: Final = tuple(
    [key for key in CLASSIC_TYPE.arguments if key != "x-queue-leader-locator"]
)


def queue_type(arguments: Table) -> str:
    """Return the name of the requested queue type, which may be unknown; `classic` by default."""
    value = arguments.get("x-queue-type")
    return value if isinstance(value, str) else CLASSIC_TYPE.name


def check_queue_arguments(resource: str, arguments: Table) -> None:
    """Raise 406 for the first invalid argument. Unknown arguments are ignored.

    The order is RabbitMQ's: the queue type, then the values of the arguments that this type
    accepts, then arguments that belong to other types.
    """
    if not arguments:
        return
    _check_value(resource, "x-queue-type", arguments)
    kind = type_of(arguments)
    for key in ARGUMENTS:
        if key in arguments and key in kind.arguments:
            _check_value(resource, key, arguments)
    for key in arguments:
        if key in ARGUMENTS and key not in kind.arguments:
            raise precondition_failed(
                f"invalid arg '{key}' for {resource} of queue type rabbit_{kind.name}_queue",
                f"{resource}: {key} is not supported by {kind.name} queues",
            )
    kind.check_arguments(resource, arguments)


def drop_max_priority(arguments: Table) -> None:
    """Remove `x-max-priority` from the declaration of a quorum queue. RabbitMQ refuses it.

    It must not be stored: an older release would use the following ids, which other queues have.
    """
    if queue_type(arguments) == QUORUM:
        arguments.pop("x-max-priority", None)


def _check_value(resource: str, key: str, arguments: Table) -> None:
    if key not in arguments:
        return
    error = argument_error(key, arguments)
    if error is not None:
        raise precondition_failed(
            f"invalid arg '{key}' for {resource}: {error[0]}", f"{resource}: {error[1]}"
        )


def argument_error(key: str, arguments: Table) -> tuple[str, str] | None:
    """Validate the queue argument `key`, regardless of the queue type.

    Return RabbitMQ's error reason and a readable explanation, or None if the argument is valid or
    unknown.
    """
    option = ARGUMENTS.get(key)
    if option is None or not option.validate_argument:
        return None
    value = arguments[key]
    if key == "x-queue-type" and is_registered(value):
        return None
    reason = value_error(option.values, value)
    if key in (GROUP_HEADER, "x-schedule-header") and value == "":
        reason = _wrong_type_reason(value)
    if reason:
        return reason, describe_invalid(key, value)
    return _conflict_error(key, arguments)


def describe_invalid(key: str, value: object) -> str:
    """Return an error message that states what argument `key` accepts and what it was given."""
    if isinstance(value, str):
        formatted = f'"{value}"'
    elif isinstance(value, (dict, list)):
        formatted = "an object" if isinstance(value, dict) else "a list"
    else:
        formatted = "null" if value is None else format_value(value)
    expected = ARGUMENTS[key].values.description
    if key == "x-queue-type":
        names = list(TYPES)
        expected = f"{', '.join(names[:-1])} or {names[-1]}"
    return f"{key} must be {expected}, not {formatted}"


def value_error(values: AllowedValues, value: object) -> str:
    """Return RabbitMQ's reason for rejecting the value, or an empty string if it is valid."""
    if values.accepts_list and _is_header_list(value):
        return ""
    if values is RATE:
        return "" if per_second(value) > 0 else f'"expected {values.description}"'
    if values.kind == ValueKind.INTEGER or (values.choices and isinstance(values.choices[0], int)):
        reason = _integer_error(values, value)
        if reason:
            return reason
    elif not (
        isinstance(value, bool) if values.kind == ValueKind.BOOLEAN else isinstance(value, str)
    ):
        return _wrong_type_reason(value)
    if values.pattern and re.fullmatch(values.pattern, str(value)) is None:
        return values.reason
    if values.choices and value not in values.choices:
        return values.reason.replace("VALUE", str(value))
    return ""


def _integer_error(values: AllowedValues, value: object) -> str:
    minimum, maximum = values.minimum or 0, values.maximum
    if minimum == -1 and value == -1:
        # -1 means unlimited, whatever its numeric type.
        return ""
    if not isinstance(value, int) or isinstance(value, bool):
        return f'"expected integer, got {field_type(value)}"'
    if value < 0:
        return f"{{value_negative,{value}}}"
    if value < minimum:
        return values.too_small_reason.replace("VALUE", str(value))
    if maximum is not None and value > maximum:
        return values.reason.replace("VALUE", str(value))
    return ""


def _is_header_list(value: object) -> bool:
    if not isinstance(value, list) or not 1 <= len(value) <= ID_HEADERS_MAX:
        return False
    return all(isinstance(name, str) and name != "" for name in value)


def _wrong_type_reason(value: object) -> str:
    return f"{{unacceptable_type,{field_type(value)}}}"


def _conflict_error(key: str, arguments: Table) -> tuple[str, str] | None:
    """Check whether argument `key` conflicts with the other arguments.

    Return RabbitMQ's error reason and a readable explanation, or None if there is no conflict.
    """
    value = arguments[key]
    if key == "x-dead-letter-routing-key" and "x-dead-letter-exchange" not in arguments:
        return "routing_key_but_no_dlx_defined", f"{key} requires x-dead-letter-exchange"
    min_delay = arguments.get(RETRY_MIN)
    if key == RETRY_TYPE and value != NO_RETRY and min_delay is None:
        return "delayed_retry_type_but_no_min_defined", f"{key} requires {RETRY_MIN}"
    if (
        key == RETRY_MAX
        and isinstance(value, int)
        and isinstance(min_delay, int)
        and value < min_delay
    ):
        return "delayed_retry_max_below_min", f"{key} must not be less than {RETRY_MIN}"
    if key == RETRY_JITTER and value != 0 and min_delay is None:
        return "delayed_retry_jitter_but_no_min_defined", f"{key} requires {RETRY_MIN}"
    if key == RETRY_JITTER and value != 0 and arguments.get(RETRY_MAX) == min_delay:
        reason = f"{key} requires that {RETRY_MAX} is unset or greater than {RETRY_MIN}"
        return "delayed_retry_jitter_but_max_equals_min", reason
    if key == STRICT_PRIORITIES and value is True and GROUP_HEADER in arguments:
        return f"not with '{GROUP_HEADER}'", f"{key} cannot be combined with {GROUP_HEADER}"
    if key == GROUP_LIMIT and GROUP_HEADER not in arguments:
        return "group_limit_but_no_group_header_defined", f"{key} requires {GROUP_HEADER}"
    if key == GROUP_RATE and GROUP_HEADER not in arguments:
        return f"not without '{GROUP_HEADER}'", f"{key} requires {GROUP_HEADER}"
    rate = RATE_OF_BURST.get(key.removeprefix("x-"))
    if rate is not None and f"x-{rate}" not in arguments:
        return f"not without 'x-{rate}'", f"{key} requires x-{rate}"
    if key == "x-deduplication-mode":
        if arguments.get("x-message-deduplication") is not True:
            return "mode_but_no_deduplication", f"{key} requires x-message-deduplication: true"
        if explanation := unused_cache_limit(arguments, "x-"):
            return "cache_limit_but_until_finished", explanation
    if key == GROUP_HEADER:
        # Priorities would reorder a group, and dropping the oldest message would leave gaps in it.
        explanation = f"{key} cannot be combined with x-max-priority or x-overflow: drop-head"
        if "x-max-priority" in arguments:
            return "not with 'x-max-priority'", explanation
        if arguments.get("x-overflow") == "drop-head":
            return "not with 'x-overflow' drop-head", explanation
    return None


def unused_cache_limit(options: Table, prefix: str) -> str:
    """Explain why a cache limit among these arguments or policy keys would have no effect, or
    return "". `prefix` is "x-" for arguments.
    """
    is_until_finished = options.get(f"{prefix}deduplication-mode") == UNTIL_FINISHED_MODE
    if is_until_finished and options.get(f"{prefix}link-ids") is not True:
        for key in (f"{prefix}cache-ttl", f"{prefix}cache-size"):
            if key in options:
                return (
                    f"{key} has no effect with {prefix}deduplication-mode {UNTIL_FINISHED_MODE}, "
                    f"unless {prefix}link-ids is set: an id lasts exactly as long as its message"
                )
    return ""


def check_consumer_arguments(resource: str, kind: QueueType, arguments: Table) -> None:
    """Raise 406 for the first consumer argument that belongs to another queue type."""
    for key in arguments:
        if key in KNOWN_CONSUMER_ARGUMENTS and key not in kind.consumer_arguments:
            raise precondition_failed(
                f"invalid arg '{key}' for {resource} of queue type rabbit_{kind.name}_queue"
            )


@final
class Declared:
    """An existing queue or exchange."""

    def __init__(self, object_type: str, name: str, vhost: str) -> None:
        self.object_type = object_type
        self.name = name
        self.vhost = vhost


def check_equivalent_flag(name: str, resource: Declared, received: object, current: object) -> None:
    """Raise 406 if a redeclaration has a different value for this flag or type."""
    if received is not current and received != current:
        raise _inequivalent_error(name, resource, _describe_difference(received, current))


def check_equivalent_arguments(
    resource: Declared, received: Table, current: Table, keys: tuple[str, ...]
) -> None:
    """Raise 406 for the first of `keys` that a redeclaration sets differently."""
    for key in keys if received or current else ():
        new = received.get(key)
        old = current.get(key)
        if new is old or _is_equivalent(key, new, old):
            continue
        if new is not None and old is not None:
            raise _inequivalent_error(key, resource, _describe_difference(new, old))
        raise _inequivalent_error(
            key,
            resource,
            f"received {_describe_with_type(new)} but current is {_describe_with_type(old)}",
        )


def compared_arguments(current: Table) -> tuple[str, ...]:
    """Return the arguments that a redeclaration of a queue with these arguments must repeat."""
    kind = type_of(current)
    return _COMPARED_FOR_CLASSIC if kind is CLASSIC_TYPE else kind.arguments


def without_unobtainable(received: Table, current: Table) -> Table:
    """Omit the arguments that only a new queue can get, and that an earlier release ignored.

    An application may have added one to its declaration at a time when that had no effect.
    """
    return {
        key: value
        for key, value in received.items()
        if key in current
        or key not in ARGUMENTS
        or ARGUMENTS[key].changeable
        or release_for_argument(key, value) == 0
    }


def are_equivalent(received: Table, current: Table) -> bool:
    """Return whether two declarations of a queue have equivalent arguments."""
    keys = compared_arguments(current)
    return all(_is_equivalent(key, received.get(key), current.get(key)) for key in keys)


def _is_equivalent(key: str, new: object, old: object) -> bool:
    if key == "x-queue-type" and (new or CLASSIC_TYPE.name) == (old or CLASSIC_TYPE.name):
        return True
    if key == "x-max-age" and age_ms(new) == age_ms(old) != 0:
        return True
    return (key in ARGUMENTS and not ARGUMENTS[key].is_compared_on_redeclare) or same_value(
        new, old
    )


def _inequivalent_error(name: str, declared: Declared, difference: str) -> AmqpError:
    resource = f"{declared.object_type} '{declared.name}' in vhost '{declared.vhost}'"
    error = precondition_failed(f"inequivalent arg '{name}' for {resource}: {difference}")
    error.cause = Cause(INEQUIVALENT, declared.object_type, declared.name, name)
    return error


def _describe_difference(received: object, current: object) -> str:
    return f"received '{format_value(received)}' but current is '{format_value(current)}'"


def same_value(left: object, right: object) -> bool:
    """Return whether two AMQP field values are equal.

    1, 1.0 and True all differ, but the width of an integer does not matter. As in RabbitMQ, a
    timestamp equals its number of seconds.
    """
    return freeze(left) == freeze(right) or term(left) == term(right)


def format_value(value: object) -> str:
    """Format a field value as RabbitMQ does in error messages."""
    if isinstance(value, bool):
        return "true" if value else "false"
    return term(value) if isinstance(value, (dict, list)) else str(value)


def _describe_with_type(value: object) -> str:
    if value is None:
        return "none"
    return f"the value '{format_value(value)}' of type '{field_type(value)}'"
