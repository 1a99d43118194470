"""A clock that was wrong for a moment neither keeps messages for long nor removes them early."""

import pytest

from amqbroker.management.policies import set_policy
from tests.core.house import core
from tests.queues.streams.clients import Reader, declare, publish

YEAR_S = 365 * 86400
SIZE = 1000


def set_clock(house, ahead_s):
    house.clock_set_s = ahead_s
    house.advance(0.001)
    house.node.check_clock(house.now)
    house.run()


def restart(house):
    house.node.stop(house.now)
    house.run()
    house.restart(clean=False)


@pytest.fixture(params=["while running", "before a crash", "while stopped"])
def correct_clock(request, house):
    """A function that sets the clock right."""

    def correct():
        house.node.check_clock(house.now)
        house.run()
        if request.param == "while stopped":
            house.clock_set_s = 0
        else:
            set_clock(house, 0)
        if request.param != "while running":
            house.restart(clean=False)

    return correct


@pytest.fixture(params=[1, 30], ids=["in the journal", "in segments"])
def count(request, house):
    """The number of messages to publish to a stream at a time."""
    core(house.node).memory.replica_journal_bytes_max = 18 * SIZE
    return request.param


def test_retention_continues_after_a_stamp_in_the_future(house, correct_clock, count):
    ch = declare(house.channel(), {"x-max-age": "100s"})
    set_clock(house, YEAR_S)
    publish(ch, range(count), SIZE)
    correct_clock()
    house.advance(50)
    publish(house.channel(), range(count), SIZE)
    house.advance(45)
    assert house.queue("s").stream.first_offset() == 0
    house.advance(10)
    assert house.queue("s").stream.first_offset() == count
    house.advance(50)
    assert house.queue("s").stream.first_offset() is None


def test_a_seek_passes_over_a_stamp_in_the_future(house, correct_clock, count):
    ch = declare(house.channel())
    set_clock(house, YEAR_S)
    publish(ch, range(count), SIZE)
    correct_clock()
    for batch in (1, 2):
        house.advance(20)
        publish(house.channel(), range(batch * count, (batch + 1) * count), SIZE)
    for age, first in (("10s", 2), ("30s", 1), ("1h", 0)):
        assert Reader(house.channel(), age).drain() == list(range(first * count, 3 * count))


def test_restarts_do_not_renew_a_stamp_in_the_future(house):
    ch = declare(house.channel(), {"x-max-age": "100s"})
    set_clock(house, YEAR_S)
    publish(ch, [0])
    set_clock(house, 0)
    for _ in range(3):
        house.advance(30)
        restart(house)
    assert house.queue("s").stream.first_offset() == 0
    house.advance(15)
    assert house.queue("s").stream.first_offset() is None


def test_a_clock_that_was_behind_removes_nothing_from_a_stream(house, correct_clock, count):
    ch = declare(house.channel(), {"x-max-age": "100s"})
    publish(ch, range(count), SIZE)
    set_clock(house, -YEAR_S)
    publish(ch, range(count, 2 * count), SIZE)
    house.advance(2)
    correct_clock()
    house.advance(2)
    assert Reader(house.channel(), "1h").drain() == list(range(2 * count))
    # The messages with the old stamps also stay once they are the first ones.
    policy = {"max-length-bytes": count * (SIZE + 200)} if count > 1 else {"max-length-bytes": SIZE}
    set_policy(core(house.node), "/", "p", "^s$", policy, 0, "streams")
    house.advance(80)
    assert house.queue("s").stream.last_offset() == 2 * count - 1
    house.advance(20)
    assert house.queue("s").stream.first_offset() is None
