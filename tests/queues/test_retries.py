"""Delayed retries: their resource use and interaction with other features.

tests/semantics/test_retries.py covers what clients see.
"""

import pytest
from pamqp.commands import Basic

from amqbroker.core.policy_changes import clear_policy, set_policy
from amqbroker.management.listing import QUEUES
from amqbroker.queues.expiry import handle_clock_jump
from amqbroker.queues.policies import ALL, Policy
from amqbroker.queues.retries import REQUEUE_BATCH_SIZE
from tests.core.house import PERSISTENT, core
from tests.queues.test_paging_model import SmallHouse

WAITING = {"x-delayed-retry-type": "all", "x-delayed-retry-min": 1000}


def fail(house, ch, count, arguments=WAITING):
    """Let so many messages of the new queue `q` wait for their second attempt."""
    ch.declare_queue("q", durable=True, arguments=arguments)
    with ch.peer.one_write():
        for number in range(count):
            ch.publish(b"%d" % number, key="q", properties=PERSISTENT)
    other = house.channel()
    other.consume("q", "c")
    other.cancel("c")
    other.nack(0, multiple=True)
    house.run()
    assert house.queue("q").retrying_count() == count


def policy(house, **settings):
    """Set the only policy."""
    definition = {name.replace("_", "-"): value for name, value in settings.items()}
    set_policy(core(house.node), house.vhost(), Policy("p", "", ALL, 0, definition), False)
    house.run()


def test_a_queue_without_any_knows_nothing_of_them(house, ch):
    fail(house, ch, 3)
    queue = house.queue("q")
    assert list(queue.turn.retries) == [queue.id]
    house.advance(1.1)
    assert (queue.ready_count(), queue.retrying_count()) == (3, 0)
    assert (queue.retries, queue.turn.retries) == (None, {})
    assert core(house.node).timers.next_deadline() is None


def test_of_many_that_need_not_wait_any_longer_some_come_back_at_a_time(house, ch):
    count = 3 * REQUEUE_BATCH_SIZE
    fail(house, ch, count)
    queue = house.queue("q")
    queue.retries.make_all_due()
    house.advance(0.0005)
    assert queue.ready_count() == REQUEUE_BATCH_SIZE
    house.advance(0.1)
    assert queue.ready_count() == count


def test_lists_have_them(house, ch):
    fail(house, ch, 2)
    ch.publish(b"3", key="q")
    columns = ["messages", "messages_ready", "messages_delayed", "messages_unacknowledged"]
    assert list(QUEUES.rows(core(house.node), columns)) == [[3, 1, 2, 0]]


def test_with_too_many_consumers_get_nothing_else(house, ch):
    core(house.node).turn.waiting_per_queue_max = 2
    fail(house, ch, 2)
    assert "has suspended deliveries" in house.log_lines[-1]
    ch.publish(b"3", key="q")
    assert ch.get("q") is None
    house.advance(1.1)
    assert ch.get_bodies("q") == [b"0", b"1", b"3"]
    assert not house.queue("q").is_suspended


def test_operators_hear_once_that_there_are_too_many(house, ch):
    core(house.node).turn.waiting_per_queue_max = 2
    fail(house, ch, 2)
    ch.purge("q")
    for _ in range(4):
        ch.publish(b"m", key="q")
        ch.nack(ch.must_get("q").tag)
        house.advance(0.6)
    assert sum("has suspended deliveries" in line for line in house.log_lines) == 2


def test_a_message_whose_client_has_it_after_all_waits_no_longer(house, ch):
    """Others come and go meanwhile."""
    fail(house, ch, 2)
    queue = house.queue("q")
    retries = queue.retries
    line_id = queue.line.id
    first = retries.take_by_index(line_id, 0)
    assert (first.message.body, first.outstanding, queue.retrying_count()) == (b"0", False, 1)
    assert retries.take_by_index(line_id, 0) is None
    queue.add_unacked(first)
    house.advance(0.5)
    ch.publish(b"2", key="q")
    ch.nack(ch.must_get("q").tag)
    house.run()
    third = retries.take_by_index(line_id, 2)
    assert third.message.body == b"2"
    queue.add_unacked(third)
    house.advance(0.6)
    assert (queue.ready_count(), queue.retries) == (1, None)
    assert retries.take_by_index(line_id, 1) is None
    queue.remove_unacked(first)
    queue.remove_unacked(third)
    queue.make_ready([first, third])
    assert ch.get_bodies("q") == [b"0", b"1", b"2"]


