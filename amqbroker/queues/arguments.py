"""The arguments of queues: which values are accepted, and when two declarations are the same.

Source: RabbitMQ's `rabbit_amqqueue:declare_args`, `assert_args_equivalence` in `rabbit_misc`, and
the queue types' own lists of arguments.
"""

from __future__ import annotations

from typing import Final, cast

from amqbroker.errors import AmqpError, precondition_failed
from amqbroker.exchanges.base import Table, freeze
from amqbroker.exchanges.terms import field_type, term

# Ten years: RabbitMQ's largest timer.
TIME_MS_MAX: Final = 315_360_000_000

CLASSIC: Final = "classic"
QUORUM: Final = "quorum"

# Which messages wait for their next attempt when they return to a queue, and for how long
# (backoff.py).
RETRY_TYPE: Final = "x-delayed-retry-type"
RETRY_MIN: Final = "x-delayed-retry-min"
RETRY_MAX: Final = "x-delayed-retry-max"
RETRY_MULTIPLIER: Final = "x-delayed-retry-multiplier"
RETRY_ARGUMENTS: Final = (RETRY_TYPE, RETRY_MIN, RETRY_MAX, RETRY_MULTIPLIER)
NO_RETRY: Final = "disabled"
ALL_RETURNS: Final = "all"
FAILED_RETURNS: Final = "failed"
OTHER_RETURNS: Final = "returned"
RETRY_TYPES: Final = (NO_RETRY, ALL_RETURNS, FAILED_RETURNS, OTHER_RETURNS)
# Of queues that drop a message that comes again (deduplication.py).
DEDUPLICATION: Final = (
    "x-message-deduplication",
    "x-deduplication-header",
    "x-cache-ttl",
    "x-cache-size",
)
# So many headers can make up the id of a message.
ID_HEADERS_MAX: Final = 16
# The smallest and the largest number of an argument.
RANGES: Final = {"x-cache-ttl": (1_000, 604_800_000), "x-cache-size": (1, 10_000_000)}
# Which header has the key of a message's group, and how many messages of a group are out at once
# (groups.py).
GROUP_HEADER: Final = "x-group-header"
GROUP_LIMIT: Final = "x-group-limit"

