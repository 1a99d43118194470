"""The direct exchange: exact matching of routing keys."""

from amqbroker.exchanges.base import QUEUE, Destination
from amqbroker.exchanges.direct import DirectExchange

A = Destination(QUEUE, "a")
B = Destination(QUEUE, "b")


def make() -> DirectExchange:
    return DirectExchange("x", "direct", True, False, False, {})


def test_only_an_identical_routing_key_matches() -> None:
    exchange = make()
    exchange.bind(A, "k", {})
    assert exchange.route("k", None) == [A]
    assert exchange.route("K", None) == []
    assert exchange.route("k.l", None) == []
    assert exchange.route("", None) == []


def test_wildcards_and_the_empty_key_match_literally() -> None:
    exchange = make()
    exchange.bind(A, "#", {})
    exchange.bind(B, "", {})
    assert exchange.route("#", None) == [A]
    assert exchange.route("k", None) == []
    assert exchange.route("", None) == [B]


def test_a_key_stops_matching_when_its_last_binding_is_removed() -> None:
    exchange = make()
    exchange.bind(A, "k", {})
    exchange.bind(B, "k", {})
    exchange.unbind(A, "k", {})
    assert exchange.route("k", None) == [B]
    exchange.unbind_destination(B)
    assert exchange.route("k", None) == []
