"""Infers the routing keys of the messages on a route that has no key of its own.

Pruning keeps the bindings that match them (traffic.py). If in doubt, a route may carry any key. The
exception is a route back to where its messages came from, as in a retry topology: the other
subscribers of that exchange would be kept, and would fill without a consumer.
"""

from collections.abc import Callable, Container, Iterable
from typing import final

from amqbroker.exchanges.base import QUEUE, Binding, Destination
from amqbroker.exchanges.registry import DEFAULT_EXCHANGE, DIRECT, TOPIC
from amqbroker.management.findings.queue_purposes import has_delay_name
from amqbroker.management.link_index import Link
from amqbroker.management.plans.traffic import ANY_KEY
from amqbroker.management.route_graph import Paced, Route, RouteGraph, passes_on
from amqbroker.transfer.link_ends import SOURCE


@final
class RouteKeys:
    """`inputs_of` returns the bindings that will lead to an object, each with its source.

    The objects in `doomed` may be removed, so they need no way back.
    """

    def __init__(
        self,
        graph: RouteGraph,
        inputs_of: Callable[[Destination], list[tuple[str, Binding]]],
        doomed: Container[Destination] = (),
    ) -> None:
        self._graph, self._inputs_of, self._doomed = graph, inputs_of, doomed
        # Whether a route returns the dead letters that its queues get at an exchange and a key.
        self._returns: dict[tuple[Route, str, str | None], bool] = {}

    def of_queue(self, name: str, route: Route) -> Paced[list[str]]:
        """Return patterns for the keys of a queue's dead letters. Shared ones are returned once."""
        graph = self._graph
        if route.key is not None:
            return []
        if route.exchange == DEFAULT_EXCHANGE:
            return self._entering(name)
        reached, rules = (yield from graph.reach(route)).queues, graph.rules(name)
        if name in reached:
            return self._returning(name, route)
        patterns, is_retry, has_timer = [], False, rules is not None and passes_on(rules)
        if has_timer or has_delay_name(name):
            ways = [(source, None) for source, _ in self._inputs_of(Destination(QUEUE, name))]
            for way in [(DEFAULT_EXCHANGE, name), *ways]:
                if (route, *way) not in self._returns:
                    feeders = [
                        x for x in graph.vhost.dead_letter_routes.sources_of(*way) if x in reached
                    ]
                    self._returns[route, *way] = bool(feeders)
                    for feeder in feeders:
                        if Destination(QUEUE, feeder) not in self._doomed:
                            patterns += self._returning(feeder, route)
                        yield None
                is_retry = is_retry or self._returns[route, *way]
        if is_retry:
            return patterns
        if not (entering := self._entering(name)):
            return [name]
        # Like a link, a delay queue publishes ordinary messages. Elsewhere, two patterns may
        # overlap although neither matches the other, and a CC header can add any key.
        return entering if has_timer and has_delay_name(name) else [ANY_KEY]

    def of_link(self, link: Link) -> list[str]:
        """Return the patterns that select a link's messages, if its source is in this vhost."""
        found: list[str] = []
        for each in self._graph.links.objects(link):
            if each.role == SOURCE and each.vhost == self._graph.vhost.name:
                found += self._entering(each.name) if each.kind == QUEUE else [each.key or ""]
        return [each for each in found if each not in ("", ANY_KEY)]

    def _entering(self, name: str, ignored: Iterable[str] = ()) -> list[str]:
        """Return the patterns of the keys with which bindings lead messages to a queue."""
        return [
            binding.key if exchange.routing_type in (DIRECT, TOPIC) else ANY_KEY
            for source, binding in self._inputs_of(Destination(QUEUE, name))
            if source not in ignored and (exchange := self._graph.exchange(source))
        ]

    def _returning(self, name: str, route: Route) -> list[str]:
        """Return those for which a queue needs a way back, besides the bindings that it keeps."""
        exchange = self._graph.vhost.exchanges.get(route.exchange)
        # A wildcard would match the name by accident.
        is_named = exchange is not None and exchange.find(Destination(QUEUE, name), name, {})
        return self._entering(name, [route.exchange]) + ([name] if is_named else [])