# What each type of queue knows, in the order in which RabbitMQ compares them: that decides which of
# several differences is told.
CLASSIC_ARGUMENTS: Final = (
    "x-expires",
    "x-message-ttl",
    "x-dead-letter-exchange",
    "x-dead-letter-routing-key",
    "x-max-length",
    "x-max-length-bytes",
    "x-max-priority",
    "x-overflow",
    "x-queue-mode",
    "x-queue-version",
    "x-single-active-consumer",
    "x-queue-type",
    "x-queue-master-locator",
    "x-delivery-limit",
    "x-consumer-timeout",
    *RETRY_ARGUMENTS,
    *DEDUPLICATION,
    GROUP_HEADER,
    GROUP_LIMIT,
)
QUORUM_ARGUMENTS: Final = (
    "x-dead-letter-exchange",
    "x-dead-letter-routing-key",
    "x-dead-letter-strategy",
    "x-expires",
    "x-max-length",
    "x-max-length-bytes",
    "x-max-in-memory-length",
    "x-max-in-memory-bytes",
    "x-overflow",
    "x-single-active-consumer",
    "x-queue-type",
    "x-quorum-initial-group-size",
    "x-delivery-limit",
    "x-message-ttl",
    "x-queue-leader-locator",
    "x-consumer-timeout",
    *RETRY_ARGUMENTS,
    *DEDUPLICATION,
    GROUP_HEADER,
    GROUP_LIMIT,
)
ACCEPTED: Final = {CLASSIC: CLASSIC_ARGUMENTS, QUORUM: QUORUM_ARGUMENTS}
# A queue may be declared again with another one.
NOT_COMPARED: Final = "x-consumer-timeout"
# Known to one type of queue or another, in the order of RabbitMQ's checks: refused where they do
# not apply, while unknown arguments are ignored.
KNOWN_ARGUMENTS: Final = (
    "x-expires",
    "x-message-ttl",
    "x-dead-letter-exchange",
    "x-dead-letter-routing-key",
    "x-dead-letter-strategy",
    "x-max-length",
    "x-max-length-bytes",
    "x-max-in-memory-length",
    "x-max-in-memory-bytes",
    "x-max-priority",
    "x-overflow",
    "x-queue-mode",
    "x-queue-version",
    "x-single-active-consumer",
    "x-queue-type",
    "x-quorum-initial-group-size",
    "x-max-age",
    "x-stream-max-segment-size-bytes",
    "x-initial-cluster-size",
    "x-queue-leader-locator",
    "x-queue-master-locator",
    "x-delivery-limit",
    "x-consumer-timeout",
    *RETRY_ARGUMENTS,
    *DEDUPLICATION,
    GROUP_HEADER,
    GROUP_LIMIT,
)
# How similar an unknown argument must be to a known one to be a misspelt one (0 to 1).
LIKENESS: Final = 0.85
# Of consumers: refused where the queue's type does not know them, while others are ignored.
CONSUMER_ARGUMENTS: Final = {
    CLASSIC: ("x-cancel-on-ha-failover", "x-credit", "x-priority"),
    QUORUM: ("x-credit", "x-priority"),
}
KNOWN_CONSUMER_ARGUMENTS: Final = (
    *CONSUMER_ARGUMENTS[CLASSIC],
    "x-stream-filter",
    "x-stream-match-unfiltered",
    "x-stream-offset",
)
OVERFLOWS: Final = ("drop-head", "reject-publish", "reject-publish-dlx")
DEAD_LETTER_STRATEGIES: Final = ("at-most-once", "at-least-once")
LEADER_LOCATORS: Final = ("client-local", "balanced", "random", "least-leaders")
# Which texts an argument may be, and the reason why others are refused.
CHOICES: Final[dict[str, tuple[tuple[str, ...], str]]] = {
    RETRY_TYPE: (RETRY_TYPES, "invalid_delayed_retry_type"),
    "x-dead-letter-strategy": (DEAD_LETTER_STRATEGIES, "invalid_dlx_strategy"),
    "x-overflow": (OVERFLOWS, "invalid_overflow"),
    "x-queue-leader-locator": (LEADER_LOCATORS, "invalid_queue_locator_arg"),
}
TIMES: Final = ("x-consumer-timeout", "x-expires", "x-message-ttl", RETRY_MIN, RETRY_MAX)
COUNTS: Final = (
    GROUP_LIMIT,
    RETRY_MULTIPLIER,
    "x-delivery-limit",
    "x-max-in-memory-bytes",
    "x-max-in-memory-length",
    "x-max-length",
    "x-max-length-bytes",
    "x-max-priority",
    "x-queue-version",
    "x-quorum-initial-group-size",
)
FROM_ONE: Final = (GROUP_LIMIT, RETRY_MULTIPLIER, "x-quorum-initial-group-size")

_TEXT: Final = "a text"
_COUNT: Final = "a whole number from 0"
_POSITIVE: Final = "a whole number from 1"
_TIME: Final = f"a whole number of milliseconds from 1 to {TIME_MS_MAX}"
# The values of arguments, in plain words.
VALUES: Final[dict[str, str]] = {
    "x-cache-size": "a whole number from 1 to 10000000",
    "x-cache-ttl": "a whole number of milliseconds from 1000 to 604800000",
    "x-consumer-timeout": _TIME,
    "x-dead-letter-routing-key": _TEXT,
    "x-deduplication-header": f"the name of a header, or a list of 1 to {ID_HEADERS_MAX} names",
    "x-delivery-limit": "a whole number from -1",
    "x-expires": _TIME,
    "x-max-priority": "a whole number from 0 to 255",
    "x-message-deduplication": "true or false",
    "x-message-ttl": f"a whole number of milliseconds from 0 to {TIME_MS_MAX}",
    "x-queue-mode": "default or lazy",
    "x-queue-type": f"{CLASSIC} or {QUORUM}",
    "x-queue-version": "1 or 2",
    "x-quorum-initial-group-size": _POSITIVE,
    "x-single-active-consumer": "true or false",
    RETRY_MIN: _TIME,
    RETRY_MAX: _TIME,
    RETRY_MULTIPLIER: _POSITIVE,
    GROUP_HEADER: "the name of a header",
    GROUP_LIMIT: _POSITIVE,
    **{key: f"one of {', '.join(choice[0])}" for key, choice in CHOICES.items()},
}


def queue_type(arguments: Table) -> str:
    """The type of queue that these arguments ask for; `classic` by default."""
    value = arguments.get("x-queue-type")
    return value if isinstance(value, str) else CLASSIC


