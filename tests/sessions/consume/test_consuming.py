"""Broker state after basic.consume, basic.cancel, basic.get and basic.qos."""

import pytest
from pamqp.commands import Basic, Queue, Tx
from pamqp.common import FieldTable

from tests.support.messages import PERSISTENT, Message
from tests.support.node import MemoryNode, items
from tests.support.peer import Channel


def test_a_refused_consume_registers_no_consumer(node: MemoryNode, ch: Channel) -> None:
    ch.declare_queue("q", auto_delete=True)
    method = Basic.Consume(queue="q", consumer_tag="t", arguments={"x-priority": "high"})
    ch.fails(
        method,
        406,
        "PRECONDITION_FAILED - invalid arg 'x-priority' for queue 'q' in vhost '/': "
        '"expected integer, got longstr"',
    )
    assert not node.queue("q").consumers.had_consumer
    ch.consume("q", "t")
    ch.cancel("t")
    assert not ch.queue_exists("q")


def test_x_cancel_on_ha_failover_must_be_a_boolean(ch: Channel) -> None:
    ch.declare_queue("q")
    close = ch.fails(Basic.Consume(queue="q", arguments={"x-cancel-on-ha-failover": "yes"}), 406)
    assert "invalid arg 'x-cancel-on-ha-failover' for queue 'q'" in close.reply_text


def test_an_invalid_value_is_reported_before_an_unsupported_argument(ch: Channel) -> None:
    ch.declare_queue("q")
    arguments: FieldTable = {"x-stream-offset": "first", "x-priority": 1.0}
    close = ch.fails(Basic.Consume(queue="q", arguments=arguments), 406)
    assert "invalid arg 'x-priority'" in close.reply_text
    arguments["x-priority"] = 1
    close = ch.fails(Basic.Consume(queue="q", arguments=arguments), 406)
    assert "invalid arg 'x-stream-offset'" in close.reply_text


def test_a_consumer_tag_can_be_reused_after_a_cancel(node: MemoryNode, ch: Channel) -> None:
    ch.declare_queue("q")
    for _ in range(3):
        ch.consume("q", "t")
        ch.cancel("t")
    assert node.queue("q").consumers.all == []
    assert node.core_channel(ch).consumers == {}


def test_generated_consumer_tags_are_unique(ch: Channel) -> None:
    ch.declare_queue("q")
    assert len({ch.consume("q") for _ in range(50)}) == 50


def consume_within(ch: Channel, limit: int, messages: int) -> None:
    """Start a consumer under a global prefetch limit, and publish numbered messages."""
    ch.declare_queue("q")
    ch.qos(limit, global_=True)
    ch.consume("q")
    for number in range(messages):
        ch.publish(b"%d" % number, key="q")


def test_a_global_prefetch_of_zero_is_unlimited(node: MemoryNode, ch: Channel) -> None:
    consume_within(ch, 1, messages=5)
    ch.expect_delivery(b"0")
    ch.expect_nothing("q")
    ch.qos(0, global_=True)
    assert [ch.expect_delivery().body for _ in range(4)] == [b"1", b"2", b"3", b"4"]
    channel = node.core_channel(ch)
    assert (channel.global_prefetch_used, channel.prefetch_global) == (0, 0)
    ch.ack(0, multiple=True)
    ch.sync("q")
    assert channel.global_prefetch_used == 0


def test_a_lowered_global_prefetch_pauses_deliveries_until_enough_are_acked(ch: Channel) -> None:
    consume_within(ch, 4, messages=8)
    tags = [ch.expect_delivery().tag for _ in range(4)]
    ch.qos(2, global_=True)
    ch.ack(tags[0])
    ch.ack(tags[1])
    ch.expect_nothing("q")
    ch.ack(tags[2])
    ch.expect_delivery(b"4")
    ch.expect_nothing("q")


def test_a_global_prefetch_counts_unacked_gets_made_before_it_was_set(
    node: MemoryNode, ch: Channel
) -> None:
    ch.declare_queue("q")
    ch.fill("q", b"0", b"1", b"2", b"3")
    tag = ch.must_get("q").tag
    ch.qos(2, global_=True)
    ch.consume("q")
    ch.expect_delivery(b"1")
    ch.expect_nothing("q")
    ch.ack(tag)
    ch.expect_delivery(b"2")
    ch.expect_nothing("q")


def test_basic_get_works_while_a_consumer_is_at_its_prefetch_limit(
    node: MemoryNode, ch: Channel
) -> None:
    ch.declare_queue("q")
    ch.fill("q", b"0", b"1", b"2")
    ch.qos(1)
    ch.consume("q")
    first = ch.expect_delivery(b"0")
    message = ch.must_get("q")
    assert (message.body, message.tag) == (b"1", first.tag + 1)
    ch.ack(first.tag)
    ch.expect_delivery(b"2")


