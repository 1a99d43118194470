"""The graph of routes: every way in which one object leads messages to another.

Pruning, plans and findings all ask this graph, so a new kind of route is declared only here: in
`routes_from` if an object names its target, and in `upstream_of` for the way back. Bindings
continue a route, but begin none, because nobody knows what applications publish.

A graph shows a virtual host as it is. plans/planned_graph.py shows it as a change would leave it.
The methods that may visit many objects are generators, whose callers may pause at each `yield`.
"""

from collections.abc import Generator, Iterable, Iterator, Sequence
from enum import StrEnum
from typing import Final, NamedTuple, final

from amqbroker.core.vhost import VirtualHost
from amqbroker.exchanges.base import EXCHANGE, QUEUE, Destination, Exchange, Table
from amqbroker.exchanges.registry import (
    DEFAULT_EXCHANGE,
    DIRECT,
    FANOUT,
    HEADERS,
    TOPIC,
    make_exchange,
)
from amqbroker.management.link_index import Link, LinkIndex
from amqbroker.queues.rules.effective import NO_LIMIT, Rules
from amqbroker.transfer.link_ends import DESTINATION, SOURCE, LinkObject

type Paced[T] = Generator[None, None, T]


class RouteKind(StrEnum):
    """The kinds of routes, each with its description."""

    DEAD_LETTERS = "the dead letters"
    ALTERNATE = "the unroutable messages"
    DELAYED = "the delayed messages"
    FORWARDED = "the messages"


NOUNS: Final = {QUEUE: "queue", EXCHANGE: "exchange"}
# A route through the default exchange without a key may lead to any queue.
ANY_QUEUE: Final = ""


class Route(NamedTuple):
    """The messages that an object sends to an exchange. Without a `key`, each keeps its own."""

    kind: RouteKind
    exchange: str
    key: str | None = None


@final
class Reach:
    """The exchanges that some messages may pass, and the queues in which they may end."""

    def __init__(self) -> None:
        self.queues: dict[str, None] = {}
        self.exchanges: dict[str, Exchange] = {}
        # The headers by which those exchanges route, once `header_names` has found them.
        self.header_names: set[str] | None = None