def check_queue_arguments(resource: str, arguments: Table) -> None:
    """Raise ChannelException 406 for the first argument that is not acceptable.

    In RabbitMQ's order: the type, the values that this type knows, then what it does not know.
    """
    _check_value(resource, "x-queue-type", arguments)
    kind = queue_type(arguments)
    accepted = ACCEPTED[kind]
    for key in KNOWN_ARGUMENTS:
        if key in accepted:
            _check_value(resource, key, arguments)
    for key in arguments:
        if key in KNOWN_ARGUMENTS and key not in accepted:
            raise precondition_failed(
                f"invalid arg '{key}' for {resource} of queue type rabbit_{kind}_queue",
                f"{resource}: {key} is not for queues of type {kind}",
            )


def _check_value(resource: str, key: str, arguments: Table) -> None:
    reason = reason_against(key, arguments[key], arguments) if key in arguments else ""
    if reason:
        raise precondition_failed(
            f"invalid arg '{key}' for {resource}: {reason}",
            f"{resource}: {refused_value(key, arguments[key])}",
        )


def refused_value(key: str, value: object) -> str:
    """The reason in plain words why `reason_against` refuses an argument."""
    if key == "x-dead-letter-routing-key" and isinstance(value, str):
        return f"{key} needs x-dead-letter-exchange"
    if key == RETRY_TYPE and value in RETRY_TYPES:
        return f"{key} needs {RETRY_MIN}"
    if key == RETRY_MAX and not time_error(value, zero=False):
        return f"{key} is smaller than {RETRY_MIN}"
    if key == GROUP_LIMIT and not _count(key, value):
        return f"{key} needs {GROUP_HEADER}"
    if key == GROUP_HEADER and isinstance(value, str) and value:
        return f"{key} is not for queues with x-max-priority or with x-overflow: drop-head"
    return f"{key} is {VALUES.get(key, _COUNT)}, not {_shown(value)}"


def _shown(value: object) -> str:
    if isinstance(value, str):
        return f'"{value}"'
    if value is None:
        return "null"
    if isinstance(value, (dict, list)):
        return "an object" if isinstance(value, dict) else "a list"
    return flag(value)


def check_consumer_arguments(resource: str, kind: str, arguments: Table) -> None:
    """Raise ChannelException 406 for the first argument that consumers of queues of another type
    have."""
    for key in arguments:
        if key in KNOWN_CONSUMER_ARGUMENTS and key not in CONSUMER_ARGUMENTS[kind]:
            raise precondition_failed(
                f"invalid arg '{key}' for {resource} of queue type rabbit_{kind}_queue"
            )


def reason_against(key: str, value: object, arguments: Table) -> str:
    """Why this value is refused, as RabbitMQ prints it; empty if it is not."""
    if key in TIMES:
        reason = time_error(value, zero=key == "x-message-ttl")
        return reason or _retry_error(key, value, arguments)
    if key in COUNTS:
        return _count(key, value) or _group_error(key, arguments)
    if key == GROUP_HEADER:
        is_name = isinstance(value, str) and value != ""
        return _group_error(key, arguments) if is_name else _unacceptable(value)
    if key in CHOICES:
        choices, reason = CHOICES[key]
        return _choice(value, choices, reason) or _retry_error(key, value, arguments)
    if key == "x-queue-mode":
        return _choice(value, ("default", "lazy"), f"\"unsupported queue mode '{value}'\"")
    if key == "x-dead-letter-routing-key":
        if not isinstance(value, str):
            return _unacceptable(value)
        return "" if "x-dead-letter-exchange" in arguments else "routing_key_but_no_dlx_defined"
    if key in RANGES:
        smallest, largest = RANGES[key]
        reason = _integer(value)
        if not reason and not smallest <= cast("int", value) <= largest:
            reason = f"{{value_out_of_range,{value}}}"
        return reason
    if key == "x-deduplication-header":
        return "" if isinstance(value, str) or _are_names(value) else _unacceptable(value)
    if key in ("x-single-active-consumer", "x-message-deduplication"):
        return "" if isinstance(value, bool) else _unacceptable(value)
    if key == "x-queue-type":
        return _choice(value, (CLASSIC, QUORUM), f"\"unsupported queue type '{value}'\"")
    return ""


def _are_names(value: object) -> bool:
    """Whether this is a list of the headers that make up an id."""
    if not isinstance(value, list) or not 1 <= len(value) <= ID_HEADERS_MAX:
        return False
    return all(isinstance(name, str) and name != "" for name in value)


