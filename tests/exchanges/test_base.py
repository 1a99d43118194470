"""Identity, order and removal of bindings, and the comparison of their arguments."""

import datetime
from decimal import Decimal

import pytest

from amqbroker.exchanges.base import (
    EXCHANGE,
    NESTING_MAX,
    QUEUE,
    Binding,
    Bucket,
    Destination,
    Exchange,
    Table,
    binding_identity,
    freeze,
    merge,
)
from amqbroker.exchanges.registry import (
    CONSISTENT_HASH,
    EXCHANGE_TYPES,
    MODULUS_HASH,
    make_exchange,
)

A = Destination(QUEUE, "a")
B = Destination(QUEUE, "b")
C = Destination(QUEUE, "c")

# Types that choose one destination.
CHOOSING = (CONSISTENT_HASH, MODULUS_HASH)
# Arguments that some types require, and that the others ignore.
NEEDED: Table = {"x-delayed-type": "topic", "x-max-hops": 1}


@pytest.fixture(params=EXCHANGE_TYPES)
def exchange(request: pytest.FixtureRequest) -> Exchange:
    """An exchange of each type. All types accept the binding keys "1" and "2"."""
    return make_exchange("x", str(request.param), True, False, False, NEEDED)


@pytest.fixture(params=[name for name in EXCHANGE_TYPES if name not in CHOOSING])
def copying(request: pytest.FixtureRequest) -> Exchange:
    """An exchange of each type that routes to all matching destinations, not to just one."""
    return make_exchange("x", str(request.param), True, False, False, NEEDED)


def listed(exchange: Exchange) -> list[tuple[str, str, Table]]:
    return [(made.destination.name, made.key, made.arguments) for made in exchange.bindings()]


def test_destinations_are_compared_by_kind_and_name() -> None:
    assert Destination(QUEUE, "a") == A
    assert hash(Destination(QUEUE, "a")) == hash(A)
    assert Destination(EXCHANGE, "a") != A
    assert A != B
    assert A != "a"
    assert repr(Destination(EXCHANGE, "a")) == "Destination(exchange 'a')"


def test_a_duplicate_binding_is_ignored(exchange: Exchange) -> None:
    assert exchange.bind(A, "1", {"p": 1, "q": "r"})
    assert not exchange.bind(A, "1", {"q": "r", "p": 1})
    assert listed(exchange) == [("a", "1", {"p": 1, "q": "r"})]


def test_bindings_differ_by_key_arguments_and_destination_kind(exchange: Exchange) -> None:
    assert exchange.bind(A, "1", {})
    assert exchange.bind(A, "2", {})
    assert exchange.bind(A, "1", {"p": 1})
    assert exchange.bind(A, "1", {"p": 1.0})
    assert exchange.bind(A, "1", {"p": True})
    assert exchange.bind(Destination(EXCHANGE, "a"), "1", {})
    assert len(exchange.bindings()) == 6


def test_unbind_removes_exactly_one_binding(exchange: Exchange) -> None:
    exchange.bind(A, "1", {})
    exchange.bind(A, "1", {"p": 1})
    exchange.bind(B, "1", {})
    assert not exchange.unbind(A, "2", {})
    assert not exchange.unbind(C, "1", {})
    assert exchange.unbind(A, "1", {"p": 1})
    assert not exchange.unbind(A, "1", {"p": 1})
    assert listed(exchange) == [("a", "1", {}), ("b", "1", {})]


def test_unbind_destination_removes_all_bindings_to_that_destination(exchange: Exchange) -> None:
    exchange.bind(A, "1", {})
    exchange.bind(B, "1", {})
    exchange.bind(A, "2", {"p": 1})
    assert exchange.unbind_destination(A) == 2
    assert exchange.unbind_destination(A) == 0
    assert listed(exchange) == [("b", "1", {})]


def test_has_bindings_is_true_until_the_last_binding_is_removed(exchange: Exchange) -> None:
    assert not exchange.has_bindings()
    exchange.bind(A, "1", {})
    exchange.bind(B, "1", {})
    exchange.unbind(A, "1", {})
    assert exchange.has_bindings()
    exchange.unbind_destination(B)
    assert not exchange.has_bindings()


def test_bindings_are_listed_in_creation_order(exchange: Exchange) -> None:
    exchange.bind(B, "2", {})
    exchange.bind(A, "1", {})
    exchange.bind(B, "1", {})
    exchange.unbind(B, "2", {})
    exchange.bind(B, "2", {})
    assert listed(exchange) == [("a", "1", {}), ("b", "1", {}), ("b", "2", {})]
    assert [made.key for made in exchange.bindings_to(B)] == ["1", "2"]
    assert exchange.bindings_to(C) == []


