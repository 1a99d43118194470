"""The settings of policies: which there are, and which values they take.

Some settings are checked and kept, and have no effect: see `WITHOUT_EFFECT`. Those of
`ONLY_IN_CLUSTERS` have none on a single broker.

Source: RabbitMQ's `rabbit_policies`, `rabbit_mirror_queue_misc`, `rabbit_queue_location_validator`,
for the texts too.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterable, Mapping
from typing import Final, cast

from amqbroker.management.erlang import json_term, pairs_term
from amqbroker.management.errors import Reason
from amqbroker.management.lookup import is_text
from amqbroker.queues.arguments import (
    DEAD_LETTER_STRATEGIES,
    LEADER_LOCATORS,
    NO_RETRY,
    OVERFLOWS,
    RETRY_TYPES,
    VALUES,
    reason_against,
)
from amqbroker.queues.policies import (
    MIN_IN_SYNC,
    MIRRORING,
    RELAXED_CHECKS,
    REPLICATION,
    REPLICATIONS,
)
from amqbroker.spelling import did_you_mean

INTEGER_MAX: Final = 2**63 - 1

# Says whether a value is acceptable.
Check = Callable[[object], bool]


def _is_integer(value: object, smallest: int) -> bool:
    return (
        isinstance(value, int) and not isinstance(value, bool) and smallest <= value <= INTEGER_MAX
    )


def _count(value: object) -> bool:
    return _is_integer(value, 0)


def _limit(value: object) -> bool:
    """-1 is no limit."""
    return _is_integer(value, -1)


def _positive(value: object) -> bool:
    return _is_integer(value, 1)


def _filter_size(value: object) -> bool:
    return _is_integer(value, 16) and cast("int", value) <= 255


def _age(value: object) -> bool:
    """Whether this is an age such as `7D`: a number of years, months, days, hours, minutes or
    seconds."""
    return isinstance(value, str) and re.fullmatch(r"[0-9]+[YMDhms]", value) is not None


def _one_of(*choices: object) -> Check:
    return lambda value: any(type(value) is type(each) and value == each for each in choices)


def _within(argument: str) -> Check:
    """Whether a value is one of this argument of queues."""
    return lambda value: not reason_against(argument, value, {})


_MASTER_LOCATORS: Final = ("client-local", "min-masters", "random")

_COUNT: Final = "a whole number from 0"
_POSITIVE: Final = "a whole number from 1"
_TIME: Final = "a whole number of milliseconds from 1"


def _words(choices: Iterable[str]) -> str:
    return f"one of {', '.join(choices)}"


# Of each setting: which values it takes, RabbitMQ's words for another one, and its values in plain
# words.
SETTINGS: Final[dict[str, tuple[Check, str, str]]] = {
    "alternate-exchange": (is_text, "is not a valid alternate exchange name", "a text"),
    "cache-size": (_within("x-cache-size"), "is not a valid cache size", VALUES["x-cache-size"]),
    "cache-ttl": (_within("x-cache-ttl"), "is not a valid cache TTL", VALUES["x-cache-ttl"]),
    "consumer-disconnected-timeout": (
        _count,
        "is not a valid consumer disconnected timeout",
        "a whole number of milliseconds from 0",
    ),
    "consumer-timeout": (_positive, "is not a valid consumer timeout", _TIME),
    "dead-letter-exchange": (is_text, "is not a valid dead letter exchange name", "a text"),
    "dead-letter-routing-key": (is_text, "is not a valid dead letter routing key", "a text"),
    "dead-letter-strategy": (
        _one_of(*DEAD_LETTER_STRATEGIES),
        "is not a valid dead letter strategy",
        _words(DEAD_LETTER_STRATEGIES),
    ),
    "delayed-retry-max": (_positive, "is not a valid delayed retry maximum", _TIME),
    "delayed-retry-min": (_positive, "is not a valid delayed retry minimum", _TIME),
    "delayed-retry-multiplier": (
        _positive,
        "is not a valid delayed retry multiplier",
        _POSITIVE,
    ),
    "delayed-retry-type": (
        _one_of(*RETRY_TYPES),
        "is not a valid delayed retry type",
        _words(RETRY_TYPES),
    ),
    "delivery-limit": (_limit, "is not a valid delivery limit", "a whole number from -1"),
    "expires": (_positive, "is not a valid queue expiry", _TIME),
    "group-limit": (_positive, "is not a valid group limit", _POSITIVE),
    "initial-cluster-size": (_count, "is not a valid cluster size", _COUNT),
    "max-age": (_age, "is not a valid max age", "a whole number with Y, M, D, h, m or s"),
    "max-in-memory-bytes": (_count, "is not a valid maximum memory in bytes", _COUNT),
    "max-in-memory-length": (_count, "is not a valid maximum memory in bytes", _COUNT),
    "max-length": (_count, "is not a valid maximum length", _COUNT),
    "max-length-bytes": (_count, "is not a valid maximum length in bytes", _COUNT),
    "message-deduplication": (
        _one_of(True, False),
        "is not a valid message deduplication value",
        "true or false",
    ),
    "message-ttl": (_count, "is not a valid message TTL", "a whole number of milliseconds from 0"),
    MIN_IN_SYNC: (_positive, "is not a valid number of nodes in sync", _POSITIVE),
    "overflow": (_one_of(*OVERFLOWS), "is not a valid overflow value", _words(OVERFLOWS)),
    "queue-leader-locator": (
        _one_of(*LEADER_LOCATORS),
        "is not a valid queue leader locator value",
        _words(LEADER_LOCATORS),
    ),
    "queue-master-locator": (
        _one_of(*_MASTER_LOCATORS),
        "is not a valid queue location value",
        _words(_MASTER_LOCATORS),
    ),
    "queue-mode": (
        _one_of("default", "lazy"),
        "is not a valid queue-mode value",
        "default or lazy",
    ),
    "queue-version": (_one_of(1, 2), "is not a valid queue-version value", "1 or 2"),
    RELAXED_CHECKS: (
        _one_of(True, False),
        "is not a valid value for relaxed checks on redeclaration",
        "true or false",
    ),
    REPLICATION: (_one_of(*REPLICATIONS), "is not a valid replication value", _words(REPLICATIONS)),
    "stream-filter-size-bytes": (
        _filter_size,
        "is not a valid filter size. Valid range is 16-255",
        "a whole number from 16 to 255",
    ),
    "stream-max-segment-size-bytes": (_count, "is not a valid segment size", _COUNT),
    "target-group-size": (_positive, "is not a valid target count", _POSITIVE),
}
OPERATOR_SETTINGS: Final = (
    "delayed-retry-max",
    "delayed-retry-min",
    "delayed-retry-multiplier",
    "delayed-retry-type",
    "delivery-limit",
    "expires",
    "group-limit",
    "ha-mode",
    "ha-params",
    "ha-sync-mode",
    "max-in-memory-bytes",
    "max-in-memory-length",
    "max-length",
    "max-length-bytes",
    "message-ttl",
    MIN_IN_SYNC,
    "overflow",
    "queue-version",
    REPLICATION,
    "target-group-size",
)
ONLY_IN_CLUSTERS: Final = (
    "ha-mode",
    "ha-params",
    MIN_IN_SYNC,
    "queue-leader-locator",
    "queue-master-locator",
    REPLICATION,
)
WITHOUT_EFFECT: Final = (
    *[setting for setting in MIRRORING if setting not in ONLY_IN_CLUSTERS],
    "consumer-disconnected-timeout",
    "initial-cluster-size",
    "max-age",
    "max-in-memory-bytes",
    "max-in-memory-length",
    "queue-mode",
    "queue-version",
    "stream-filter-size-bytes",
    "stream-max-segment-size-bytes",
    "target-group-size",
)


def has_effect(setting: str, *, in_cluster: bool) -> bool:
    """Whether a known setting changes anything, in a cluster or on a single broker."""
    return setting not in WITHOUT_EFFECT and (in_cluster or setting not in ONLY_IN_CLUSTERS)


def definition_error(definition: Mapping[str, object], operator: bool) -> Reason | None:
    """Why this definition is refused, if it is."""
    if not definition:
        return Reason("no policy provided", "the definition is empty")
    known = OPERATOR_SETTINGS if operator else (*SETTINGS, *MIRRORING)
    given = {key: value for key, value in definition.items() if key in known}
    for key, value in given.items():
        if key in SETTINGS:
            acceptable, complaint, values = SETTINGS[key]
            if not acceptable(value):
                return _refused(f"{json_term(value)} {complaint}", key, values, value)
    error = _retry_error(given) or _mirroring_error(given)
    if error is not None:
        return error
    unknown = {key: value for key, value in definition.items() if key not in known}
    if not unknown:
        return None
    plain = "\n".join([_unknown(key, known) for key in unknown])
    return Reason(f"{pairs_term(unknown)} are not recognised policy settings", plain)


def _unknown(key: str, known: tuple[str, ...]) -> str:
    if key in SETTINGS:
        return f"{key} is not for operator policies"
    return f"unknown policy setting '{key}'{did_you_mean(key, known)}"


def _refused(text: str, key: str, values: str, value: object) -> Reason:
    return Reason(text, f"{key} is {values}, not {json.dumps(value, ensure_ascii=False)}")


def _retry_error(given: dict[str, object]) -> Reason | None:
    """The mistake in the waits between attempts, which are checked together."""
    shortest, longest = given.get("delayed-retry-min"), given.get("delayed-retry-max")
    if given.get("delayed-retry-type", NO_RETRY) != NO_RETRY and shortest is None:
        text = "delayed-retry-min must be specified to specify delayed-retry-type"
        return Reason(text, "delayed-retry-type needs delayed-retry-min")
    if isinstance(shortest, int) and isinstance(longest, int) and longest < shortest:
        text = "delayed-retry-max is smaller than delayed-retry-min"
        return Reason(text, text)
    return None


def _mirroring_error(given: dict[str, object]) -> Reason | None:
    """The mistake in the settings of mirrored queues, which are checked together."""
    named = [key for key in MIRRORING if key in given]
    if not named:
        return None
    if "ha-mode" not in given:
        return Reason(
            "ha-mode must be specified to specify ha-params, ha-sync-mode or "
            "ha-promote-on-shutdown",
            f"{named[0]} needs ha-mode",
        )
    mode = given["ha-mode"]
    if mode not in ("all", "exactly", "nodes"):
        text = f"{json_term(mode)} is not a valid ha-mode value"
        return _refused(text, "ha-mode", "all, exactly or nodes", mode)
    error = _mirrors_error(str(mode), given.get("ha-params"), "ha-params" in given)
    if error is not None:
        return error
    for key in named:
        value = given[key]
        if key == "ha-sync-mode" and value not in ("manual", "automatic"):
            text = f'ha-sync-mode must be "manual" or "automatic", got {json_term(value)}'
            return _refused(text, key, "manual or automatic", value)
        if key == "ha-sync-batch-size" and not _positive(value):
            text = f"ha-sync-batch-size takes an integer greater than 0, {json_term(value)} given"
            return _refused(text, key, _POSITIVE, value)
        if key.startswith("ha-promote") and value not in ("always", "when-synced"):
            text = f'{key} must be "always" or "when-synced", got {json_term(value)}'
            return _refused(text, key, "always or when-synced", value)
    return None


def _mirrors_error(mode: str, params: object, given: bool) -> Reason | None:
    """The mistake in `ha-params`, whose form depends on the mode."""
    if mode == "all":
        text = 'ha-mode="all" does not take parameters'
        return Reason(text, "ha-params is not for the ha-mode all") if given else None
    shown = json_term(params) if given else "none"
    text = ""
    if mode == "exactly":
        if not _positive(params):
            text = f'ha-mode="exactly" takes an integer, {shown} given'
    elif not isinstance(params, list):
        text = f'ha-mode="nodes" takes a list, {shown} given'
    elif not params:
        text = 'ha-mode="nodes" list must be non-empty'
    else:
        invalid = [item for item in params if not is_text(item)]
        if invalid:
            text = f'ha-mode="nodes" takes a list of strings, {json_term(invalid)} was not a string'
    if not text:
        return None
    values = _POSITIVE if mode == "exactly" else "a list of names of nodes"
    if not given:
        return Reason(text, f"the ha-mode {mode} needs ha-params: {values}")
    return _refused(text, "ha-params", values, params)