class RouteGraph:
    """The routes of a virtual host."""

    def __init__(self, vhost: VirtualHost, links: LinkIndex) -> None:
        self.vhost, self.links = vhost, links
        self.link_ends = links.uses.get(vhost.name, {})
        self._reached: dict[Route, Reach] = {}
        # The exchanges from which all keys lead to the same queues.
        self._indifferent: dict[str, Reach] = {}

    # The objects.

    def rules(self, name: str) -> Rules | None:
        """Return the rules of a queue, or None if there is no such queue."""
        queue = self.vhost.queues.get(name)
        return None if queue is None else queue.rules

    def exchange(self, name: str) -> Exchange | None:
        """Return an exchange, whose bindings and alternate exchange may be out of date."""
        return self.vhost.exchanges.get(name)

    def alternate(self, exchange: Exchange) -> str | None:
        return exchange.alternate

    def with_bindings(self, exchange: Exchange) -> Paced[Exchange]:
        """Return the exchange with its current bindings."""
        yield None
        return exchange

    def has(self, target: Destination) -> bool:
        return (self.rules if target.kind == QUEUE else self.exchange)(target.name) is not None

    # Forwards.

    def routes_from(self, source: Destination) -> list[Route]:
        """Return the routes of a queue or an exchange, at most one of each kind."""
        if source.kind == QUEUE:
            rules = self.rules(source.name)
            return [] if rules is None else dead_letter_routes(rules)
        exchange = self.exchange(source.name)
        if exchange is None or source.name == DEFAULT_EXCHANGE:
            return []
        alternate = self.alternate(exchange)
        routes = [] if alternate is None else [Route(RouteKind.ALTERNATE, alternate)]
        return [*routes, Route(RouteKind.DELAYED, source.name)] if exchange.delays else routes

    def distinct_sources(self) -> Iterator[tuple[Destination, int]]:
        """Yield one of the broker's objects for each route, with the number that share it."""
        vhost = self.vhost
        for kind, index in (QUEUE, vhost.dead_letter_routes), (EXCHANGE, vhost.alternate_routes):
            for by_key in list(index.sources.values()):
                for names in filter(None, list(by_key.values())):
                    named = next(filter(None, names), "")
                    yield Destination(kind, named), len(names) - (DEFAULT_EXCHANGE in names)

    def routes_of_link(self, use: LinkObject) -> list[Route]:
        """Return the route that begins at one of the `link_ends`, if any."""
        is_published_to = use.kind == EXCHANGE and use.role == DESTINATION
        return [Route(RouteKind.FORWARDED, use.name, use.key)] if is_published_to else []

    def title_of(self, link: Link) -> str:
        """Name a link for a reader who may have access to no other virtual host."""
        is_near = link.vhost == self.vhost.name
        return f"{link.component} '{link.name}'" if is_near else "a link of another vhost"

    def reach(self, route: Route) -> Paced[Reach]:
        """Return all that a route may lead to. Without `queues`, it provably ends nowhere."""
        if found := self._reached.get(route) or self._indifferent.get(route.exchange):
            return found
        found = self._reached[route] = yield from self.follow(route, None, None)
        kinds = {each.routing_type for each in found.exchanges.values()}
        if kinds and kinds.isdisjoint((DIRECT, TOPIC)):
            self._indifferent[route.exchange] = found
        return found

    def ends_nowhere(self, route: Route) -> Paced[bool]:
        """Return the same as `not reach(route).queues`, but stop at the first queue."""
        found = Reach()
        for _ in self._walk(route, None if route.key is None else [route.key], None, found):
            if found.queues:
                break
            yield None
        return not found.queues

    def follow(
        self, route: Route, keys: Sequence[str] | None, headers: Table | None
    ) -> Paced[Reach]:
        """Follow a message along a route. If its keys or headers are None, it may have any."""
        found = Reach()
        yield from self._walk(route, keys if route.key is None else [route.key], headers, found)
        return found

    def _walk(
        self, route: Route, keys: Sequence[str] | None, headers: Table | None, found: Reach
    ) -> Iterator[None]:
        # As an alternate or a bound exchange, the default exchange routes nothing.
        if route.exchange == DEFAULT_EXCHANGE and route.kind != RouteKind.ALTERNATE:
            named = [ANY_QUEUE] if keys is None else filter(self._receives, keys)
            found.queues = dict.fromkeys(named)
        pending = [route.exchange]
        for name in pending:
            if name in found.exchanges or not name or (exchange := self.exchange(name)) is None:
                continue
            exchange = found.exchanges[name] = yield from self.with_bindings(exchange)
            ends, is_certain = _matches(exchange, keys, headers)
            is_routed = False
            for end in ends:
                if self.has(end):
                    is_routed = True
                    if end.kind == QUEUE:
                        found.queues[end.name] = None
                    else:
                        pending.append(end.name)
                yield None
            found.queues |= dict.fromkeys(self._link_queues(exchange, keys))
            if not (is_certain and is_routed) and (alternate := self.alternate(exchange)):
                pending.append(alternate)

    def _receives(self, name: str) -> bool:
        """Return whether a queue exists, or will when a link starts and declares it."""
        return self.rules(name) is not None or Destination(QUEUE, name) in self.link_ends

    def _link_queues(self, exchange: Exchange, keys: Sequence[str] | None) -> list[str]:
        """Return the matching queues that links bind to an exchange, or will when they start."""
        names = []
        for link, use in self.link_ends.get(Destination(EXCHANGE, exchange.name), ()):
            for queue in self.links.own_queues(link) if use.role == SOURCE else ():
                kind = exchange.routing_type if exchange.routing_type in (DIRECT, TOPIC) else FANOUT
                bound = make_exchange("", kind, True, False, False, {})
                bound.bind(Destination(QUEUE, queue.name), use.key or "", {})
                names += [each.name for each in _matches(bound, keys, None)[0]]
        return names

    def describe_dead_end(self, route: Route, verb: str = "is") -> str:
        """Name the target of a route that ends nowhere, and say why it does."""
        if route.exchange == DEFAULT_EXCHANGE and route.key is not None:
            return f"queue '{route.key}', which {verb} missing"
        if self.exchange(route.exchange) is None:
            return f"exchange '{route.exchange}', which {verb} missing"
        subject = "them" if route.key is None else f"the key '{route.key}'"
        return f"exchange '{route.exchange}', which routes {subject} to no queue"

    def header_names(self, route: Route) -> Paced[set[str]]:
        """Return the headers on which the outcome of a route depends."""
        reach = yield from self.reach(route)
        if reach.header_names is None:
            names: set[str] = set()
            for exchange in reach.exchanges.values():
                for binding in exchange.bindings() if exchange.routing_type == HEADERS else ():
                    names.update(binding.arguments)
                    yield None
                yield None
            reach.header_names = names
        return reach.header_names


