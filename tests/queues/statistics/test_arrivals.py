"""Tracking of arrival times, which gives the age of a queue's oldest message."""

from hypothesis import given
from hypothesis import strategies as st

from amqbroker.queues.statistics.arrivals import MERGE_INTERVAL, ArrivalTimes


@given(st.lists(st.tuples(st.integers(0, 5), st.integers(0, 5)), max_size=MERGE_INTERVAL))
def test_message_age_is_exact_while_the_number_of_arrival_checkpoints_is_below_the_limit(steps):
    """Each generated step enqueues some messages and dequeues some."""
    arrivals = ArrivalTimes()
    first = last = 0
    came = []
    for now, (more, fewer) in enumerate(steps):
        came += [now] * more
        last += more
        first = min(first + fewer, last)
        arrivals.record(float(now), first, last)
        assert arrivals.age(99.0, first) == (99.0 - came[first] if first < last else 0.0)


def test_a_messages_age_counts_from_the_first_sample_that_saw_it():
    arrivals = ArrivalTimes()
    arrivals.record(10.0, 0, 3)
    arrivals.record(20.0, 0, 3)
    arrivals.record(30.0, 0, 8)
    assert arrivals.age(40.0, 0) == 30.0
    assert arrivals.age(40.0, 3) == 10.0
    assert arrivals.age(40.0, 8) == 0.0


def test_an_empty_line_reports_an_age_of_zero():
    arrivals = ArrivalTimes()
    arrivals.record(10.0, 0, 3)
    arrivals.record(20.0, 3, 3)
    assert arrivals.age(30.0, 3) == 0.0


def test_idle_samples_do_not_evict_arrival_checkpoints():
    arrivals = ArrivalTimes()
    for moment in range(1, 2000):
        arrivals.record(float(moment), 0, min(moment, 5))
    assert [arrivals.age(2000.0, index) for index in range(6)] == [1999, 1998, 1997, 1996, 1995, 0]


def test_checkpoints_are_bounded_and_the_oldest_is_kept():
    arrivals = ArrivalTimes()
    for moment in range(1, 1000):
        arrivals.record(float(moment), 0, moment)
    assert arrivals.count() < 350
    assert arrivals.age(1000.0, 0) == 999.0
    for first in range(999):
        exact = 1000.0 - (first + 1)
        assert 0.99 * exact <= arrivals.age(1000.0, first) <= exact


def test_an_old_unacked_message_does_not_distort_the_age_of_ready_ones() -> None:
    """One message arrives per second and waits 30 s. Message 20 stays unacknowledged."""
    arrivals = ArrivalTimes()
    for now in range(5000):
        first = max(now - 30, 0)
        arrivals.record(float(now), min(first, 20), now + 1)
    assert (arrivals.age(4999.0, 4969), arrivals.age(4999.0, 20)) == (30, 4979)


def test_the_bounds_enclose_every_age_in_a_long_backlog():
    times = ArrivalTimes()
    for index in range(5000):
        times.record(5.0 * index, 0, index + 1)
    now = 5.0 * 5000
    for index in range(5000):
        assert times.age(now, index) <= now - 5.0 * index <= times.age_max(now, index)
    # An idle period does not make later messages look old.
    times.record(2 * now, 0, 5000)
    times.record(3 * now, 0, 5001)
    assert times.age_max(3 * now, 5000) == 0
