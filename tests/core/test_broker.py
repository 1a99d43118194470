"""The queue lifecycle: creation, use, expiry, deletion and the related cleanup."""

import pytest
from pamqp.commands import Basic, Queue

from amqbroker.queues.limits.idle_timeout import start_idle_timeout
from amqbroker.store.journal.journal import Journal
from tests.support.factories import make_broker
from tests.support.messages import PERSISTENT
from tests.support.node import MemoryNode
from tests.support.peer import Channel


def test_queue_ids_are_unique_and_increasing() -> None:
    broker = make_broker()
    vhost = broker.vhosts["/"]
    ids = [
        broker.create_queue(vhost, f"q{number}", number % 2 == 0, False, 0, {})[0].id
        for number in range(6)
    ]
    assert ids == sorted(set(ids))


def test_only_creating_a_durable_queue_waits_for_the_journal() -> None:
    broker = make_broker()
    vhost = broker.vhosts["/"]
    _, durable = broker.create_queue(vhost, "d", True, False, 0, {})
    _, transient = broker.create_queue(vhost, "t", False, False, 0, {})
    assert transient == 0
    assert durable > 0
    assert not broker.is_durable(durable)
    assert broker.is_durable(transient)


def test_no_position_becomes_durable_after_a_journal_failure() -> None:
    journal = Journal()
    broker = make_broker(journal)
    journal.failed("gone")
    _, position = broker.create_queue(broker.vhosts["/"], "q", True, False, 0, {})
    assert not broker.is_durable(position)


def test_an_unused_queue_is_deleted_after_x_expires(node: MemoryNode, ch: Channel) -> None:
    ch.declare_queue("q", arguments={"x-expires": 1000})
    node.advance(0.9)
    assert "q" in node.vhost().queues
    node.advance(0.2)
    assert "q" not in node.vhost().queues
    assert node.node.next_deadline() is None


@pytest.mark.parametrize("use", ["declare", "passive", "get"])
def test_a_declare_or_get_resets_the_queue_expiry_timer(
    node: MemoryNode, ch: Channel, use: str
) -> None:
    arguments = {"x-expires": 1000}
    ch.declare_queue("q", arguments=arguments)
    for _ in range(5):
        node.advance(0.7)
        if use == "get":
            assert ch.get("q") is None
        else:
            ch.declare_queue("q", passive=use == "passive", arguments=arguments)
    node.advance(0.9)
    assert "q" in node.vhost().queues
    node.advance(0.2)
    assert "q" not in node.vhost().queues


def test_publishing_does_not_reset_the_queue_expiry_timer(node: MemoryNode, ch: Channel) -> None:
    ch.declare_queue("q", arguments={"x-expires": 1000})
    node.advance(0.9)
    ch.publish(b"m", key="q")
    node.advance(0.2)
    assert not ch.queue_exists("q")


def test_a_queue_does_not_expire_while_it_has_a_consumer(node: MemoryNode, ch: Channel) -> None:
    ch.declare_queue("q", arguments={"x-expires": 1000})
    ch.consume("q", "t")
    node.advance(10.3)
    ch.cancel("t")
    node.advance(0.9)
    assert "q" in node.vhost().queues
    node.advance(0.2)
    assert "q" not in node.vhost().queues


def test_a_deleted_queues_expiry_does_not_affect_a_new_queue_of_that_name(
    node: MemoryNode, ch: Channel
) -> None:
    ch.declare_queue("q", arguments={"x-expires": 1000})
    node.advance(0.5)
    ch.delete_queue("q")
    ch.declare_queue("q")
    node.advance(10.0)
    assert ch.queue_exists("q")


def test_deleting_a_queue_cancels_its_x_expires_timer(node: MemoryNode, ch: Channel) -> None:
    """Otherwise the timer would keep the queue in memory for up to ten years."""
    for number in range(300):
        ch.declare_queue(f"q{number}", arguments={"x-expires": 315_360_000_000})
        ch.delete_queue(f"q{number}")
    assert node.node.next_deadline() is None
    assert len(node.broker.timers._heap) <= 200


