"""Delayed messages."""

import pytest
from pamqp.commands import Basic, Confirm, Exchange, Tx

from tests.support.peer import Channel

from .conftest import Bench
from .marks import differs_on_reference

pytestmark = differs_on_reference("the exchange type is a plug-in there")


def _delayed(delay: object, **others: object) -> Basic.Properties:
    return Basic.Properties(headers={"x-delay": delay, **others})


def _exchange(bench: Bench, ch: Channel, kind: str = "direct") -> str:
    x = bench.name("x")
    ch.declare_exchange(x, "x-delayed-message", arguments={"x-delayed-type": kind})
    return x


def _ready(ch: Channel, queue: str) -> int:
    return ch.declare_queue(queue, passive=True).message_count or 0


def test_messages_are_routed_when_their_delay_has_passed(bench: Bench) -> None:
    ch = bench.channel()
    x, queue = _exchange(bench, ch), bench.name()
    ch.declare_queue(queue)
    ch.bind(queue, x, "k")
    ch.publish(b"last", exchange=x, key="k", properties=_delayed(2500))
    ch.publish(b"second", exchange=x, key="k", properties=_delayed(1000, other="stays"))
    ch.publish(b"first", exchange=x, key="k")
    ch.wait_ready(queue, 1)
    bench.let_pass(0.7)
    assert ch.get_bodies(queue) == [b"first"]
    bench.let_pass(0.6)
    message = ch.must_get(queue)
    assert message.body == b"second"
    assert message.properties.headers == {"x-delay": -1000, "other": "stays"}
    assert _ready(ch, queue) == 0
    bench.let_pass(1.5)
    assert ch.get_bodies(queue) == [b"last"]


@pytest.mark.parametrize("delay", ["300", 300.5])
def test_delay_may_be_a_string_or_a_float(bench: Bench, delay: object) -> None:
    ch = bench.channel()
    x, queue = _exchange(bench, ch, "fanout"), bench.name()
    ch.declare_queue(queue)
    ch.bind(queue, x)
    ch.publish(b"m", exchange=x, properties=_delayed(delay))
    assert _ready(ch, queue) == 0
    bench.let_pass(0.6)
    assert ch.get_bodies(queue) == [b"m"]


@pytest.mark.parametrize("delay", [0, -5000, "soon", True, 4_294_967_296, "9" * 5000, None])
def test_message_without_valid_delay_is_routed_at_once(bench: Bench, delay: object) -> None:
    ch = bench.channel()
    x, queue = _exchange(bench, ch, "fanout"), bench.name()
    ch.declare_queue(queue)
    ch.bind(queue, x)
    ch.publish(b"m", exchange=x, properties=_delayed(delay))
    ch.wait_ready(queue, 1)


def test_bindings_are_evaluated_after_the_delay(bench: Bench) -> None:
    ch = bench.channel()
    x, before, after = _exchange(bench, ch, "topic"), bench.name(), bench.name()
    ch.declare_queue(before)
    ch.declare_queue(after)
    ch.bind(before, x, "a.*")
    ch.publish(b"m", exchange=x, key="a.b", properties=_delayed(500, CC=["c"]))
    ch.unbind(before, x, "a.*")
    ch.bind(after, x, "c")
    bench.let_pass(0.8)
    assert (_ready(ch, before), _ready(ch, after)) == (0, 1)


def test_a_delayed_message_is_confirmed_and_not_returned(bench: Bench) -> None:
    ch = bench.channel()
    x = _exchange(bench, ch)
    ch.call(Confirm.Select(), Confirm.SelectOk)
    ch.publish(b"m", exchange=x, key="nowhere", mandatory=True, properties=_delayed(60_000))
    ch.expect(Basic.Ack)


def test_a_delay_begins_with_the_commit(bench: Bench) -> None:
    ch = bench.channel()
    x, queue = _exchange(bench, ch, "fanout"), bench.name()
    ch.declare_queue(queue)
    ch.bind(queue, x)
    ch.call(Tx.Select(), Tx.SelectOk)
    ch.publish(b"m", exchange=x, properties=_delayed(1000))
    bench.let_pass(1.2)
    ch.call(Tx.Commit(), Tx.CommitOk)
    assert _ready(ch, queue) == 0
    bench.let_pass(1.3)
    assert _ready(ch, queue) == 1


