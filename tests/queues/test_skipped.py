"""Ready messages that a move skips keep their position at the head of the queue."""

import pytest
from pamqp.commands import Basic

from amqbroker.queues.skipped import RESTORE_BATCH_SIZE
from amqbroker.queues.state_names import READY, UNACKNOWLEDGED
from amqbroker.queues.states import bytes_in, count_in
from tests.core.house import House
from tests.management.test_peeking import bodies as peeked
from tests.management.test_peeking import look
from tests.queues.test_groups import bodies
from tests.queues.test_paging_model import SmallHouse
from tests.transfer.test_moves import begin

COUNT = RESTORE_BATCH_SIZE + 6
ALL = [b"%02d" % number for number in range(COUNT + 2)]


def skip_most(house, arguments=None, properties=None):
    """Start a move that selects nothing, and stop it before the last two messages of `q`."""
    ch = house.channel()
    ch.declare_queue("q", durable=True, arguments=arguments)
    ch.declare_queue("other")
    ch.fill("q", *ALL, properties=properties)
    move = begin(house, "q", "other", routing_key="none")
    while move.remaining_count > 2:
        move.send_batch(1, 1)
        house.run()
    house.advance(0.1)
    assert house.queue("q").skipped.entries.count == COUNT
    return ch, move


@pytest.mark.parametrize("make_house", [House, SmallHouse])
@pytest.mark.parametrize("way", ["consume", "get", "peek"])
def test_they_come_before_later_messages(make_house, way):
    house = make_house()
    ch, move = skip_most(house)
    if way == "consume":
        ch.consume("q")
        assert list(bodies(ch)) == ALL
    else:
        assert (ch.get_bodies("q") if way == "get" else peeked(look(house))) == ALL
    move.end()


def test_they_count_as_ready_and_are_purged(house):
    ch, move = skip_most(house)
    queue = house.queue("q")
    assert (count_in(queue, READY), bytes_in(queue, READY)) == (len(ALL), 2 * len(ALL))
    assert count_in(queue, UNACKNOWLEDGED) == 0
    assert ch.purge("q") == len(ALL)
    move.end()
    assert ch.get_bodies("q") == []


def test_a_new_message_does_not_overtake_them(house):
    ch, move = skip_most(house)
    move.send_batch(1, 10)
    house.run()
    ch.qos(1)
    house.paused = True
    ch.send(Basic.Consume(queue="q", consumer_tag="c"))
    ch.publish(b"new", key="q")
    house.paused = False
    ch.expect(Basic.ConsumeOk)
    ch.expect_delivery(ALL[0])
    move.end()


def test_a_full_queue_drops_them_first(house):
    ch, move = skip_most(house, {"x-max-length": len(ALL)})
    ch.publish(b"new", key="q")
    house.run()
    move.end()
    assert ch.get_bodies("q") == [*ALL[1:], b"new"]


def test_they_expire(house):
    _, move = skip_most(house, properties=Basic.Properties(expiration="1000"))
    move.send_batch(1, 10)
    house.advance(1.1)
    assert house.queue("q").ready_count() == 0
    move.end()
