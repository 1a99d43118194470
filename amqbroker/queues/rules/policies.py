"""Policies: settings that match queues and exchanges by name and can change at run time.

A virtual host has two sets: policies and operator policies. At most one of each set applies to a
queue or exchange. A policy is a candidate if its pattern occurs in the name, its `apply-to` fits,
and the queue's type supports all its keys. The candidate with the highest priority wins; ties go to
the name that sorts first (RabbitMQ leaves ties unspecified). The two winners are merged with each
other and with the queue's arguments by the rules in queue_options.py.

Patterns are matched when a policy or a queue changes, never per message.

Source: RabbitMQ's `rabbit_policy`, `rabbit_policies`, and `unsupported_policies` of the queue
types.
"""

from typing import Final, final

from mypy_extensions import i64

from amqbroker.exchanges.base import Table
from amqbroker.queue_options import (
    OPERATOR_POLICY_KEYS,
    OPTIONS,
    POLICY_KEYS,
    Merge,
    per_second,
)
from amqbroker.queues.types import CLASSIC_TYPE, QUORUM_TYPE, QueueType
from amqbroker.text.patterns import Pattern, PatternError

ALL: Final = "all"
QUEUES: Final = "queues"
EXCHANGES: Final = "exchanges"
CLASSIC_QUEUES: Final = CLASSIC_TYPE.policy_target
QUORUM_QUEUES: Final = QUORUM_TYPE.policy_target
STREAMS: Final = "streams"
APPLY_TO: Final = (QUEUES, CLASSIC_QUEUES, QUORUM_QUEUES, STREAMS, EXCHANGES, ALL)

# Policy keys and values that other modules act on.
ALTERNATE_EXCHANGE: Final = "alternate-exchange"
RELAXED_CHECKS: Final = "relaxed-checks-on-redeclaration"
MIN_IN_SYNC: Final = "min-in-sync"
REPLICATION: Final = "replication"
ASYNC: Final = "async"


@final
class Policy:
    """A policy or operator policy. Raises ValueError if the pattern is not a regular expression."""

    def __init__(
        self, name: str, pattern: str, apply_to: str, priority: int, definition: Table
    ) -> None:
        self.name = name
        self.pattern = pattern
        self.apply_to = apply_to
        self.priority = priority
        self.definition = definition
        try:
            self._pattern = Pattern(pattern)
        except PatternError as error:
            # Formatted as an Erlang tuple, like RabbitMQ's error.
            raise ValueError(f'{{"{error.reason}",{error.position}}}') from None
        self._applies_to_exchanges = apply_to in (ALL, EXCHANGES)
        self.known_keys = frozenset([key for key in definition if key in POLICY_KEYS])

    def matches_queue(self, name: str, queue_type: QueueType) -> bool:
        """Return whether this policy matches a queue with this name and type."""
        return (
            self.apply_to in (ALL, QUEUES, queue_type.policy_target)
            and self.known_keys <= queue_type.policy_keys
            and self._pattern.matches(name)
        )

    def fits_partly(self, queue_type: QueueType) -> bool:
        """Return whether this policy is meant for a type that supports only some of its keys."""
        usable = self.known_keys & queue_type.policy_keys
        is_meant = self.apply_to in (ALL, QUEUES, queue_type.policy_target)
        return is_meant and 0 < len(usable) < len(self.known_keys)

    def matches_name(self, name: str) -> bool:
        return self._pattern.matches(name)

    def matches_exchange(self, name: str) -> bool:
        """Return whether this policy matches an exchange with this name."""
        return self._applies_to_exchanges and self._pattern.matches(name)

    def precedes(self, other: Policy) -> bool:
        """Return whether this policy takes precedence over `other`."""
        if self.priority != other.priority:
            return self.priority > other.priority
        return self.name < other.name