@pytest.mark.long
def test_the_output_buffer_of_a_stalled_consumer_is_bounded(node: MemoryNode, ch: Channel) -> None:
    """Once the consumer reads again, it gets every message in order."""
    ch.declare_queue("q")
    ch.fill("q", *[b"%d" % number + b"x" * 1000 for number in range(1500)])
    client = node.core_client(ch.peer)
    node.paused = True
    ch.send(Basic.Consume(queue="q", consumer_tag="slow", no_ack=True))
    node.settle()
    assert client.output_size_max <= client.output.size() <= client.output_size_max + 1200
    left = node.queue("q").line.ready.count
    assert left > 1000
    node.paused = False
    bodies = [item.body for item in items(ch) if isinstance(item, Message)]
    assert [int(body.rstrip(b"x")) for body in bodies] == list(range(1500))
    assert node.broker.clients_awaiting_space == 0


def test_a_stalled_consumer_does_not_block_other_consumers(node: MemoryNode, ch: Channel) -> None:
    fast = node.channel()
    ch.declare_queue("q")
    ch.fill("q", *[b"x" * 1000] * 1500)
    node.paused = True
    ch.send(Basic.Consume(queue="q", consumer_tag="slow", no_ack=True))
    fast.send(Basic.Consume(queue="q", consumer_tag="fast", no_ack=True))
    node.settle()
    while node.take_output(fast.peer):
        node.settle()
    assert node.queue("q").line.ready.count == 0
    slow_size = node.core_client(ch.peer).output.size()
    assert slow_size <= node.core_client(ch.peer).output_size_max + 1200


def test_deleting_a_queue_cancels_its_consumers_on_every_channel(
    node: MemoryNode, ch: Channel
) -> None:
    ch.declare_queue("q")
    other = node.channel()
    old = node.connect(capabilities={}).open_channel()
    for channel in (ch, other, old):
        channel.consume("q", "t")
    ch.send(Queue.Delete(queue="q"))
    ch.expect(Queue.DeleteOk)
    assert ch.expect(Basic.Cancel).consumer_tag == "t"
    assert other.expect(Basic.Cancel).nowait
    old.expect_nothing()
    for channel in (ch, other, old):
        assert node.core_channel(channel).consumers == {}
        channel.cancel("t")


# Requeues under a global prefetch limit. In RabbitMQ, the requeue and the freed credit reach the
# queue from two processes, nearly always in the order tested here.


def high_and_low(node: MemoryNode, limit: int) -> tuple[Channel, Channel]:
    """Return a high-priority consumer with a global prefetch, and a low-priority no-ack one."""
    ch, other = node.channel(), node.channel()
    ch.declare_queue("q")
    ch.qos(limit, global_=True)
    ch.consume("q", "high", arguments={"x-priority": 1})
    other.consume("q", "low", no_ack=True)
    return ch, other


@pytest.mark.parametrize("how", ["nack", "reject", "recover"])
def test_a_message_requeued_by_a_blocked_channel_goes_to_another_consumer(
    node: MemoryNode, how: str
) -> None:
    """The requeuing consumer has the higher priority, but regains its credit too late."""
    ch, other = high_and_low(node, 1)
    ch.publish(b"1", key="q")
    ch.publish(b"2", key="q")
    tag = ch.expect_delivery(b"1", tag="high").tag
    other.expect_delivery(b"2", tag="low")
    if how == "nack":
        ch.nack(tag)
    elif how == "reject":
        ch.reject(tag)
    else:
        ch.call(Basic.Recover(requeue=True), Basic.RecoverOk)
    assert other.expect_delivery(b"1", tag="low").redelivered
    ch.publish(b"3", key="q")
    ch.expect_delivery(b"3", tag="high")


def test_a_nacked_message_returns_to_the_high_priority_consumer_if_its_channel_never_blocked(
    node: MemoryNode,
) -> None:
    """The queue had no second message, so it never noticed that the channel was at its limit."""
    ch, _ = high_and_low(node, 1)
    ch.publish(b"1", key="q")
    ch.nack(ch.expect_delivery(b"1", tag="high").tag)
    assert ch.expect_delivery(b"1", tag="high").redelivered


def test_cancelling_a_channels_last_consumer_clears_its_blocked_state(node: MemoryNode) -> None:
    ch, other = node.channel(), node.channel()
    ch.declare_queue("q")
    ch.qos(1, global_=True)
    ch.consume("q", "first")
    ch.publish(b"1", key="q")
    ch.publish(b"2", key="q")
    tag = ch.expect_delivery(b"1").tag
    ch.wait_ready("q", 1)
    assert other.purge("q") == 1
    ch.cancel("first")
    ch.consume("q", "high", arguments={"x-priority": 1})
    other.consume("q", "low", no_ack=True)
    ch.nack(tag)
    assert ch.expect_delivery(b"1", tag="high").redelivered