def test_closing_a_channel_with_several_consumers_auto_deletes_the_queue(
    node: MemoryNode, ch: Channel
) -> None:
    other = node.channel()
    other.declare_queue("q", auto_delete=True)
    for _ in range(3):
        ch.consume("q")
    ch.close()
    assert not other.queue_exists("q")


def test_an_auto_delete_queue_stays_for_the_consumer_of_another_connection(
    node: MemoryNode, ch: Channel
) -> None:
    ch.declare_queue("q", auto_delete=True)
    other = node.channel()
    for channel in (ch, other):
        channel.qos(1)
        channel.consume("q", "t")
    ch.publish(b"m", key="q")
    ch.expect_delivery(b"m")
    ch.peer.drop()
    assert other.expect_delivery(b"m").redelivered
    other.cancel("t")
    assert not other.queue_exists("q")


def test_an_auto_delete_queue_that_never_had_a_consumer_is_kept(
    node: MemoryNode, ch: Channel
) -> None:
    ch.declare_queue("q", auto_delete=True)
    ch.fill("q", b"m")
    ch.must_get("q")
    ch.peer.drop()
    assert node.channel().get_bodies("q") == [b"m"]


def test_an_exclusive_queue_is_deleted_with_its_connection_not_its_channel(
    node: MemoryNode, ch: Channel
) -> None:
    ch.declare_queue("q", exclusive=True)
    exclusive = node.broker.exclusive_queues
    assert exclusive == {node.core_client(ch.peer).id: {node.queue("q").id: node.queue("q")}}
    ch.close()
    assert "q" in node.vhost().queues
    ch.peer.drop()
    assert "q" not in node.vhost().queues
    assert exclusive == {}


def test_a_deleted_exclusive_queue_is_not_deleted_again_on_disconnect(
    node: MemoryNode, ch: Channel
) -> None:
    """By the time of the disconnect, another client may have declared a queue with that name."""
    ch.declare_queue("q", exclusive=True)
    ch.delete_queue("q")
    other = node.channel()
    other.declare_queue("q")
    ch.peer.drop()
    assert other.queue_exists("q")


def test_deleting_a_queue_drops_its_messages_from_the_journal(
    node: MemoryNode, ch: Channel
) -> None:
    ch.declare_queue("q", durable=True)
    ch.fill("q", b"0", b"1", properties=PERSISTENT)
    ch.must_get("q")
    assert ch.call(Queue.Delete(queue="q"), Queue.DeleteOk).message_count == 1
    node.restart(clean=False)
    ch = node.channel()
    assert not ch.queue_exists("q")
    assert node.broker.vhosts["/"].queues == {}


def test_a_direct_reply_to_consumer_creates_no_queue(node: MemoryNode, ch: Channel) -> None:
    ch.send(Basic.Consume(queue="amq.rabbitmq.reply-to", no_ack=True, consumer_tag="t"))
    ch.expect(Basic.ConsumeOk)
    assert node.vhost().queues == {}


def test_wall_ms_reads_the_clock_on_every_call() -> None:
    broker = make_broker()
    broker.now = 2.5
    assert broker.wall_ms() == 2_500
    broker.context.wall_clock.source = iter([1_002.5, 1_000.25]).__next__
    assert [broker.wall_ms(), broker.wall_ms()] == [1_002_500, 1_000_250]


def test_a_turn_creates_a_limited_number_of_a_connections_queues(node, ch):
    """Creating a queue costs much more than the method that asks for it."""
    node.paused = True
    for number in range(300):
        ch.send(Queue.Declare(queue=f"q{number}", nowait=True))
    node.hand_over()
    counts = [0, len(node.vhost().queues)]
    while node.node.has_work():
        node.node.end_turn(node.now)
        counts.append(len(node.vhost().queues))
    node.paused = False
    assert counts[-1] == 300
    assert max(map(int.__sub__, counts[1:], counts, strict=False)) <= 100


def test_a_deleted_queue_starts_no_expiry_that_would_delete_its_successor(node, ch):
    ch.declare_queue("q", arguments={"x-expires": 1000})
    vhost = node.broker.vhosts["/"]
    deleted = vhost.queues["q"]
    ch.delete_queue("q")
    start_idle_timeout(deleted)
    ch.declare_queue("q")
    node.advance(2)
    assert ch.queue_exists("q")
