"""The fanout exchange: every destination receives every message."""

from amqbroker.exchanges.base import QUEUE, Destination
from amqbroker.exchanges.fanout import FanoutExchange

A = Destination(QUEUE, "a")
B = Destination(QUEUE, "b")


def make() -> FanoutExchange:
    return FanoutExchange("x", "fanout", True, False, False, {})


def test_routing_and_binding_keys_are_ignored() -> None:
    exchange = make()
    assert exchange.route("k", None) == []
    exchange.bind(A, "one", {})
    exchange.bind(B, "two", {})
    assert exchange.route("three", None) == [A, B]
    assert exchange.route("", {"h": 1}) == [A, B]


def test_a_destination_matches_until_its_last_binding_is_removed() -> None:
    exchange = make()
    exchange.bind(A, "one", {})
    exchange.bind(A, "two", {})
    exchange.unbind(A, "one", {})
    assert exchange.route("", None) == [A]
    exchange.unbind(A, "two", {})
    assert exchange.route("", None) == []


def test_destinations_are_ordered_by_their_earliest_remaining_binding() -> None:
    exchange = make()
    exchange.bind(A, "one", {})
    exchange.bind(B, "one", {})
    exchange.bind(A, "two", {})
    assert exchange.route("", None) == [A, B]
    exchange.unbind(A, "one", {})
    assert exchange.route("", None) == [B, A]