def _retry_error(key: str, value: object, arguments: Table) -> str:
    """Why a value that is right by itself does not go with the shortest wait."""
    shortest = arguments.get(RETRY_MIN)
    if key == RETRY_TYPE and value != NO_RETRY and shortest is None:
        return "delayed_retry_type_but_no_min_defined"
    if key == RETRY_MAX and isinstance(value, int) and isinstance(shortest, int):
        return "delayed_retry_max_below_min" if value < shortest else ""
    return ""


def _group_error(key: str, arguments: Table) -> str:
    """Why message groups are not for a queue with these arguments. Priorities would change the
    order of a group, and messages that are dropped would leave gaps."""
    if key == GROUP_LIMIT and GROUP_HEADER not in arguments:
        return "group_limit_but_no_group_header_defined"
    if key == GROUP_HEADER and "x-max-priority" in arguments:
        return "not with 'x-max-priority'"
    if key == GROUP_HEADER and arguments.get("x-overflow") == "drop-head":
        return "not with 'x-overflow' drop-head"
    return ""


def _unacceptable(value: object) -> str:
    return f"{{unacceptable_type,{field_type(value)}}}"


def _choice(value: object, choices: tuple[str, ...], reason: str) -> str:
    if not isinstance(value, str):
        return _unacceptable(value)
    return "" if value in choices else reason


def _integer(value: object) -> str:
    if isinstance(value, int) and not isinstance(value, bool):
        return f"{{value_negative,{value}}}" if value < 0 else ""
    return f'"expected integer, got {field_type(value)}"'


def time_error(value: object, zero: bool) -> str:
    """Why this is no time in milliseconds, as RabbitMQ prints it; empty if it is one."""
    reason = _integer(value)
    if reason:
        return reason
    assert isinstance(value, int)
    if value == 0 and not zero:
        return "{value_zero,0}"
    return f"{{value_too_large,{value}}}" if value > TIME_MS_MAX else ""


def _count(key: str, value: object) -> str:
    if key == "x-delivery-limit" and value == -1:
        return ""
    reason = _integer(value)
    if reason:
        return reason
    assert isinstance(value, int)
    if key == "x-max-priority" and value > 255:
        return f"{{max_value_exceeded,{value}}}"
    if key in FROM_ONE and value == 0:
        return "{value_zero,0}"
    if key == "x-queue-version" and value not in (1, 2):
        return f"\"unsupported queue version '{value}'\""
    return ""


def check_equivalent_flag(name: str, resource: str, received: object, current: object) -> None:
    """Raise 406 if a redeclaration has another value for this flag or type."""
    if received != current:
        raise inequivalent(
            name, resource, f"received '{flag(received)}' but current is '{flag(current)}'"
        )


def check_equivalent_arguments(
    resource: str, received: Table, current: Table, keys: tuple[str, ...]
) -> None:
    """Raise 406 if any of these arguments differs."""
    for key in keys:
        new = received.get(key)
        old = current.get(key)
        if _is_equivalent(key, new, old):
            continue
        if new is not None and old is not None:
            raise inequivalent(
                key, resource, f"received '{flag(new)}' but current is '{flag(old)}'"
            )
        raise inequivalent(
            key, resource, f"received {with_type(new)} but current is {with_type(old)}"
        )


def are_equivalent(received: Table, current: Table) -> bool:
    """Whether two declarations of a queue have the same arguments."""
    known = ACCEPTED[queue_type(current)]
    return all(_is_equivalent(key, received.get(key), current.get(key)) for key in known)


def _is_equivalent(key: str, new: object, old: object) -> bool:
    if key == "x-queue-type" and (new or CLASSIC) == (old or CLASSIC):
        return True
    return key == NOT_COMPARED or same_value(new, old)


def inequivalent(name: str, resource: str, difference: str) -> AmqpError:
    """406 in RabbitMQ's words."""
    return precondition_failed(f"inequivalent arg '{name}' for {resource}: {difference}")


def same_value(left: object, right: object) -> bool:
    """Equal as AMQP values: 1, 1.0 and True are three, 1 and 1 in another width are one.

    A timestamp is the number of its seconds, as to RabbitMQ.
    """
    return freeze(left) == freeze(right) or term(left) == term(right)


def flag(value: object) -> str:
    """A flag, a name or an argument's value as error texts print it."""
    if isinstance(value, bool):
        return "true" if value else "false"
    return term(value) if isinstance(value, (dict, list)) else str(value)


def with_type(value: object) -> str:
    """An argument's value with its type, or `none`."""
    if value is None:
        return "none"
    return f"the value '{flag(value)}' of type '{field_type(value)}'"
