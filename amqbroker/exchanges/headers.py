"""The headers exchange, which matches a message's headers against the arguments of each binding.

The binding's `x-match` selects the mode: `all` (the default) requires every argument to match, and
`any` at least one. Both ignore arguments whose names start with `x-`; `all-with-x` and `any-with-x`
ignore only `x-match`. If no arguments remain, `all` matches every message and `any` matches none. A
void argument requires only that the header is present. Other arguments require an equal value as
defined by `freeze`, except that a timestamp is compared as its number of seconds.

Bindings are indexed by their conditions. An `any` binding is indexed under each condition. An `all`
binding is indexed under just one: the condition with the fewest bindings at the time it is added.
Routing looks up only the message's headers, so its cost depends on those headers and on the
bindings indexed under them, not on the total number of bindings.

Source: AMQP 0-9-1 section 3.1.3.4, RabbitMQ's `rabbit_exchange_type_headers`.
"""

from datetime import datetime
from typing import Final, final, override

from amqbroker.errors import precondition_failed
from amqbroker.exchanges.base import (
    Binding,
    Destination,
    Exchange,
    Table,
    freeze,
    ordered_destinations,
)
from amqbroker.exchanges.terms import field_type, term
from amqbroker.message import LateTimestamp

MATCH: Final = "x-match"
# The argument that federation adds to the bindings that it copies. It is never a condition.
BOUND_FROM: Final = "x-bound-from"
X_PREFIX: Final = "x-"
MATCH_VALUES: Final = ("all", "any", "all-with-x", "any-with-x")


@final
class _Condition:
    """A header that a binding requires. `value` is the hashable form of the required value.

    If `value` is None, the header only has to be present.
    """

    __slots__ = ("name", "value")

    def __init__(self, name: str, value: object) -> None:
        self.name = name
        self.value = value


@final
class _Pattern:
    """A binding with its header conditions. `indexed` lists the conditions used as index keys."""

    __slots__ = ("binding", "conditions", "indexed", "is_any")

    def __init__(self, binding: Binding) -> None:
        match = binding.arguments.get(MATCH, "all")
        with_x = match == "all-with-x" or match == "any-with-x"
        self.binding = binding
        self.is_any = match == "any" or match == "any-with-x"
        self.conditions: list[_Condition] = []
        self.indexed: list[_Condition] = []
        for name, value in binding.arguments.items():
            if name not in (MATCH, BOUND_FROM) and (with_x or not name.startswith(X_PREFIX)):
                self.conditions.append(_Condition(name, _comparable_value(value)))


