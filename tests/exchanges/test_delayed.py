"""The delayed-message exchange: delegated routing and the parsing of `x-delay`."""

import math

import pytest

from amqbroker.errors import ChannelException
from amqbroker.exchanges.base import QUEUE, Destination, Exchange, Table
from amqbroker.exchanges.delayed import DELAY_MS_MAX, delay_ms
from amqbroker.exchanges.registry import make_exchange

A = Destination(QUEUE, "a")
B = Destination(QUEUE, "b")


def make(inner: str, **others: object) -> Exchange:
    arguments: Table = {"x-delayed-type": inner, **others}
    return make_exchange("x", "x-delayed-message", True, False, False, arguments)


def test_a_delayed_exchange_routes_like_its_x_delayed_type() -> None:
    exchange = make("topic")
    assert exchange.delays
    exchange.bind(A, "a.#", {})
    exchange.bind(B, "a.*", {})
    assert exchange.route("a.b", None) == [A, B]
    assert exchange.unbind(A, "a.#", {})
    assert exchange.route_all(["a.b", "a"], None, None) == [B]
    assert exchange.unbind_destination(B) == 1
    assert exchange.route("a.b", None) == []


def test_bindings_are_validated_by_the_underlying_type() -> None:
    exchange = make("x-consistent-hash")
    with pytest.raises(ChannelException):
        exchange.bind(A, "heavy", {})
    assert not exchange.has_bindings()


def test_a_delayed_exchange_inherits_the_hash_property_of_its_underlying_type() -> None:
    exchange = make("x-consistent-hash", **{"hash-property": "message_id"})
    assert exchange.needs_property == "message_id"
    assert exchange.needs_headers
    assert {"x-delayed-type", "hash-property"} <= set(exchange.type_arguments)


@pytest.mark.parametrize("inner", ["x-delayed-message", "nope", ""])
def test_an_unknown_or_nested_x_delayed_type_is_refused(inner: str) -> None:
    with pytest.raises(ChannelException):
        make(inner)


@pytest.mark.parametrize(
    ("value", "delay"),
    [
        (1, 1),
        (DELAY_MS_MAX, DELAY_MS_MAX),
        (DELAY_MS_MAX + 1, 0),
        (0, 0),
        (-1, 0),
        (True, 0),
        ("250", 250),
        (str(DELAY_MS_MAX), DELAY_MS_MAX),
        (str(DELAY_MS_MAX + 1), 0),
        ("-250", 0),
        ("1" * 5000, 0),
        ("\u0661", 0),
        ("", 0),
        (2.9, 2),
        (math.inf, 0),
        (math.nan, 0),
        ([1], 0),
        (None, 0),
    ],
)
def test_x_delay_is_parsed_and_invalid_values_mean_no_delay(value: object, delay: int) -> None:
    assert delay_ms({"x-delay": value}) == delay