@final
class Policies:
    """The policies, or the operator policies, of one virtual host."""

    def __init__(self) -> None:
        self.by_name: dict[str, Policy] = {}
        # In order of precedence, highest first.
        self._by_precedence: list[Policy] = []
        # The cached results of `fitting_partly`.
        self._fitting_partly: dict[QueueType, list[Policy]] = {}

    def put(self, policy: Policy) -> Policy | None:
        """Add a policy, and return the policy of the same name that it replaces, if any."""
        replaced = self.remove(policy.name)
        self.by_name[policy.name] = policy
        position: i64 = 0
        while position < len(self._by_precedence) and self._by_precedence[position].precedes(
            policy
        ):
            position += 1
        self._by_precedence.insert(position, policy)
        return replaced

    def remove(self, name: str) -> Policy | None:
        """Remove and return the named policy, or return None if it does not exist."""
        self._fitting_partly = {}
        removed = self.by_name.pop(name, None)
        if removed is not None:
            self._by_precedence = [
                policy for policy in self._by_precedence if policy is not removed
            ]
        return removed

    def ranked(self) -> list[Policy]:
        """Return all policies in order of precedence, highest first."""
        return self._by_precedence.copy()

    def for_queue(self, name: str, queue_type: QueueType) -> Policy | None:
        """Return the policy that applies to this queue, if any."""
        for policy in self._by_precedence:
            if policy.matches_queue(name, queue_type):
                return policy
        return None

    def fitting_partly(self, queue_type: QueueType) -> list[Policy]:
        """Return the policies that a type ignores although it supports some of their keys."""
        found = self._fitting_partly.get(queue_type)
        if found is None:
            found = [each for each in self._by_precedence if each.fits_partly(queue_type)]
            self._fitting_partly[queue_type] = found
        return found

    def would_win(self, policy: Policy, name: str, queue_type: QueueType) -> bool:
        """Return whether a policy that fits a queue partly would apply if it fitted wholly."""
        if not policy.matches_name(name):
            return False
        winner = self.for_queue(name, queue_type)
        return winner is None or not winner.precedes(policy)

    def for_exchange(self, name: str) -> Policy | None:
        """Return the policy that applies to this exchange, if any."""
        for policy in self._by_precedence:
            if policy.matches_exchange(name):
                return policy
        return None

    def sets_alternate_exchange(self) -> bool:
        """Return whether any policy sets an alternate exchange."""
        return any(ALTERNATE_EXCHANGE in policy.definition for policy in self._by_precedence)


def effective_definition(policy: Policy | None, operator_policy: Policy | None) -> Table:
    """Merge the definitions of a policy and an operator policy. Do not modify the result."""
    if operator_policy is None:
        return {} if policy is None else policy.definition
    if policy is None:
        return operator_policy.definition
    merged: Table = dict(policy.definition)
    for key, value in operator_policy.definition.items():
        policy_value = merged.get(key)
        option = OPERATOR_POLICY_KEYS.get(key)
        rule = Merge.OPERATOR if option is None else option.operator_merge_rule
        if rule == Merge.SMALLER and isinstance(policy_value, int) and isinstance(value, int):
            merged[key] = _stricter_limit(policy_value, value)
        elif rule == Merge.LARGER and isinstance(policy_value, int) and isinstance(value, int):
            merged[key] = max(policy_value, value)
        elif rule == Merge.SLOWER:
            merged[key] = _slower_rate(policy_value, value)
        elif rule != Merge.SAFER or policy_value != OPTIONS[key].values.choices[-1]:
            merged[key] = value
    return merged


def effective_value(
    name: str, arguments: Table, definition: Table, queue_type: QueueType
) -> object:
    """Merge a queue's argument with its effective policy. Return None if neither sets the option.

    `name` has no `x-` prefix.
    """
    option = OPTIONS[name]
    declared = arguments.get(option.argument)
    # An imported policy can contain keys that are valid only as queue arguments. Ignore such keys.
    from_policy = definition.get(name) if option.policy_noun else None
    if declared is None and from_policy is None:
        return None
    if queue_type.retains_messages and name == "max-length-bytes":
        return declared if from_policy is None else from_policy
    if option.merge_rule == Merge.SMALLER:
        limits = [
            value
            for value in (declared, from_policy)
            if isinstance(value, int) and not isinstance(value, bool)
        ]
        return _stricter_limit(limits[0], limits[-1]) if limits else None
    if option.merge_rule == Merge.SLOWER:
        return _slower_rate(declared, from_policy)
    if option.merge_rule == Merge.POLICY or (
        option.merge_rule == Merge.POLICY_IF_QUORUM and queue_type.prefers_policy
    ):
        return declared if from_policy is None else from_policy
    return from_policy if declared is None else declared


def _slower_rate(first: object, second: object) -> object:
    """Return the slower of two rates, either of which may be None."""
    if first is None or second is None:
        return second if first is None else first
    return second if per_second(second) < per_second(first) else first


def _stricter_limit(first: int, second: int) -> int:
    """Return the smaller of two limits, where a negative one means unlimited."""
    return max(first, second) if first < 0 or second < 0 else min(first, second)
