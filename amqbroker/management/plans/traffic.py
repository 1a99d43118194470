"""Decides which of the bindings that pruning could remove are needed by a route.

A route without a key could pass any binding of its exchange. Keeping them all would end pruning in
a retry topology, whose delay queue leads back to the main exchange. So each route has the patterns
of the keys that it is known to carry, and a binding is needed in three cases:

- It takes some of those messages, and no declared binding does.
- It takes all of them, and leads to an object that the document does not mention.
- The exchange would be left without any binding.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Final, final

from amqbroker.exchanges.base import EXCHANGE, QUEUE, Binding, Destination, Exchange, Table
from amqbroker.exchanges.registry import DIRECT, FANOUT, HEADERS, TOPIC, make_exchange
from amqbroker.management.route_graph import Paced, Route, RouteGraph

ANY_KEY: Final = "#"
# A reason to keep the bindings that a pattern matches, and whether it is a route's only key.
type _Claim = tuple[str, bool]


@final
class Traffic:
    """`is_optional` tells whether pruning could remove a binding of the named exchange."""

    def __init__(
        self,
        graph: RouteGraph,
        declared: Mapping[str, Sequence[Binding]],
        is_optional: Callable[[str, Binding], bool],
    ) -> None:
        self._graph, self._declared, self._is_optional = graph, declared, is_optional
        self._claims: dict[str, dict[str, _Claim]] = {}
        # The first reason for each exchange, which it has even if no key is known.
        self._reasons: dict[str, str] = {}
        self.changed: dict[str, None] = {}

    def add(self, route: Route, patterns: Sequence[str], reason: str) -> None:
        """Add a route to a named exchange. `patterns` match its messages' own keys."""
        is_keyed = route.key is not None
        keys = patterns if route.key is None else [route.key]
        self._add(route.exchange, dict.fromkeys(keys, (reason, is_keyed)), reason)

    def _add(self, name: str, claims: dict[str, _Claim], reason: str) -> None:
        known = self._claims.setdefault(name, {})
        new = {x: claim for x, claim in claims.items() if x not in known or claim[1] > known[x][1]}
        if new or name not in self._reasons:
            known |= new
            self._reasons.setdefault(name, reason)
            self.changed[name] = None

    def needs(self, name: str) -> Iterator[tuple[Binding | None, str, bool] | None]:
        """Yield the bindings of a `changed` exchange that routes pass, or None for the exchange.

        Each has its reason, and whether some messages would have no other binding.
        """
        del self.changed[name]
        if (exchange := self._graph.exchange(name)) is None:
            return
        reason, real = self._reasons[name], self._graph.vhost.exchanges.get(name)
        yield None, reason, True
        bindings, declared = real.bindings() if real else [], self._declared.get(name, ())
        optional: dict[Binding, None] = {}
        for each in bindings:
            optional |= {each: None} if self._is_optional(name, each) else {}
            yield None
        is_last = len(optional) == len(bindings) and not declared
        is_keyed = {claim[1] for claim in self._claims[name].values()} == {True}
        for each in optional if is_last and not is_keyed else ():
            yield each, reason, True
            self._pass_on(each, self._claims[name], reason)
        passed = [x for x in (*bindings, *declared) if x in optional or x.destination.kind != QUEUE]
        if not passed:
            return
        takers = yield from _scratch(exchange, declared)
        matcher = yield from _scratch(exchange, passed)
        is_fanout = exchange.routing_type == FANOUT
        for key, headers, claims in (yield from self._messages(exchange, passed)):
            is_last, (why, is_certain) = not takers.route(key, headers), next(iter(claims.values()))
            for each in (passed[int(end.name)] for end in matcher.route(key, headers)):
                is_kept = is_last or is_certain or is_fanout
                if is_kept or each not in optional:
                    self._pass_on(each, claims, why)
                yield (each, why, is_last) if is_kept and each in optional else None
            yield None

    def _pass_on(self, binding: Binding, claims: dict[str, _Claim], reason: str) -> None:
        if binding.destination.kind == EXCHANGE:
            self._add(binding.destination.name, claims, reason)

    def _messages(
        self, exchange: Exchange, bindings: list[Binding]
    ) -> Paced[list[tuple[str, Table | None, dict[str, _Claim]]]]:
        """Return the key and the headers of sample messages, each with the claims behind it."""
        claims, kind = dict(self._claims[exchange.name]), exchange.routing_type
        if not claims:
            return []
        if kind not in (DIRECT, TOPIC):
            tables = [each.arguments for each in bindings] if kind == HEADERS else [{}]
            return [("", table, claims) for table in tables]
        patterns = make_exchange("", TOPIC, True, False, False, {})
        for key, (_, is_keyed) in claims.items():
            if not is_keyed:
                patterns.bind(Destination(QUEUE, key), key, {})
            yield None
        # A binding's own key stands for the messages that match both it and a wider pattern.
        for each in bindings:
            for wider in patterns.route(each.key, None)[:1]:
                claims.setdefault(each.key, claims[wider.name])
            yield None
        return [(key, None, {key: claim}) for key, claim in claims.items()]


def _scratch(model: Exchange, bindings: Sequence[Binding]) -> Paced[Exchange]:
    """Return an exchange that routes to the positions of the bindings which may match."""
    kind = model.routing_type if model.routing_type in (DIRECT, TOPIC, HEADERS) else FANOUT
    exchange = make_exchange("", kind, True, False, False, {})
    for position, each in enumerate(bindings):
        exchange.bind(Destination(QUEUE, str(position)), each.key, each.arguments)
        yield None
    return exchange