def dead_letter_routes(rules: Rules) -> list[Route]:
    exchange = rules.dead_letter_exchange
    return (
        [] if exchange is None else [Route(RouteKind.DEAD_LETTERS, exchange, rules.dead_letter_key)]
    )


def passes_on(rules: Rules) -> bool:
    """Return whether a queue sends every message along its route, unless a consumer takes it."""
    return rules.message_ttl_ms != NO_LIMIT and rules.dead_letter_exchange is not None


def _matches(
    exchange: Exchange, keys: Sequence[str] | None, headers: Table | None
) -> tuple[Iterable[Destination], bool]:
    """Return the destinations that a message may have, and whether it has them for certain."""
    kind = exchange.routing_type
    if kind in (DIRECT, TOPIC) and keys is not None:
        return exchange.route_all(list(keys), None, None), True
    if kind == HEADERS and headers is not None:
        return exchange.route("", headers), True
    return (each.destination for each in exchange.bindings()), kind == FANOUT


def upstream_of(
    graph: RouteGraph, changed: Iterable[tuple[Destination, str | None]]
) -> Iterator[Destination | None]:
    """Yield the objects whose routes may pass one of some objects, each with a key or with any.

    The route of a link begins at its destination exchange.
    """
    vhost, pending, seen = graph.vhost, list(changed), set()
    for target, key in pending:
        yield None
        if (target, key) in seen or (target, None) in seen:
            continue
        seen.add((target, key))
        # The default exchange leads to a queue by its name.
        start = (DEFAULT_EXCHANGE, target.name) if target.kind == QUEUE else (target.name, key)
        for name in vhost.dead_letter_routes.sources_of(*start) if target.name else ():
            yield Destination(QUEUE, name)
            if (rules := graph.rules(name)) and passes_on(rules):
                pending.append((Destination(QUEUE, name), None))
        if target.kind == EXCHANGE and target.name != DEFAULT_EXCHANGE:
            for name in vhost.alternate_routes.sources_of(target.name, None):
                yield Destination(EXCHANGE, name)
                pending.append((Destination(EXCHANGE, name), key))
            is_linked = any(graph.routes_of_link(use) for _, use in graph.link_ends.get(target, ()))
            if is_linked or ((exchange := vhost.exchanges.get(target.name)) and exchange.delays):
                yield target
        for name, binding in vhost.bindings_to(target):
            if source := vhost.exchanges.get(name):
                pending.append((Destination(EXCHANGE, name), key_of(source, binding.key) or key))
            yield None


def is_fed(graph: RouteGraph, target: Destination, key: str | None) -> Iterator[bool | None]:
    """Yield True if a route may lead to an object."""
    for source in upstream_of(graph, [(target, key)]):
        yield source and True
        if source:
            return


def key_of(source: Exchange, binding_key: str) -> str | None:
    """Return the routing key of all messages that match a binding, or None if they may differ."""
    return binding_key if source.routing_type == DIRECT else None
