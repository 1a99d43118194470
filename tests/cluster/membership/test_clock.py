"""Nodes adopt the controller's wall-clock time, however much its messages are delayed."""

import pytest

from amqbroker.cluster.membership.clock import REQUESTS_MAX, ClockComparison
from tests.support.cluster.access import broker
from tests.support.cluster.memory import MemoryCluster


def ahead_ms(cluster):
    return broker(cluster, "b").wall_ms() - broker(cluster, "a").wall_ms()


@pytest.mark.parametrize("off_s", [0, 0.3, -0.3, 2, -2, 3600, -3600])
def test_a_delayed_hello_does_not_skew_the_clock(off_s):
    cluster = MemoryCluster()
    node = cluster.nodes["b"]
    node.stop()
    cluster.advance(1.0)
    node.clock_set_s = off_s
    cluster.late = {("a", "b")}
    node.start()
    cluster.advance(0.8)
    cluster.late = set()
    cluster.advance(0.5)
    assert abs(ahead_ms(cluster)) <= 2


@pytest.mark.parametrize("delay_s", [1.0, 25.0])
def test_a_hello_never_sets_the_clock_back_by_its_delay(delay_s):
    cluster = MemoryCluster()
    cluster.nodes["b"].node.cluster._adopt_time(
        "a", broker(cluster, "a").wall_ms() / 1000 - delay_s
    )
    assert abs(ahead_ms(cluster)) <= 2


@pytest.mark.parametrize(("controller_s", "correction_s"), [(9, -1), (10, 0), (12, 0), (15, 3)])
def test_the_clock_correction_is_the_smallest_that_fits_the_round_trip(controller_s, correction_s):
    clock = ClockComparison()
    clock.restart()
    assert clock.correction_s(clock.start_request(10.0), controller_s, 12.0) == correction_s


def test_a_time_reply_from_before_the_last_hello_is_ignored():
    clock = ClockComparison()
    clock.restart()
    old = clock.start_request(10.0)
    clock.restart()
    assert clock.correction_s(old, 10.0, 20.0) == 0
    clock.start_request(20.0)
    assert clock.correction_s(old, 10.0, 20.0) == 0
    assert not clock.is_request_due()


@pytest.mark.parametrize(("round_trip_s", "questions"), [(0.001, 1), (0.5, REQUESTS_MAX)])
def test_time_requests_repeat_until_a_round_trip_is_fast(round_trip_s, questions):
    clock = ClockComparison()
    clock.restart()
    asked = 0
    while clock.is_request_due():
        clock.correction_s(clock.start_request(1.0), 1.0, 1.0 + round_trip_s)
        asked += 1
    assert asked == questions