def test_the_time_to_live_begins_after_the_delay(bench: Bench) -> None:
    ch = bench.channel()
    x, queue = _exchange(bench, ch, "fanout"), bench.name()
    ch.declare_queue(queue)
    ch.bind(queue, x)
    properties = _delayed(1000)
    properties.expiration = "500"
    ch.publish(b"m", exchange=x, properties=properties)
    bench.let_pass(1.2)
    assert _ready(ch, queue) == 1
    bench.let_pass(0.6)
    assert _ready(ch, queue) == 0


def test_exchange_chain_delays_only_once(bench: Bench) -> None:
    ch = bench.channel()
    first, second, queue = _exchange(bench, ch), _exchange(bench, ch), bench.name()
    entry = bench.name("x")
    ch.declare_exchange(entry, "fanout")
    ch.declare_queue(queue)
    ch.bind_exchange(first, entry)
    ch.bind_exchange(second, first, "k")
    ch.bind(queue, second, "k")
    ch.publish(b"m", exchange=entry, key="k", properties=_delayed(1000))
    bench.let_pass(0.7)
    assert _ready(ch, queue) == 0
    bench.let_pass(0.6)
    message = ch.must_get(queue)
    assert isinstance(message.method, Basic.GetOk)
    assert message.method.exchange == entry


@pytest.mark.parametrize("arguments", [{}, {"x-delayed-type": 1}, {"x-delayed-type": "nope"}])
def test_invalid_delayed_type_is_rejected(bench: Bench, arguments: dict[str, object]) -> None:
    ch = bench.channel()
    declare = Exchange.Declare(
        exchange=bench.name("x"),
        exchange_type="x-delayed-message",
        arguments=arguments,
    )
    ch.fails(declare, 406)


def test_redeclaration_must_match_delayed_type(bench: Bench) -> None:
    ch = bench.channel()
    x = _exchange(bench, ch, "fanout")
    ch.declare_exchange(x, "x-delayed-message", arguments={"x-delayed-type": "fanout"})
    declare = Exchange.Declare(
        exchange=x, exchange_type="x-delayed-message", arguments={"x-delayed-type": "topic"}
    )
    ch.fails(declare, 406)


def test_deleting_exchange_drops_delayed_messages(bench: Bench) -> None:
    ch = bench.channel()
    x, queue = _exchange(bench, ch, "fanout"), bench.name()
    ch.declare_queue(queue)
    ch.publish(b"m", exchange=x, properties=_delayed(1000))
    ch.call(Exchange.Delete(exchange=x), Exchange.DeleteOk)
    ch.declare_exchange(x, "x-delayed-message", arguments={"x-delayed-type": "fanout"})
    ch.bind(queue, x)
    bench.let_pass(1.5)
    assert _ready(ch, queue) == 0


@pytest.mark.parametrize("clean", [True, False], ids=["clean", "unclean"])
def test_delayed_messages_survive_a_restart(memory_bench: Bench, clean: bool) -> None:
    ch = memory_bench.channel()
    arguments: dict[str, object] = {"x-delayed-type": "fanout"}
    ch.declare_exchange("x", "x-delayed-message", durable=True, arguments=arguments)
    ch.declare_queue("q", durable=True)
    ch.bind("q", "x")
    ch.confirm()
    for delay in (15_000, 90_000):
        properties = _delayed(delay)
        properties.delivery_mode = 2
        ch.publish(b"%d" % delay, exchange="x", properties=properties)
    ch.expect_confirms(2)
    memory_bench.advance(11)
    memory_bench.broker.restart(clean=clean)
    ch = memory_bench.channel()
    assert _ready(ch, "q") == 0
    memory_bench.advance(5)
    assert _ready(ch, "q") == 1
    memory_bench.broker.restart(clean=clean)
    ch = memory_bench.channel()
    assert _ready(ch, "q") == 1
    memory_bench.advance(75)
    assert ch.get_bodies("q") == [b"15000", b"90000"]
    memory_bench.advance(100)
    assert _ready(ch, "q") == 0