@final
class HeadersExchange(Exchange):
    """Routes by header values and ignores the routing key."""

    def __init__(
        self,
        name: str,
        type_name: str,
        durable: bool,
        auto_delete: bool,
        internal: bool,
        arguments: Table,
    ) -> None:
        super().__init__(name, type_name, durable, auto_delete, internal, arguments)
        self.needs_headers = True
        # Patterns by header name, then required value (None for any), then binding serial number.
        self._index: dict[str, dict[object, dict[int, _Pattern]]] = {}
        self._unconditional_bindings: dict[int, Binding] = {}
        self._patterns: dict[int, _Pattern] = {}
        # The number of conditions on each header name. The names are encoded.
        self._condition_counts: dict[bytes, int] = {}

    @override
    def routed_headers(self) -> dict[bytes, int] | None:
        return self._condition_counts

    @override
    def route(self, routing_key: str, headers: Table | None) -> list[Destination]:
        found = self._unconditional_bindings.copy()
        if headers is not None:
            frozen: Table = {}
            for name, value in headers.items():
                by_value = self._index.get(name)
                if by_value is None:
                    continue
                frozen_value = _comparable_value(value)
                frozen[name] = frozen_value
                _collect_matches(by_value.get(None), headers, frozen, found)
                if frozen_value is not None:
                    _collect_matches(by_value.get(frozen_value), headers, frozen, found)
        return ordered_destinations(found)

    @override
    def _validate(self, key: str, arguments: Table) -> None:
        if MATCH not in arguments:
            return
        match = arguments[MATCH]
        kind = field_type(match)
        if kind != "longstr":
            raise precondition_failed(
                f"Invalid x-match field type {kind} (value {term(match)}); expected longstr"
            )
        if match not in MATCH_VALUES:
            raise precondition_failed(
                f"Invalid x-match field value {term(match)}; "
                "expected all, any, all-with-x, or any-with-x"
            )

    @override
    def _added(self, binding: Binding) -> None:
        pattern = _Pattern(binding)
        self._patterns[binding.serial] = pattern
        self._count_conditions(pattern, 1)
        if pattern.is_any:
            pattern.indexed = pattern.conditions
        elif pattern.conditions:
            pattern.indexed = [self._rarest_condition(pattern.conditions)]
        else:
            self._unconditional_bindings[binding.serial] = binding
        for condition in pattern.indexed:
            by_value = self._index.get(condition.name)
            if by_value is None:
                by_value = {}
                self._index[condition.name] = by_value
            candidates = by_value.get(condition.value)
            if candidates is None:
                candidates = {}
                by_value[condition.value] = candidates
            candidates[binding.serial] = pattern

    @override
    def _removed(self, binding: Binding) -> None:
        pattern = self._patterns.pop(binding.serial)
        self._count_conditions(pattern, -1)
        self._unconditional_bindings.pop(binding.serial, None)
        for condition in pattern.indexed:
            by_value = self._index[condition.name]
            candidates = by_value[condition.value]
            del candidates[binding.serial]
            if not candidates:
                del by_value[condition.value]
                if not by_value:
                    del self._index[condition.name]

    def _count_conditions(self, pattern: _Pattern, change: int) -> None:
        for condition in pattern.conditions:
            name = condition.name.encode(errors="surrogatepass")
            count = self._condition_counts.pop(name, 0) + change
            if count > 0:
                self._condition_counts[name] = count

    def _rarest_condition(self, conditions: list[_Condition]) -> _Condition:
        """Return the condition with the fewest indexed patterns, preferring the first in a tie."""
        best = conditions[0]
        fewest = self._count_patterns(best)
        for condition in conditions:
            count = self._count_patterns(condition)
            if count < fewest:
                best = condition
                fewest = count
        return best

    def _count_patterns(self, condition: _Condition) -> int:
        by_value = self._index.get(condition.name)
        if by_value is None:
            return 0
        candidates = by_value.get(condition.value)
        return 0 if candidates is None else len(candidates)


def _comparable_value(value: object) -> object:
    """Return a header value in comparable form. A timestamp becomes its number of seconds."""
    if isinstance(value, datetime):
        return int(value.timestamp())
    if isinstance(value, LateTimestamp):
        return value.seconds
    return freeze(value)


def _collect_matches(
    candidates: dict[int, _Pattern] | None, headers: Table, frozen: Table, found: dict[int, Binding]
) -> None:
    """Add the bindings of the candidates that match `headers` to `found`.

    Each candidate is already known to meet the condition under which it is indexed.
    """
    if candidates is None:
        return
    for serial, pattern in candidates.items():
        if (
            pattern.is_any
            or len(pattern.conditions) == 1
            or _all_match(pattern.conditions, headers, frozen)
        ):
            found[serial] = pattern.binding


def _all_match(conditions: list[_Condition], headers: Table, frozen: Table) -> bool:
    """Return whether the headers meet all conditions. `frozen` caches comparable header values."""
    for condition in conditions:
        name = condition.name
        if name not in headers:
            return False
        if condition.value is None:
            continue
        value = frozen.get(name)
        if value is None:
            value = _comparable_value(headers[name])
            frozen[name] = value
        if value != condition.value:
            return False
    return True
