"""The fault injection suite (interop/failures) detects violated guarantees."""

import pytest

from interop.failures.promises import Deliveries, Groups, Retries, check_exactly_once
from interop.failures.record import Pulse, Record, make_body


@pytest.fixture
def record():
    """A record of three confirmed publishes from one connection to the queue `q`."""
    record = Record()
    for number in (1, 2, 3):
        record.publish((1, number), "q")
        record.confirm((1, number))
    return record


def test_ordered_single_deliveries_cause_no_problem(record):
    last = {}
    for number in (1, 2, 3):
        record.deliver(make_body((1, number)), "q", False, last)
    assert record.problems == []
    assert record.awaited(["q"]) == []


def test_an_undelivered_confirmed_message_is_still_awaited(record):
    record.deliver(make_body((1, 1)), "q", False, {})
    assert record.awaited(["q"]) == [(1, 2), (1, 3)]


def test_a_duplicate_without_the_redelivered_flag_is_reported(record):
    record.deliver(make_body((1, 1)), "q", True, {})
    record.deliver(make_body((1, 1)), "q", False, {})
    assert record.problems == []
    record.deliver(make_body((1, 1)), "q", False, {})
    assert "does not say redelivered" in record.problems[0]


def test_unknown_altered_and_misrouted_messages_are_reported(record):
    record.deliver(make_body((7, 1)), "q", False, {})
    record.deliver(make_body((1, 1)) + b"x", "q", False, {})
    record.deliver(make_body((1, 1)), "other", False, {})
    assert len(record.problems) == 3


def test_a_nacked_message_may_arrive_only_as_redelivered(record):
    for number in (4, 5):
        record.publish((1, number), "q")
        record.refuse((1, number), "a publisher")
    record.deliver(make_body((1, 4)), "q", True, {})
    assert record.problems == []
    record.deliver(make_body((1, 5)), "q", False, {})
    assert "was refused" in record.problems[0]
    assert (record.refused, record.came_though_refused) == (2, 2)


def test_reordering_within_a_connection_is_reported(record):
    last = {}
    record.deliver(make_body((1, 2)), "q", False, last)
    record.deliver(make_body((1, 1)), "q", False, last)
    assert "came behind" in record.problems[0]
    record.check_contents("q", [(1, 3), (1, 2), (1, 2)])
    assert len(record.problems) == 3


def test_the_longest_client_pause_is_measured_whether_it_has_ended_or_not():
    pulse = Pulse("a", "client", 0.0)
    pulse.beat(1.0)
    pulse.beat(5.0)
    assert pulse.take(6.0) == 4.0
    assert pulse.take(9.0) == 4.0


def test_idle_time_does_not_count_as_a_pause():
    pulse = Pulse("a", "client", 0.0)
    pulse.rest(5.0)
    pulse.beat(6.0)
    assert pulse.take(6.5) == 1.0


def test_a_lost_or_duplicated_id_in_a_deduplicating_queue_is_reported():
    record = Record()
    check_exactly_once(record, "q", {1, 2}, [1, 2, 3])
    assert record.problems == []
    check_exactly_once(record, "q", {1, 2}, [2, 2])
    assert record.problems == ["q: confirmed and lost: [1] of 1", "q: there twice: [2] of 1"]


def test_an_id_delivered_twice_without_redelivered_is_reported():
    deliveries = Deliveries(Record(), "q")
    for redelivered in (True, False, True):
        deliveries.deliver(1, redelivered)
    assert deliveries.record.problems == []
    deliveries.deliver(1, False)
    assert deliveries.record.problems == ["q: 1 came twice without redelivered"]


def test_out_of_order_processing_within_a_group_is_reported():
    groups = Groups(Record(), "q", 2)
    groups.done.add(1)
    groups.begin(3, "a")
    groups.begin(4, "a")
    assert groups.record.problems == ["q: 4 came before 2 was acknowledged"]


def test_a_group_on_two_workers_is_reported_unless_a_node_failed():
    groups = Groups(Record(), "q", 2)
    groups.record.disturbed.append({"a"})
    groups.begin(1, "a")
    groups.begin(1, "b")
    groups.end(1, "a")
    assert groups.record.problems == []
    groups.begin(1, "c")
    assert groups.record.problems == ["q: one group is out twice: 1 on b, 1 on c"]


def test_early_and_excess_retries_are_reported():
    retries = Retries(Record(), "q", 1.0, 2)
    retries.attempt(1, 0, 10.0)
    retries.reject(1, 10.0)
    retries.attempt(1, 1, 11.0)
    retries.reject(1, 11.0)
    retries.attempt(1, 2, 11.5)
    retries.record.disturbed.append({"a"})
    retries.reject(1, 12.0)
    retries.attempt(1, 3, 12.1)
    assert retries.record.problems == ["q: 1 came again after 0.500 s", "q: 1 returned 3 times"]
