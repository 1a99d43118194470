"""The internal queues, with rounded TTLs, that hold the messages of delayed exchanges."""

import pytest
from hypothesis import given
from hypothesis import strategies as st
from pamqp.commands import Basic, Queue

from amqbroker.exchanges.delayed import DELAY_MS_MAX
from amqbroker.message import Message
from amqbroker.queues.delayed_exchange.delays import round_delay
from amqbroker.wire.properties import encode_header
from tests.support.census import recount
from tests.support.node import MemoryNode
from tests.support.peer import Channel
from tests.support.queues.delays import declare_later
from tests.support.queues.paging import PagingNode


def _delayed(ms: int) -> Basic.Properties:
    return Basic.Properties(headers={"x-delay": ms}, delivery_mode=2)


def _declare(ch: Channel, **arguments: int | str) -> None:
    ch.declare_exchange(
        "x", "x-delayed-message", durable=True, arguments={"x-delayed-type": "fanout"}
    )
    named = {f"x-{key.replace('_', '-')}": value for key, value in arguments.items()}
    ch.declare_queue("q", durable=True, arguments=named)
    ch.bind("q", "x")


def _ready(ch: Channel) -> int | None:
    return ch.declare_queue("q", passive=True).message_count


def _waiting(node: MemoryNode) -> dict[int, int]:
    """Return the number of delayed messages by the TTL of their delay queue."""
    queues = node.broker.vhosts["/"].delay_queues
    return {ttl: int(queue.waiting_count()) for (_, ttl), queue in queues.items()}


@given(delay=st.integers(1, DELAY_MS_MAX))
def test_any_delay_splits_into_at_most_ten_rounded_steps(delay: int) -> None:
    steps = 0
    while delay > 0:
        step = round_delay(delay)
        assert len(str(step).rstrip("0")) == 1
        assert step <= delay + delay // 64 + 1
        # A timer may be late.
        delay -= step - 1 if step < delay else step
        steps += 1
    assert steps <= 10


@pytest.mark.parametrize(("delay", "ttl"), [(5000, 5000), (4990, 5000), (4500, 4000), (1, 2)])
def test_a_delay_is_rounded_to_the_ttl_of_a_delay_queue(delay: int, ttl: int) -> None:
    assert round_delay(delay) == ttl


def test_a_delay_that_spans_several_delay_queues_ends_on_time() -> None:
    node = MemoryNode()
    ch = node.channel()
    _declare(ch)
    ch.publish(exchange="x", properties=_delayed(12_345))
    assert _ready(ch) == 0
    assert _waiting(node) == {10_000: 1}
    node.advance(12.3)
    assert _ready(ch) == 0
    node.advance(0.05)
    assert _ready(ch) == 1
    assert set(_waiting(node).values()) == {0}


def test_delayed_messages_are_paged_out_and_survive_a_restart() -> None:
    node = PagingNode()
    ch = node.channel()
    _declare(ch)
    bodies = [b"%04d" % number + bytes(500) for number in range(200)]
    for body in bodies:
        ch.publish(body, exchange="x", properties=_delayed(20_000))
    assert _ready(ch) == 0
    (queue,) = node.broker.vhosts["/"].delay_queues.values()
    assert queue.line.ready.on_disk_count > 100
    node.restart(clean=True)
    ch = node.channel()
    node.advance(21)
    assert ch.get_bodies("q") == bodies


def test_a_delayed_message_refused_by_a_full_queue_is_retried() -> None:
    node = MemoryNode()
    ch = node.channel()
    _declare(ch, max_length=1, overflow="reject-publish")
    for body in (b"1", b"2"):
        ch.publish(body, exchange="x", properties=_delayed(1000))
    node.advance(2)
    assert ch.must_get("q", no_ack=True).body == b"1"
    node.advance(2)
    assert ch.get_bodies("q") == [b"2"]


def test_delay_queues_are_hidden_from_clients_and_policies() -> None:
    node = MemoryNode()
    ch = node.channel()
    _declare(ch)
    ch.publish(exchange="x", properties=_delayed(1000))
    assert _ready(ch) == 0
    (queue,) = node.broker.vhosts["/"].delay_queues.values()
    ch.publish(key=queue.name, mandatory=True)
    assert ch.expect_return().method.reply_code == 312
    ch.fails(Basic.Get(queue=queue.name), 404)
    ch.fails(Queue.Purge(queue=queue.name), 404)
    assert recount(node.broker).totals([node.vhost()])["queues"] == 1


def test_deleting_a_delayed_exchange_deletes_its_delayed_messages() -> None:
    node = MemoryNode()
    ch = node.channel()
    _declare(ch)
    ch.publish(exchange="x", properties=_delayed(1000))
    assert _ready(ch) == 0
    broker = node.broker
    broker.vhosts["/"].remove_exchange(broker.vhosts["/"].exchanges["x"])
    node.run()
    assert _waiting(node) == {}
    node.restart(clean=True)
    assert _waiting(node) == {}
    assert node.broker.memory_bytes == 0


def test_each_due_message_is_routed_with_the_current_bindings() -> None:
    node = MemoryNode()
    ch = declare_later(node.channel())
    ch.declare_queue("other")

    def targets(**headers: list[str]) -> list[str]:
        ch.publish(exchange="later", key="q", headers={"x-delay": 10, **headers})
        node.advance(0.1)
        return [name for name in ("q", "other") if ch.get_bodies(name)]

    ch.bind("other", "later", "copy")
    assert targets() == ["q"]
    assert targets(CC=["copy"]) == targets(BCC=["copy"]) == ["q", "other"]
    assert targets() == ["q"]
    ch.bind("other", "later", "q")
    assert targets() == ["q", "other"]
    ch.delete_queue("other")
    ch.declare_queue("other")
    assert targets() == ["q"]


def test_due_messages_with_one_key_are_routed_by_their_own_headers() -> None:
    node = MemoryNode()
    ch = declare_later(node.channel(), "headers")
    ch.declare_queue("red")
    ch.bind("red", "later", "", arguments={"colour": "red"})
    for colour in ("red", "blue", "red"):
        ch.publish(colour.encode(), exchange="later", headers={"x-delay": 10, "colour": colour})
    node.advance(0.1)
    assert ch.get_bodies("red") == [b"red", b"red"]


def test_a_stored_message_without_a_deadline_does_not_change_the_route_of_others() -> None:
    node = MemoryNode()
    ch = declare_later(node.channel())
    ch.publish(b"2", exchange="later", key="q", headers={"x-delay": 100})
    (queue,) = node.vhost().delay_queues.values()
    header = encode_header(1, {"headers": {"x-delay": 500}})
    stored = queue.line.ready.head().message
    queue.line.append(Message(0, stored.address, 0, header, b"1", False), node.broker.wall_ms())
    ch.publish(b"3", exchange="later", key="q", headers={"x-delay": 200})
    node.advance(0.3)
    assert ch.get_bodies("q") == [b"2", b"3"]
    node.advance(0.4)
    assert ch.get_bodies("q") == [b"1"]
