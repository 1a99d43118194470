"""Prefetch and output buffer limits of a consumer."""

from amqbroker.queues.consumers import UNLIMITED
from amqbroker.sessions.consume.consumer import ChannelConsumer
from tests.support.factories import make_channel, make_entry, make_queue


def test_consumer_and_channel_prefetch_limits_both_apply() -> None:
    channel, queue = make_channel(), make_queue()
    consumer = ChannelConsumer(channel, queue, "t", False, False, 0, 2, {})
    greedy = ChannelConsumer(channel, queue, "u", True, False, 0, 2, {})
    channel.prefetch_global = 3
    channel.global_prefetch_used = 2
    assert (consumer.available_credit(), greedy.available_credit()) == (1, 1), (
        "what the channel's limit leaves"
    )
    assert consumer.can_take()
    consumer.send(make_entry(queue, 0))
    assert (consumer.unacked, channel.global_prefetch_used, queue.unacked_count) == (1, 3, 1)
    assert not consumer.can_take(), "the channel's limit"
    channel.prefetch_global = 0
    assert (consumer.available_credit(), greedy.available_credit()) == (1, UNLIMITED)
    assert consumer.can_take()
    consumer.send(make_entry(queue, 1))
    assert not consumer.can_take(), "its own limit"
    assert consumer.available_credit() == 0
    assert greedy.can_take(), "without acks there is no limit"
    greedy.send(make_entry(queue, 2))
    assert (greedy.unacked, channel.unacked.count, channel.next_delivery_tag) == (0, 2, 4)


def test_a_full_output_buffer_blocks_even_a_no_ack_consumer() -> None:
    channel, queue = make_channel(), make_queue()
    consumer = ChannelConsumer(channel, queue, "t", True, False, 0, 0, {})
    channel.client.output_size_max = 100
    sent = 0
    while consumer.can_take():
        consumer.send(make_entry(queue, sent))
        sent += 1
    assert channel.client.output.size() >= 100
    assert 0 < sent < 10