def test_a_purge_lets_consumers_go_on(house, ch):
    core(house.node).turn.waiting_per_queue_max = 2
    fail(house, ch, 2)
    assert ch.purge("q") == 2
    ch.publish(b"3", key="q")
    assert ch.get_bodies("q") == [b"3"]


def test_shorter_waits_end_those_that_are_under_way(house, ch):
    """So whoever turns them off, or has chosen a day by mistake, need not wait for it."""
    policy(house, delayed_retry_type="all", delayed_retry_min=5000)
    fail(house, ch, 2, {})
    policy(house, delayed_retry_type="all", delayed_retry_min=6000)
    house.advance(1.0)
    assert house.queue("q").retrying_count() == 2
    clear_policy(core(house.node), house.vhost(), "p", False)
    house.advance(0.1)
    assert ch.get_bodies("q") == [b"0", b"1"]


def test_a_deleted_queue_takes_them_along(house, ch):
    before = core(house.node).memory_bytes
    fail(house, ch, 5)
    ch.delete_queue("q")
    house.advance(0.1)
    broker = core(house.node)
    assert (broker.memory_bytes, broker.turn.retries) == (before, {})
    assert broker.timers.next_deadline() is None


def test_they_leave_memory_and_come_back():
    """Like all that is neither ready nor settled."""
    house = SmallHouse()
    ch = house.channel()
    fail(house, ch, 60)
    house.advance(0.5)
    memory = core(house.node).memory
    assert memory.evicted_unacked_count > 0
    house.advance(0.6)
    found = []
    while (message := ch.get("q")) is not None:
        assert message.headers == {"x-delivery-count": 1, "x-acquired-count": 1}
        found.append(message.body)
        ch.ack(message.tag)
    assert found == [b"%d" % number for number in range(60)]
    assert memory.evicted_unacked_count == 0


@pytest.mark.parametrize(
    ("change", "ends"),
    [
        ({"delayed_retry_min": 2000}, True),
        ({"delayed_retry_max": 50_000}, True),
        ({"delayed_retry_multiplier": 2}, True),
        ({"delayed_retry_type": "failed"}, True),
        ({"delayed_retry_min": 6000, "delayed_retry_max": 70_000}, False),
    ],
)
def test_any_policy_that_shortens_some_wait_ends_the_present_ones(house, ch, change, ends):
    settings = {
        "delayed_retry_type": "all",
        "delayed_retry_min": 5000,
        "delayed_retry_max": 60_000,
        "delayed_retry_multiplier": 3,
    }
    policy(house, **settings)
    fail(house, ch, 1, {})
    policy(house, **settings | change)
    house.advance(0.1)
    assert house.queue("q").ready_count() == ends


def test_a_step_of_the_clock_shortens_waits_by_as_much(house, ch):
    fail(house, ch, 1)
    queue = house.queue("q")
    handle_clock_jump(queue, -100.0)
    handle_clock_jump(queue, 0.7)
    house.advance(0.2)
    assert queue.retrying_count() == 1
    house.advance(0.2)
    ch.nack(ch.must_get("q").tag)
    house.run()
    handle_clock_jump(queue, 3600.0)
    assert queue.ready_count() == 1


def test_a_delayed_message_expires_behind_one_that_does_not(house, ch):
    ch.declare_queue("q", arguments={**WAITING, "x-delayed-retry-type": "failed"})
    ch.publish(b"stays", key="q")
    ch.publish(b"expires", key="q", properties=Basic.Properties(expiration="500"))
    first, second = ch.must_get("q"), ch.must_get("q")
    ch.nack(first.tag)
    ch.reject(second.tag)
    house.advance(0.6)
    assert house.queue("q").waiting_count() == 1


def test_a_message_that_expired_at_its_consumer_neither_stays_nor_pushes_out_another(house, ch):
    ch.declare_queue("q", arguments={**WAITING, "x-max-length": 1})
    ch.publish(b"stays", key="q")
    stays = ch.must_get("q")
    ch.publish(b"expires", key="q", properties=Basic.Properties(expiration="100"))
    expires = ch.must_get("q")
    ch.reject(stays.tag)
    house.advance(1.1)
    ch.reject(expires.tag)
    house.advance(0.01)
    assert ch.get_bodies("q") == [b"stays"]


def test_ready_messages_expire_while_there_are_too_many_delayed_ones(house, ch):
    core(house.node).turn.waiting_per_queue_max = 2
    fail(house, ch, 2)
    ch.publish(b"3", key="q", properties=Basic.Properties(expiration="100"))
    house.advance(0.2)
    assert house.queue("q").ready_count() == 0