def test_each_destination_gets_a_message_once_in_binding_order(copying: Exchange) -> None:
    for destination in (C, A, B):
        copying.bind(destination, "1", {})
        copying.bind(destination, "1", {"x-note": "again"})
    assert copying.route("1", {}) == [C, A, B]
    copying.unbind(C, "1", {})
    assert copying.route("1", {}) == [C, A, B]
    copying.unbind(C, "1", {"x-note": "again"})
    assert copying.route("1", {}) == [A, B]
    copying.bind(C, "1", {})
    assert copying.route("1", {}) == [A, B, C]


def test_mutating_a_returned_route_does_not_affect_the_exchange(exchange: Exchange) -> None:
    exchange.bind(A, "1", {})
    exchange.route("1", {}).append(B)
    assert exchange.route("1", {}) == [A]


def test_a_queue_and_an_exchange_of_one_name_are_distinct_destinations(copying: Exchange) -> None:
    other = Destination(EXCHANGE, "a")
    copying.bind(A, "1", {})
    copying.bind(other, "1", {})
    assert copying.route("1", {}) == [A, other]


def test_route_all_combines_the_matches_of_every_routing_key(copying: Exchange) -> None:
    copying.bind(A, "1", {"x-match": "any", "h": 1})
    copying.bind(B, "2", {"x-match": "any", "h": 1})
    found = copying.route_all(["2", "1", "3"], {"h": 1}, None)
    assert set(found) == {A, B}
    found.clear()
    assert copying.route_all(["1", "2"], {"h": 1}, None)


def test_only_headers_delayed_and_federation_exchanges_need_headers() -> None:
    needing = [
        name
        for name in EXCHANGE_TYPES
        if make_exchange("x", name, True, False, False, NEEDED).needs_headers
    ]
    assert needing == ["headers", "x-delayed-message", "x-federation-upstream"]


@pytest.mark.parametrize(
    ("one", "other"),
    [
        (1, 1),
        ("a", bytearray(b"a")),
        (b"\xff", bytearray(b"\xff")),
        (0.0, -0.0),
        (float("nan"), float("nan")),
        ({"a": 1, "b": 2}, {"b": 2, "a": 1}),
        ([1, {"a": None}], [1, {"a": None}]),
        (Decimal("1.5"), Decimal("1.5")),
    ],
)
def test_equivalent_field_values_freeze_to_equal_hashable_keys(one: object, other: object) -> None:
    assert freeze(one) == freeze(other)
    assert hash(freeze(one)) == hash(freeze(other))


def test_freeze_keeps_different_values_apart() -> None:
    moment = datetime.datetime(1970, 1, 1, 0, 0, 1, tzinfo=datetime.UTC)
    values: list[object] = [
        *(1, 1.0, True, False, 0, 0.0, "1", "", None, Decimal(1), moment, "float", "nan"),
        *([], {}, [[]], [1], [True], [1.0], [1, 2], [2, 1], {"a": 1}, {"a": True}, {"a": [1]}),
        *(["a", 1], b"\xff", float("nan"), ["float", 1.0], ["bool", True]),
    ]
    frozen = [freeze(value) for value in values]
    assert len(dict.fromkeys(frozen)) == len(values)


def test_freeze_ignores_values_beyond_the_nesting_limit() -> None:
    def nested(levels: int, core: object) -> object:
        value = core
        for _ in range(levels):
            value = [{"a": value}]
        return value

    assert freeze(nested(NESTING_MAX // 2 - 1, [1])) != freeze(nested(NESTING_MAX // 2 - 1, [2]))
    assert freeze(nested(NESTING_MAX * 10, 1)) == freeze(nested(NESTING_MAX * 20, 2))


def test_binding_identity_depends_on_the_key_and_the_arguments() -> None:
    assert binding_identity("k", {}) == binding_identity("k", {})
    assert binding_identity("k", {}) != binding_identity("k", {"a": None})
    assert binding_identity("k", {"a": 1}) != binding_identity("l", {"a": 1})


def test_merge_keeps_binding_order_and_removes_duplicates() -> None:
    first, second = Bucket(), Bucket()
    first.add(Binding(A, "", {}, 1))
    second.add(Binding(B, "", {}, 2))
    second.add(Binding(A, "", {}, 3))
    first.add(Binding(C, "", {}, 4))
    assert merge([second, first]) == [A, B, C]
    assert merge([second]) == [B, A]
    assert merge([]) == []
