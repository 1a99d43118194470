"""Sampled traffic statistics and message wait times."""

from hypothesis import given
from hypothesis import strategies as st

from amqbroker.runtime.traffic import BUCKET_BOUNDS_S, History, WaitHistogram


def test_a_history_returns_the_value_and_increase_at_each_sample():
    history = History()
    assert history.value_at(5, 0) == 0
    for moment, published in ((10, 3), (11, 7), (14, 9)):
        history.add(moment, [published, 1], 100)
    found = {moment: history.value_at(moment, 0) for moment in (9, 10, 11, 12, 13, 14, 99)}
    assert found == {9: 3, 10: 3, 11: 7, 12: 7, 13: 7, 14: 9, 99: 9}
    assert [history.increase_at(moment, 0) for moment in (10, 11, 12, 14)] == [0, 4, 0, 2]


@given(st.lists(st.integers(-(2**63), 2**63 - 1) | st.integers(-130, 130), max_size=30))
def test_a_sample_keeps_counters_of_any_size(values):
    history = History()
    history.add(1, values, 100)
    assert [history.value_at(1, index) for index in range(len(values))] == values


def test_an_all_zero_history_shares_its_storage_until_a_value_changes():
    history, other = History(), History()
    for moment in range(10, 15):
        history.add(moment, [0, 0], 100)
    assert history._rows is other._rows
    history.add(15, [7, 0], 100)
    assert [history.increase_at(moment, 0) for moment in (13, 14, 15, 16)] == [0, 0, 7, 0]
    assert other._rows == []
    for moment in range(16, 40):
        history.add(moment, [moment, 0], 10)
    assert [history.value_at(moment, 0) for moment in (9, 29, 30)] == [29, 29, 30]


def test_a_history_drops_old_samples_but_keeps_the_current_value():
    history = History()
    for moment in range(100):
        history.add(moment, [moment // 50], 10)
    assert len(history._rows) == 1
    assert history.value_at(99, 0) == 1
    for moment in range(100, 200):
        history.add(moment, [moment], 10)
    assert len(history._rows) == 11
    assert [history.value_at(moment, 0) for moment in (189, 190, 199)] == [189, 190, 199]


def test_wait_times_are_counted_in_histogram_buckets():
    waits = WaitHistogram()
    for seconds in (0.0, 0.001, 0.002, 7200.0):
        waits.add(seconds)
    assert waits.counts[:2] == [2, 1]
    assert waits.counts[len(BUCKET_BOUNDS_S)] == 1
    assert sum(waits.counts) == 4
    assert waits.seconds == 7200.003
