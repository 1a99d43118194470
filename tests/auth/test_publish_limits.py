"""Publish rate limits, tested with a simulated clock."""

import pytest

from amqbroker.auth.publish_limits import NO_LIMIT, PublishLimit


def published(limit, size, seconds, step=0.01):
    """Return how many messages of this size the limit admits, starting at time 100."""
    count = 0
    for tick in range(round(seconds / step)):
        while limit.has_allowance(100.0 + tick * step) and count < 10**5:
            limit.count(size, 100.0 + tick * step)
            count += 1
    return count


@pytest.mark.parametrize(
    ("messages", "size", "expected"),
    [(50, NO_LIMIT, 500), (NO_LIMIT, 1000, 100), (50, 1000, 100), (50, 10**6, 500), (0, 5, 0)],
)
def test_throughput_matches_the_message_and_byte_rate_limits(messages, size, expected):
    limit = PublishLimit()
    limit.change(messages, size, 100.0)
    assert published(limit, 100, 10.0) == pytest.approx(expected, abs=2)


def test_a_burst_may_use_one_second_of_unused_allowance():
    limit = PublishLimit()
    limit.change(50, NO_LIMIT, 0.0)
    assert published(limit, 100, 0.01) == pytest.approx(50, abs=1)


def test_a_large_message_delays_the_next_publish():
    limit = PublishLimit()
    limit.change(NO_LIMIT, 1000, 100.0)
    limit.count(5000, 100.0)
    assert not limit.has_allowance(104.9)
    assert limit.has_allowance(105.0)


def test_changing_a_publish_rate_limit_forgets_earlier_excess_traffic():
    limit = PublishLimit()
    limit.change(NO_LIMIT, 1000, 100.0)
    limit.count(10**9, 100.0)
    limit.change(NO_LIMIT, 2000, 101.0)
    assert limit.has_allowance(101.0)
    limit.change(NO_LIMIT, NO_LIMIT, 101.0)
    assert not limit.is_limited()
