"""Validation of policy definitions against the keys declared in queue_options.py.

Source: RabbitMQ's `rabbit_policies`, `rabbit_mirror_queue_misc`, `rabbit_queue_location_validator`,
including their error messages.
"""

import json
import re
from collections.abc import Iterable, Mapping
from typing import Final

from amqbroker.management.erlang import json_term, pairs_term
from amqbroker.management.errors import Reason
from amqbroker.management.lookup import is_text
from amqbroker.management.values import overlong_name
from amqbroker.queue_options import (
    OPERATOR_POLICY_KEYS,
    POLICY_KEYS,
    AllowedValues,
    Effect,
    ValueKind,
)
from amqbroker.queues.rules.arguments import NO_RETRY, RATE_OF_BURST, unused_cache_limit
from amqbroker.text.patterns import Pattern, PatternError
from amqbroker.text.spelling import did_you_mean
from amqbroker.wire.properties import SHORT_STRING_MAX

INTEGER_MAX: Final = 2**63 - 1
# The policy keys of RabbitMQ 3's mirrored queues, which `_mirroring_error` validates as a group.
MIRRORING_KEYS: Final = tuple(key for key in POLICY_KEYS if key.startswith("ha-"))


def has_effect(key: str, *, in_cluster: bool) -> bool:
    """Return whether a known policy key has any effect on a clustered or a standalone node."""
    effect = POLICY_KEYS[key].effect
    return effect == Effect.ALWAYS or (in_cluster and effect == Effect.IN_CLUSTER)


def is_only_for_user_policies(key: str) -> bool:
    """Return whether the key is valid in a policy, but not allowed in an operator policy.

    The `ha-*` keys are excluded: an operator policy reports them as unknown.
    """
    return key in POLICY_KEYS and key not in OPERATOR_POLICY_KEYS and key not in MIRRORING_KEYS


def definition_error(definition: Mapping[str, object], operator: bool) -> Reason | None:
    """Return the first error in the definition of a policy or operator policy, if any."""
    if not definition:
        return Reason("no policy provided", "the definition is empty")
    known = OPERATOR_POLICY_KEYS if operator else POLICY_KEYS
    given = {key: value for key, value in definition.items() if key in known}
    for key, value in given.items():
        option = known[key]
        if key not in MIRRORING_KEYS and not _accepts(option.policy_values, value):
            return _invalid_value_reason(
                f"{json_term(value)} is not a valid {option.policy_noun}", key, value
            )
    if key := overlong_name(given):
        text = f"{key} is longer than {SHORT_STRING_MAX} bytes"
        return Reason(text, text)
    error = _retry_error(given) or _burst_error(given)
    error = error or _federation_error(given) or _mirroring_error(given)
    if error is not None:
        return error
    if unused := unused_cache_limit(given, ""):
        return Reason(unused, unused)
    unknown = {key: value for key, value in definition.items() if key not in known}
    if not unknown:
        return None
    plain = "\n".join([_describe_unknown(key, known) for key in unknown])
    return Reason(f"{pairs_term(unknown)} are not recognised policy settings", plain)


def _accepts(values: AllowedValues, value: object) -> bool:
    if values.choices:
        # Compare types too, because True == 1 == 1.0.
        return type(value) is type(values.choices[0]) and value in values.choices
    if values.kind == ValueKind.INTEGER:
        maximum = INTEGER_MAX if values.maximum is None else values.maximum
        return type(value) is int and (values.minimum or 0) <= value <= maximum
    if values.kind == ValueKind.BOOLEAN:
        return isinstance(value, bool)
    if values.pattern:
        return isinstance(value, str) and re.fullmatch(values.pattern, value) is not None
    if values.accepts_list:
        items = value if isinstance(value, list) else [value]
        return bool(items) and all(is_text(item) and item for item in items)
    return is_text(value)


def _describe_unknown(key: str, known: Iterable[str]) -> str:
    if is_only_for_user_policies(key):
        return f"{key} is not allowed in operator policies"
    return f"unknown policy setting '{key}'{did_you_mean(key, known)}"


