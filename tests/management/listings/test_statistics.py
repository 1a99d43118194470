"""Counters and rates in RabbitMQ's format."""

from amqbroker.management.listings.statistics import (
    CHANNEL_COUNTERS,
    READY_COUNT_INDEX,
    UNACKED_COUNT_INDEX,
    exchange_stats,
    length_rate,
    message_stats,
    samples,
)
from amqbroker.runtime.traffic import SAMPLE_INTERVAL_S, History, Traffic


def test_an_unused_object_has_no_message_stats():
    assert message_stats(Traffic(), 1) == {}
    assert exchange_stats(Traffic(), 1) == {}


def test_each_counter_has_a_details_field_with_its_rate():
    traffic = Traffic()
    traffic.history.add(1, traffic.counters(), 10)
    traffic.published, traffic.routed = 10, 20
    traffic.delivered, traffic.gets_no_ack = 5, 5
    traffic.history.add(2, traffic.counters(), 10)
    stats = message_stats(traffic, 2, CHANNEL_COUNTERS)
    assert stats["publish"] == 10
    assert stats["publish_details"] == {"rate": 10 / SAMPLE_INTERVAL_S}
    assert stats["deliver_get"] == 10
    assert stats["deliver_get_details"] == {"rate": 10 / SAMPLE_INTERVAL_S}
    assert stats["confirm"] == 0
    assert exchange_stats(traffic, 2) == {
        "publish_in": 10,
        "publish_in_details": {"rate": 10 / SAMPLE_INTERVAL_S},
        "publish_out": 20,
        "publish_out_details": {"rate": 20 / SAMPLE_INTERVAL_S},
    }


def test_queue_lengths_have_rates_and_samples():
    history = History()
    for moment, ready, unacked in ((1, 0, 0), (2, 10, 5)):
        history.add(moment, [*Traffic().counters(), ready, unacked], 10)
    assert length_rate(history, 2, "messages") == {"rate": 15 / SAMPLE_INTERVAL_S}
    assert samples(history, 2, (READY_COUNT_INDEX, UNACKED_COUNT_INDEX), 3) == [15, 0, 0]
