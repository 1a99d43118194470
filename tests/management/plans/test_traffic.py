"""Which removable bindings a route needs."""

import pytest

from amqbroker.core.vhost import VirtualHost
from amqbroker.exchanges.base import EXCHANGE, QUEUE, Binding, Destination
from amqbroker.exchanges.registry import make_exchange
from amqbroker.management.link_index import LinkIndex
from amqbroker.management.plans.traffic import ANY_KEY, Traffic
from amqbroker.management.route_graph import Route, RouteGraph, RouteKind


def needed(kind, optional, declared, patterns, key=None):
    """Return the optional bindings that a route needs, which passes another exchange first."""

    def binding(text):
        arguments = {text: 1} if kind == "headers" else {}
        return Binding(Destination(QUEUE, text), text, arguments)

    vhost = VirtualHost("/", None)
    vhost.add_exchange(exchange := make_exchange("x", kind, True, False, False, {}))
    vhost.bind(vhost.exchanges["amq.fanout"], Binding(Destination(EXCHANGE, "x"), "", {}))
    for text in optional:
        vhost.bind(exchange, binding(text))
    graph = RouteGraph(vhost, LinkIndex())
    traffic = Traffic(graph, {"x": list(map(binding, declared))}, lambda source, _: source == "x")
    traffic.add(Route(RouteKind.DEAD_LETTERS, "amq.fanout", key), patterns, "")
    found = set()
    while traffic.changed:
        needs = filter(None, traffic.needs(next(iter(traffic.changed))))
        found |= {each.key for each, _, _ in needs if each is not None}
    return found


@pytest.mark.parametrize(
    ("kind", "optional", "declared", "patterns", "key", "expected"),
    [
        ("direct", ["a.1", "b.1"], ["c"], ["a.*"], None, {"a.1"}),
        ("direct", ["a.1", "b.1"], ["a.1"], [ANY_KEY], None, {"b.1"}),
        ("topic", ["#", "b.*"], ["c"], ["a.1"], None, {"#"}),
        ("topic", ["#", "b.*"], ["a.*"], ["a.1"], None, set()),
        ("topic", ["#", "b.*"], ["a.*"], [ANY_KEY], "a.1", {"#"}),
        ("direct", ["a", "b"], [], ["c"], None, {"a", "b"}),
        ("direct", ["a", "b"], [], [], "a", {"a"}),
        ("headers", ["a", "b"], ["a"], ["c"], None, {"b"}),
        ("x-consistent-hash", ["1"], ["2"], ["c"], None, set()),
    ],
)
def test_a_binding_is_needed_for_the_messages_that_no_other_takes(
    kind, optional, declared, patterns, key, expected
):
    assert needed(kind, optional, declared, patterns, key) == expected