def _invalid_value_reason(text: str, key: str, value: object, expected: str = "") -> Reason:
    """Pair RabbitMQ's message `text` with an explanation of the values that the key accepts."""
    expected = expected or POLICY_KEYS[key].policy_values.description
    return Reason(text, f"{key} must be {expected}, not {json.dumps(value, ensure_ascii=False)}")


def _retry_error(given: dict[str, object]) -> Reason | None:
    """Return an error if the delayed-retry keys are inconsistent with each other, else None."""
    shortest, longest = given.get("delayed-retry-min"), given.get("delayed-retry-max")
    if given.get("delayed-retry-type", NO_RETRY) != NO_RETRY and shortest is None:
        text = "delayed-retry-min must be specified to specify delayed-retry-type"
        return Reason(text, "delayed-retry-type needs delayed-retry-min")
    if isinstance(shortest, int) and isinstance(longest, int) and longest < shortest:
        text = "delayed-retry-max is smaller than delayed-retry-min"
        return Reason(text, text)
    if given.get("delayed-retry-jitter") and shortest is not None and longest == shortest:
        text = "delayed-retry-jitter needs a delayed-retry-max that exceeds delayed-retry-min"
        return Reason(text, text)
    return None


def _burst_error(given: dict[str, object]) -> Reason | None:
    """Return an error if a burst size is given without its rate."""
    for burst, rate in RATE_OF_BURST.items():
        if burst in given and rate not in given:
            return Reason(f"{rate} must be specified to specify {burst}", f"{burst} needs {rate}")
    return None


def _federation_error(given: dict[str, object]) -> Reason | None:
    """Return an error unless the policy selects its upstreams in at most one, valid way."""
    if sum(key.startswith("federation-upstream") for key in given) > 1:
        text = (
            "cannot specify federation-upstream, federation-upstream-set or "
            "federation-upstream-pattern together"
        )
        return Reason(text, text)
    pattern = str(given.get("federation-upstream-pattern", ""))
    try:
        Pattern(pattern)
    except PatternError as error:
        return Reason(
            f"could not compile pattern {pattern} to a regular expression. "
            f'Error: {{"{error.reason}",{error.position}}}',
            f"federation-upstream-pattern is not a regular expression: {error.reason}",
        )
    return None


def _mirroring_error(given: dict[str, object]) -> Reason | None:
    """Validate the `ha-*` keys, all of which require `ha-mode`."""
    named = [key for key in MIRRORING_KEYS if key in given]
    if not named:
        return None
    if "ha-mode" not in given:
        return Reason(
            "ha-mode must be specified to specify ha-params, ha-sync-mode or "
            "ha-promote-on-shutdown",
            f"{named[0]} needs ha-mode",
        )
    mode = given["ha-mode"]
    if not _accepts(POLICY_KEYS["ha-mode"].values, mode):
        return _invalid_value_reason(
            f"{json_term(mode)} is not a valid ha-mode value", "ha-mode", mode
        )
    error = _ha_params_error(str(mode), given.get("ha-params"), "ha-params" in given)
    if error is not None:
        return error
    for key in named:
        value, values = given[key], POLICY_KEYS[key].values
        if key == "ha-params" or _accepts(values, value):
            continue
        if values.choices:
            choices = " or ".join(f'"{choice}"' for choice in values.choices)
            text = f"{key} must be {choices}, got {json_term(value)}"
        else:
            text = f"{key} takes an integer greater than 0, {json_term(value)} given"
        return _invalid_value_reason(text, key, value)
    return None


def _ha_params_error(mode: str, params: object, given: bool) -> Reason | None:
    """Validate `ha-params`, whose type depends on the `ha-mode`."""
    if mode == "all":
        text = 'ha-mode="all" does not take parameters'
        return Reason(text, "ha-mode all takes no ha-params") if given else None
    shown = json_term(params) if given else "none"
    text = ""
    if mode == "exactly":
        if not _accepts(POLICY_KEYS["ha-params"].values, params):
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
    expected = "a whole number from 1" if mode == "exactly" else "a list of node names"
    if not given:
        return Reason(text, f"ha-mode {mode} needs ha-params: {expected}")
    return _invalid_value_reason(text, "ha-params", params, expected)
