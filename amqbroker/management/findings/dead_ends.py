"""Finds the dead-letter and alternate routes that end nowhere, before they lose a message."""

from collections.abc import Iterable, Iterator

from amqbroker.core.broker import Broker
from amqbroker.core.vhost import VirtualHost
from amqbroker.exchanges.base import EXCHANGE, QUEUE, Destination
from amqbroker.management.findings import kinds
from amqbroker.management.link_index import link_index_of
from amqbroker.management.route_graph import NOUNS, RouteGraph, RouteKind
from amqbroker.text.formats import format_count


def dead_ends(
    broker: Broker, vhosts: Iterable[VirtualHost], name: str | None
) -> Iterator[tuple[list[object], str] | None]:
    """Yield a finding and the kind of its object for each route, or for the objects with a name.

    Every node has all routes, so only the controller reports them.
    """
    if broker.cluster is not None and not broker.cluster.is_controller():
        return
    for vhost in vhosts:
        graph = RouteGraph(vhost, link_index_of(broker))
        named = [(Destination(kind, name or ""), 1) for kind in (QUEUE, EXCHANGE)]
        for source, count in graph.distinct_sources() if name is None else named:
            for route in graph.routes_from(source):
                if route.kind != RouteKind.DELAYED and (yield from graph.ends_nowhere(route)):
                    noun = NOUNS[source.kind]
                    reason = f"{route.kind} go to {graph.describe_dead_end(route)}"
                    if count > 1:
                        reason += f". So do those of {format_count(count - 1, f'more {noun}')}"
                    yield [kinds.DEAD_END, vhost.name, source.name, count, 0.0, 0.0, reason], noun
            yield None
        yield None
