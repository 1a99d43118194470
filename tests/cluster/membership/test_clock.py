"""Nodes adopt the controller's wall-clock time, however much its messages are delayed."""

import pytest

from amqbroker.cluster.membership.clock import REQUESTS_MAX, ClockComparison
from tests.support.cluster.access import broker
from tests.support.cluster.memory import MemoryCluster


def ahead_ms(cluster):
    return broker(cluster, "b").wall_ms() - broker(cluster, "a").wall_ms()


@pytest.mark.parametrize("off_s", [0, 0.3, -0.3, 2, -2, 3600, -3600])
def test_a_late_greeting_does_not_set_the_clock_wrong(off_s):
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


@pytest.mark.parametrize(("controller_s", "correction_s"), [(9, -1), (10, 0), (12, 0), (15, 3)])
def test_the_clock_moves_by_the_least_that_explains_the_answer(controller_s, correction_s):
    clock = ClockComparison()
    clock.restart()
    assert clock.correction_s(clock.start_request(10.0), controller_s, 12.0) == correction_s


def test_an_answer_from_before_the_last_greeting_is_ignored():
    clock = ClockComparison()
    clock.restart()
    old = clock.start_request(10.0)
    clock.restart()
    assert clock.correction_s(old, 10.0, 20.0) == 0
    clock.start_request(20.0)
    assert clock.correction_s(old, 10.0, 20.0) == 0
    assert not clock.is_request_due()


@pytest.mark.parametrize(("round_trip_s", "questions"), [(0.001, 1), (0.5, REQUESTS_MAX)])
def test_a_node_asks_until_an_answer_comes_quickly(round_trip_s, questions):
    clock = ClockComparison()
    clock.restart()
    asked = 0
    while clock.is_request_due():
        clock.correction_s(clock.start_request(1.0), 1.0, 1.0 + round_trip_s)
        asked += 1
    assert asked == questions
