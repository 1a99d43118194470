"""Lookup of exchange types by name, and the predeclared exchanges."""

import pytest

from amqbroker.errors import PRECONDITION_FAILED, ChannelException
from amqbroker.exchanges.base import Table
from amqbroker.exchanges.registry import (
    DEFAULT_EXCHANGE,
    EXCHANGE_TYPES,
    check_type,
    make_exchange,
    predeclared_exchanges,
)


@pytest.mark.parametrize("type_name", EXCHANGE_TYPES)
def test_an_exchange_keeps_its_definition(type_name: str) -> None:
    arguments: Table = {"alternate-exchange": "y", "x-delayed-type": "direct", "x-max-hops": 1}
    exchange = make_exchange("x", type_name, False, True, False, arguments)
    assert (exchange.name, exchange.type_name) == ("x", type_name)
    assert (exchange.durable, exchange.auto_delete, exchange.internal) == (False, True, False)
    assert exchange.arguments == arguments
    assert exchange.bindings() == []


@pytest.mark.parametrize("type_name", ["nope", "", "Direct", "x-random"])
def test_an_unknown_type_is_refused(type_name: str) -> None:
    for refusing in (
        lambda: make_exchange("x", type_name, True, False, False, {}),
        lambda: check_type(type_name),
    ):
        with pytest.raises(ChannelException) as refused:
            refusing()
        assert refused.value.code == PRECONDITION_FAILED
        why = "unknown" if type_name else "invalid"
        assert refused.value.explanation == f"{why} exchange type '{type_name}'"


def test_the_standard_exchanges_are_predeclared_and_durable() -> None:
    made = predeclared_exchanges()
    assert [(exchange.name, exchange.type_name) for exchange in made] == [
        (DEFAULT_EXCHANGE, "direct"),
        ("amq.direct", "direct"),
        ("amq.fanout", "fanout"),
        ("amq.headers", "headers"),
        ("amq.match", "headers"),
        ("amq.rabbitmq.trace", "topic"),
        ("amq.topic", "topic"),
    ]
    assert all(exchange.durable and not exchange.auto_delete for exchange in made)
    assert [exchange.name for exchange in made if exchange.internal] == ["amq.rabbitmq.trace"]
    assert made[1] is not predeclared_exchanges()[1]
