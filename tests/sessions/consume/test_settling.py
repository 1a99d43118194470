"""A delivery tag can be settled only once, and only on its own channel."""

import pytest
from pamqp import base
from pamqp.commands import Basic

from amqbroker.errors import PRECONDITION_FAILED, ChannelException
from amqbroker.sessions.consume.settling import take_deliveries, unknown_delivery_tag
from tests.support.factories import make_channel, make_entry, make_queue
from tests.support.node import MemoryNode
from tests.support.peer import Channel


def test_take_deliveries_selects_by_tag_and_multiple_flag() -> None:
    channel, queue = make_channel(), make_queue()
    for tag in (1, 2, 4, 5):
        channel.unacked.add(make_entry(queue, tag, tag=tag))
    assert [entry.index for entry in take_deliveries(channel, 2, False)] == [2]
    assert [entry.index for entry in take_deliveries(channel, 4, True)] == [1, 4]
    assert [entry.index for entry in take_deliveries(channel, 0, True)] == [5]
    assert take_deliveries(channel, 0, True) == []


@pytest.mark.parametrize("tag", [0, 3, 6, -1, 2**63 - 1, -(2**63)])
@pytest.mark.parametrize("multiple", [True, False])
def test_an_unknown_delivery_tag_is_refused_and_settles_nothing(tag: int, multiple: bool) -> None:
    channel, queue = make_channel(), make_queue()
    for known in (1, 2, 4):
        channel.unacked.add(make_entry(queue, known, tag=known))
    if tag == 0 and multiple:
        return
    with pytest.raises(ChannelException) as caught:
        take_deliveries(channel, tag, multiple)
    assert caught.value.code == PRECONDITION_FAILED
    assert caught.value.explanation == f"unknown delivery tag {tag % 2**64}"
    assert channel.unacked.count == 3
    assert unknown_delivery_tag(tag).reply_text == caught.value.reply_text


def test_every_kind_of_settlement_restores_prefetch_credit(node: MemoryNode, ch: Channel) -> None:
    ch.declare_queue("q")
    for number in range(9):
        ch.publish(b"%d" % number, key="q")
    ch.qos(2)
    ch.consume("q")
    consumer = next(iter(node.core_channel(ch).consumers.values()))
    tags = [ch.expect_delivery().tag for _ in range(2)]
    ch.ack(tags[0])
    tags = [tags[1], ch.expect_delivery(b"2").tag]
    ch.reject(tags[0], requeue=False)
    tags = [tags[1], ch.expect_delivery(b"3").tag]
    ch.nack(tags[1], multiple=True, requeue=False)
    tags = [ch.expect_delivery(b"4").tag, ch.expect_delivery(b"5").tag]
    ch.ack(0, multiple=True)
    ch.expect_delivery(b"6")
    ch.expect_delivery(b"7")
    ch.send(Basic.Recover(requeue=True))
    ch.expect(Basic.RecoverOk)
    assert [ch.expect_delivery().body for _ in range(2)] == [b"6", b"7"]
    ch.expect_nothing("q")
    assert (consumer.unacked, node.queue("q").unacked_count) == (2, 2)


@pytest.mark.parametrize(
    "settle", [Basic.Ack(0, multiple=True), Basic.Nack(0, multiple=True, requeue=False)]
)
def test_settling_tag_zero_covers_only_deliveries_already_sent(
    node: MemoryNode, ch: Channel, settle: base.Frame
) -> None:
    """A delivery caused by a publish in the same turn stays unacked."""
    ch.declare_queue("q")
    ch.consume("q")
    ch.publish(b"1", key="q")
    ch.expect_delivery(b"1")
    node.paused = True
    ch.publish(b"2", key="q")
    ch.send(settle)
    node.paused = False
    second = ch.expect_delivery(b"2")
    assert node.queue("q").unacked_count == 1
    ch.ack(second.tag)
    ch.expect_nothing("q")
    assert node.queue("q").unacked_count == 0


def test_a_cancelled_consumers_deliveries_can_still_be_acked(node: MemoryNode, ch: Channel) -> None:
    ch.declare_queue("q")
    ch.fill("q", b"0", b"1")
    ch.qos(1)
    ch.consume("q", "t")
    tag = ch.expect_delivery(b"0").tag
    ch.cancel("t")
    ch.ack(tag)
    ch.expect_nothing("q")
    assert node.queue("q").line.ready.count == 1


def test_settling_deliveries_of_a_deleted_queue_has_no_effect(
    node: MemoryNode, ch: Channel
) -> None:
    """A new queue with the same name is not affected."""
    ch.declare_queue("q")
    ch.fill("q", b"0", b"1", b"2")
    tags = [ch.must_get("q").tag for _ in range(3)]
    ch.delete_queue("q")
    ch.declare_queue("q")
    ch.ack(tags[0])
    ch.nack(tags[1])
    ch.reject(tags[2])
    ch.expect_nothing("q")
    queue = node.queue("q")
    assert (queue.line.ready.count, queue.unacked_count) == (0, 0)
