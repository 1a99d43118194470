"""Retry delays for requeued messages."""

import pytest
from pamqp.commands import Basic, Queue

from .marks import differs_on_reference

DIFFERS = differs_on_reference("it came with RabbitMQ 4.3")
PERSISTENT = Basic.Properties(delivery_mode=2)


def declare(bench, **arguments):
    """Declare a queue whose retry delay starts at one second."""
    ch = bench.channel()
    queue = bench.name()
    arguments = {"delayed_retry_type": "all", "delayed_retry_min": 1000, **arguments}
    arguments = {f"x-{name.replace('_', '-')}": value for name, value in arguments.items()}
    ch.declare_queue(queue, durable=True, arguments=arguments)
    return ch, queue


def comes_after(bench, ch, queue, seconds):
    """Assert that the next message becomes ready after `seconds`, and return it."""
    bench.advance(seconds - 0.1)
    assert ch.get(queue) is None
    bench.advance(0.2)
    return ch.must_get(queue)


@DIFFERS
def test_backoff_grows_until_the_message_is_dead_lettered(memory_bench):
    bench = memory_bench
    dead = bench.name()
    ch, queue = declare(
        bench,
        delayed_retry_max=60_000,
        delivery_limit=5,
        dead_letter_exchange="",
        dead_letter_routing_key=dead,
    )
    ch.declare_queue(dead)
    ch.fill(queue, b"1")
    message = ch.must_get(queue)
    for number in range(1, 6):
        ch.nack(message.tag)
        message = comes_after(bench, ch, queue, number)
        assert message.redelivered
        assert message.headers == {"x-delivery-count": number, "x-acquired-count": number}
    ch.nack(message.tag)
    ch.wait_ready(dead, 1)
    assert ch.must_get(dead).headers["x-death"][0]["reason"] == "delivery_limit"


@DIFFERS
def test_retried_message_is_overtaken_then_regains_its_position(memory_bench):
    bench = memory_bench
    ch, queue = declare(bench, single_active_consumer=True)
    ch.fill(queue, b"1", b"2", b"3")
    ch.qos(1)
    ch.consume(queue)
    ch.nack(ch.expect_delivery(b"1").tag)
    second = ch.expect_delivery(b"2")
    bench.advance(1.1)
    ch.ack(second.tag)
    ch.ack(ch.expect_delivery(b"1").tag)
    ch.expect_delivery(b"3")


def _close(ch, tag):
    ch.close()


def _lose(ch, tag):
    ch.peer.drop()


@DIFFERS
@pytest.mark.parametrize(
    ("kind", "give_back", "waits"),
    [
        ("failed", lambda ch, tag: ch.reject(tag), True),
        ("failed", _close, True),
        ("failed", _lose, True),
        ("failed", lambda ch, tag: ch.nack(tag), False),
        ("failed", lambda ch, tag: ch.call(Basic.Recover(requeue=True), Basic.RecoverOk), False),
        ("returned", lambda ch, tag: ch.reject(tag), False),
        ("returned", _lose, False),
        ("returned", lambda ch, tag: ch.nack(tag), True),
        ("returned", lambda ch, tag: ch.nack(tag, multiple=True), True),
        ("returned", lambda ch, tag: ch.call(Basic.Recover(requeue=True), Basic.RecoverOk), True),
    ],
)
def test_retry_type_selects_which_requeues_are_delayed(memory_bench, kind, give_back, waits):
    ch, queue = declare(memory_bench, delayed_retry_type=kind)
    ch.fill(queue, b"1")
    other = memory_bench.channel()
    give_back(other, other.must_get(queue).tag)
    memory_bench.advance(0.5)
    assert (ch.get(queue) is None) == waits
    memory_bench.advance(0.6)
    assert (ch.get(queue) is not None) == waits


@DIFFERS
def test_messages_of_a_lost_consumer_are_retried_in_order(memory_bench):
    bench = memory_bench
    ch, queue = declare(bench, delayed_retry_type="failed")
    bodies = [b"%d" % number for number in range(10)]
    ch.fill(queue, *bodies)
    other = bench.channel()
    other.qos(3)
    other.consume(queue)
    for body in bodies[:3]:
        other.expect_delivery(body)
    other.peer.drop()
    bench.advance(0.1)
    assert ch.get_bodies(queue) == bodies[3:]
    bench.advance(1.1)
    assert ch.get_bodies(queue) == bodies[:3]


@DIFFERS
def test_backoff_does_not_outlast_the_ttl(memory_bench):
    bench = memory_bench
    dead = bench.name()
    ch, queue = declare(
        bench,
        delayed_retry_min=10_000,
        dead_letter_exchange="",
        dead_letter_routing_key=dead,
    )
    ch.declare_queue(dead)
    ch.fill(queue, b"1", properties=Basic.Properties(expiration="1000"))
    ch.nack(ch.must_get(queue).tag)
    bench.advance(0.9)
    assert ch.get(dead) is None
    bench.advance(0.2)
    assert ch.must_get(dead).headers["x-death"][0]["reason"] == "expired"


@DIFFERS
def test_default_retry_limit_needs_a_dead_letter_exchange(memory_bench):
    bench = memory_bench
    for arguments, attempts in (({"dead_letter_exchange": "nowhere"}, 21), ({}, 30)):
        ch, queue = declare(bench, delayed_retry_min=1, **arguments)
        ch.fill(queue, b"1")
        found = 0
        while found < 30 and (message := ch.get(queue)) is not None:
            found += 1
            ch.nack(message.tag)
            bench.advance(0.1)
        assert found == attempts


@DIFFERS
def test_purge_and_if_empty_include_delayed_messages(memory_bench):
    ch, queue = declare(memory_bench)
    ch.fill(queue, b"1", b"2")
    ch.nack(ch.must_get(queue).tag)
    ch.must_get(queue)
    ch.wait_ready(queue, 0)
    memory_bench.channel().fails(Queue.Delete(queue=queue, if_empty=True), 406)
    assert ch.purge(queue) == 1
    memory_bench.advance(2.0)
    assert ch.get(queue) is None


@DIFFERS
def test_restart_keeps_backoff_and_delivery_counts(memory_bench):
    bench = memory_bench
    ch, queue = declare(bench, delayed_retry_min=10_000)
    ch.fill(queue, b"1", properties=PERSISTENT)
    ch.nack(ch.must_get(queue).tag)
    assert ch.get(queue) is None
    bench.advance(0.1)
    bench.broker.restart(clean=False)
    ch = bench.channel()
    assert ch.get(queue) is None
    bench.advance(10.0)
    assert ch.must_get(queue).headers == {"x-delivery-count": 1, "x-acquired-count": 1}