def test_messages_requeued_by_a_blocked_channels_commit_go_to_other_consumers(
    node: MemoryNode,
) -> None:
    """This holds for every message, even if each was nacked individually."""
    ch, other = high_and_low(node, 2)
    ch.call(Tx.Select(), Tx.SelectOk)
    for body in (b"1", b"2", b"3"):
        other.publish(body, key="q")
    tags = [ch.expect_delivery(tag="high").tag for _ in range(2)]
    other.expect_delivery(b"3")
    for tag in tags:
        ch.nack(tag)
    ch.call(Tx.Commit(), Tx.CommitOk)
    other.expect_delivery(b"1")
    other.expect_delivery(b"2")


# Such a queue delivers immediately when it needs room for a new message.
FULL: FieldTable = {"x-max-length": 1, "x-overflow": "reject-publish"}


def test_consume_ok_precedes_deliveries_to_a_consumer_of_broker_events(ch: Channel) -> None:
    """The consumer's own `consumer.created` event is routed to its queue."""
    ch.declare_queue("events", arguments=FULL)
    ch.bind("events", "amq.rabbitmq.event", "#")
    ch.send(Basic.Consume(queue="events"))
    ch.expect(Basic.ConsumeOk)
    keys = [ch.expect_delivery().routing_key for _ in range(2)]
    assert keys == ["binding.created", "consumer.created"]


def test_a_cancelled_consumer_does_not_get_its_own_consumer_deleted_event(
    node: MemoryNode, ch: Channel
) -> None:
    other = node.channel()
    ch.declare_queue("events", arguments={**FULL, "x-single-active-consumer": True})
    ch.bind("events", "amq.rabbitmq.event", "consumer.deleted")
    ch.qos(1)
    ch.consume("events", "active")
    other.consume("events", "next")
    for body in (b"1", b"2"):
        other.publish(body, key="events")
    tag = ch.expect_delivery(b"1").tag
    node.paused = True
    ch.ack(tag)
    ch.send(Basic.Cancel(consumer_tag="active"))
    node.paused = False
    ch.expect_delivery(b"2", tag="active")
    ch.expect(Basic.CancelOk)
    other.expect_delivery(b"", tag="next")


@pytest.mark.parametrize("how", ["deliver", "get"])
def test_a_trace_copy_on_the_same_channel_gets_a_later_delivery_tag(
    node: MemoryNode, how: str
) -> None:
    """The original delivery is registered as unacked before its trace copy is delivered."""
    ch, other = node.channel(), node.channel()
    ch.declare_queue("copies", arguments=FULL)
    ch.bind("copies", "amq.rabbitmq.trace", "deliver.#")
    for queue in ("first", "q"):
        ch.declare_queue(queue)
    node.vhost().trace(True)
    if how == "deliver":
        ch.consume("q", "q")
    else:
        ch.publish(b"3", key="q")
    ch.qos(1)
    ch.consume("copies", "copies")
    for body in (b"1", b"2"):
        other.publish(body, key="first")
        other.must_get("first", no_ack=True)
    tag = ch.expect_delivery(b"1", tag="copies").tag
    node.paused = True
    if how == "deliver":
        ch.publish(b"3", key="q")
    ch.ack(tag)
    if how == "get":
        ch.send(Basic.Get(queue="q"))
    node.paused = False
    node.run()
    found = [item for item in items(ch) if isinstance(item, Message)]
    assert [message.body for message in found] == [b"3", b"2"]
    for message in found:
        ch.ack(message.tag)
    ch.sync()


@pytest.mark.parametrize("no_ack", [True, False])
def test_delivering_a_persisted_message_produces_a_complete_trace_copy(
    node: MemoryNode, ch: Channel, no_ack: bool
) -> None:
    """A no-ack delivery frees the message, so the copy must be made first."""
    for queue in ("copies", "q"):
        ch.declare_queue(queue, durable=True)
    ch.bind("copies", "amq.rabbitmq.trace", "deliver.#")
    for body in (b"1", b"2"):
        ch.publish(body, key="q", properties=PERSISTENT)
    ch.sync("q")
    node.vhost().trace(True)
    assert ch.must_get("q", no_ack=no_ack).body == b"1"
    ch.consume("q", no_ack=no_ack)
    ch.expect_delivery(b"2")
    node.vhost().trace(False)
    assert node.channel().get_bodies("copies") == [b"1", b"2"]


def test_a_trace_and_dead_letter_loop_terminates(node: MemoryNode, ch: Channel) -> None:
    """Trace copies are dead-lettered back to the traced queue.

    Each copy nests the headers of the previous one.
    """
    ch.declare_queue("q")
    back: FieldTable = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "q"}
    ch.declare_queue("copies", arguments={**back, "x-message-ttl": 0})
    ch.bind("copies", "amq.rabbitmq.trace", "deliver.q")
    node.vhost().trace(True)
    ch.consume("q", no_ack=True)
    ch.publish(b"m", key="q")
    node.run()
    found = [item for item in items(ch) if isinstance(item, Message)]
    assert 10 < len(found) < 64
    ch.sync()
