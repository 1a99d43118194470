"""The detection of input bursts, whose journal batches may be written on the event loop.

That is allowed only when a burst has ended and comes from the only active client.
"""

import pytest

from amqbroker.server.bursts import BURST_BYTES_MAX, BURST_BYTES_MIN, SOLE_BURSTS_MIN, Bursts


def send_burst(bursts, size=BURST_BYTES_MIN):
    """Send a burst from connection 1, and start a batch in the next turn."""
    bursts.record_traffic(1, size)
    bursts.end_turn()
    return bursts.start_batch()


def with_sole_client():
    bursts = Bursts()
    assert not any(send_burst(bursts) for _ in range(SOLE_BURSTS_MIN - 1))
    assert send_burst(bursts)
    return bursts


@pytest.mark.parametrize("input_bytes", [0, 8])
def test_traffic_from_another_client_resets_the_burst_count(input_bytes):
    bursts = with_sole_client()
    bursts.record_traffic(2, input_bytes)
    assert not any(send_burst(bursts) for _ in range(SOLE_BURSTS_MIN - 1))
    assert send_burst(bursts)


@pytest.mark.parametrize("size", [BURST_BYTES_MIN - 1, BURST_BYTES_MAX])
def test_input_below_or_above_the_size_limits_is_not_a_burst(size):
    assert not send_burst(with_sole_client(), size)


def test_a_burst_ends_with_the_first_turn_that_has_little_input():
    bursts = with_sole_client()
    bursts.record_traffic(1, BURST_BYTES_MIN)
    assert bursts.is_arriving()
    assert not bursts.start_batch()
    bursts.end_turn()
    assert not bursts.is_arriving()
