"""Delayed retries: their resource use and interaction with other features.

tests/semantics/test_retries.py covers what clients see.
"""

import pytest
from pamqp.commands import Basic, Queue

from amqbroker.core.definitions.policy_changes import clear_policy
from amqbroker.management.listings.queues import QUEUES
from amqbroker.management.policies import set_policy
from amqbroker.management.search.results import describe
from amqbroker.queues.events import ClockJumped
from amqbroker.queues.state_names import DELAYED
from amqbroker.queues.waiting.retries import retries_of
from tests.queues.waiting.retries import WAITING, policy
from tests.support.audit import hold
from tests.support.budgets import SHARE
from tests.support.messages import PERSISTENT
from tests.support.queues.holders import waiting_lists
from tests.support.queues.paging import PagingNode
from tests.support.queues.peeking import look


def fail(node, ch, count, arguments=WAITING):
    """Declare the queue `q`, and nack `count` messages so that they wait for a retry."""
    ch.declare_queue("q", durable=True, arguments=arguments)
    with ch.peer.one_write():
        for number in range(count):
            ch.publish(b"%d" % number, key="q", properties=PERSISTENT)
    other = node.channel()
    other.consume("q", "c")
    other.cancel("c")
    other.nack(0, multiple=True)
    node.run()
    assert node.queue("q").retrying_count() == count


def test_retry_state_is_freed_after_the_last_retry_is_requeued(node, ch):
    fail(node, ch, 3)
    queue = node.queue("q")
    assert waiting_lists(node) == [retries_of(queue)]
    node.advance(1.1)
    assert (queue.ready_count(), queue.retrying_count()) == (3, 0)
    assert (retries_of(queue), waiting_lists(node)) == (None, [])
    node.advance(1.0)
    assert node.broker.timers.next_deadline() is None


def test_the_multiplier_makes_the_delays_grow_exponentially(node, ch):
    fail(node, ch, 1, WAITING | {"x-delayed-retry-multiplier": 3, "x-delayed-retry-max": 60_000})
    for delay_s in (1, 3, 9):
        node.advance(delay_s - 0.1)
        assert ch.get("q") is None
        node.advance(0.2)
        ch.reject(ch.must_get("q").tag)


@pytest.mark.nightly
def test_due_retries_are_requeued_in_batches(node, ch):
    count = 3 * SHARE
    fail(node, ch, count)
    queue = node.queue("q")
    retries_of(queue).make_all_due()
    node.pass_deadline()
    node.node.end_turn(node.now)
    assert queue.ready_count() == SHARE
    node.advance(0.1)
    assert queue.ready_count() == count


def test_list_queues_counts_delayed_messages(node, ch):
    fail(node, ch, 2)
    ch.publish(b"3", key="q")
    columns = ["messages", "messages_ready", "messages_delayed", "messages_unacknowledged"]
    assert list(QUEUES.rows(node.broker, columns)) == [[3, 1, 2, 0]]


def test_deliveries_are_suspended_at_the_limit_of_delayed_messages(node, ch):
    node.broker.context.waiting_per_queue_max = 2
    fail(node, ch, 2)
    assert "has suspended deliveries" in node.log_lines[-1]
    ch.publish(b"3", key="q")
    assert ch.get("q") is None
    node.advance(1.1)
    assert ch.get_bodies("q") == [b"0", b"1", b"3"]
    assert not node.queue("q").is_suspended


def test_a_suspension_of_deliveries_is_logged_once(node, ch):
    node.broker.context.waiting_per_queue_max = 2
    fail(node, ch, 2)
    ch.purge("q")
    for _ in range(4):
        ch.publish(b"m", key="q")
        ch.nack(ch.must_get("q").tag)
        node.advance(0.6)
    assert sum("has suspended deliveries" in line for line in node.log_lines) == 2


def test_a_delayed_message_taken_by_index_is_not_requeued_when_due(node, ch):
    fail(node, ch, 2)
    queue = node.queue("q")
    retries = retries_of(queue)
    line_id = queue.line.id
    first = retries.take_by_index(line_id, 0)
    assert (first.message.body, first.outstanding, queue.retrying_count()) == (b"0", False, 1)
    assert retries.take_by_index(line_id, 0) is None
    hold(ch, node, first)
    node.advance(0.5)
    ch.publish(b"2", key="q")
    ch.nack(ch.must_get("q").tag)
    node.run()
    third = retries.take_by_index(line_id, 2)
    assert third.message.body == b"2"
    hold(ch, node, third)
    node.advance(0.6)
    assert (queue.ready_count(), retries_of(queue)) == (1, None)
    assert retries.take_by_index(line_id, 1) is None
    node.core_channel(ch).unacked.take_all()
    queue.remove_unacked(first)
    queue.remove_unacked(third)
    queue.make_ready([first, third])
    assert ch.get_bodies("q") == [b"0", b"1", b"2"]


def test_a_purge_resumes_suspended_deliveries(node, ch):
    node.broker.context.waiting_per_queue_max = 2
    fail(node, ch, 2)
    assert ch.purge("q") == 2
    ch.publish(b"3", key="q")
    assert ch.get_bodies("q") == [b"3"]


def test_turning_retry_delays_off_requeues_the_delayed_messages(node, ch):
    """A policy change that only lengthens the delay leaves the messages waiting."""
    policy(node, delayed_retry_type="all", delayed_retry_min=5000)
    fail(node, ch, 2, {})
    policy(node, delayed_retry_type="all", delayed_retry_min=6000)
    node.advance(1.0)
    assert node.queue("q").retrying_count() == 2
    clear_policy(node.broker, node.vhost(), "p", False)
    node.advance(0.1)
    assert ch.get_bodies("q") == [b"0", b"1"]


def test_deleting_a_queue_frees_its_delayed_messages(node, ch):
    before = node.broker.memory_bytes
    fail(node, ch, 5)
    ch.delete_queue("q")
    node.advance(0.1)
    broker = node.broker
    assert (broker.memory_bytes, waiting_lists(node)) == (before, [])
    assert broker.timers.next_deadline() is None


def test_delayed_messages_are_evicted_and_redelivered_in_order():
    node = PagingNode()
    ch = node.channel()
    fail(node, ch, 60)
    node.advance(0.5)
    memory = node.broker.memory
    assert memory.evicted_unacked_count > 0
    node.advance(0.6)
    found = []
    while (message := ch.get("q")) is not None:
        assert message.headers == {"x-delivery-count": 1, "x-acquired-count": 1}
        found.append(message.body)
        ch.ack(message.tag)
    assert found == [b"%d" % number for number in range(60)]
    assert memory.evicted_unacked_count == 0


@pytest.mark.parametrize(
    ("change", "left_s"),
    [
        ({"delayed_retry_min": 2000}, 2),
        ({"delayed_retry_min": 4900}, 4),
        ({"delayed_retry_min": 1000, "delayed_retry_max": 1000}, 1),
        ({"delayed_retry_max": 50_000}, 4),
        ({"delayed_retry_multiplier": 2}, 4),
        ({"delayed_retry_type": "failed"}, 4),
        ({"delayed_retry_min": 6000, "delayed_retry_max": 70_000}, 4),
    ],
)
def test_a_changed_backoff_caps_the_current_delays(node, ch, change, left_s):
    settings = {
        "delayed_retry_type": "all",
        "delayed_retry_min": 5000,
        "delayed_retry_max": 60_000,
        "delayed_retry_multiplier": 3,
    }
    policy(node, **settings)
    fail(node, ch, 20, {})
    node.broker.budget.size = 64
    node.advance(1.0)
    policy(node, **settings | change)
    node.advance(left_s - 0.1)
    assert node.queue("q").ready_count() == 0
    node.advance(0.2)
    assert node.queue("q").ready_count() == 20


def test_a_forward_clock_jump_shortens_retry_delays_by_the_same_amount(node, ch):
    fail(node, ch, 1)
    queue = node.queue("q")
    queue.notify(ClockJumped(-100.0))
    queue.notify(ClockJumped(0.7))
    node.advance(0.2)
    assert queue.retrying_count() == 1
    node.advance(0.2)
    ch.nack(ch.must_get("q").tag)
    node.run()
    queue.notify(ClockJumped(3600.0))
    assert queue.ready_count() == 1


def test_a_delayed_message_expires_even_behind_a_message_without_a_ttl(node, ch):
    ch.declare_queue("q", arguments={**WAITING, "x-delayed-retry-type": "failed"})
    ch.publish(b"stays", key="q")
    ch.publish(b"expires", key="q", properties=Basic.Properties(expiration="500"))
    first, second = ch.must_get("q"), ch.must_get("q")
    ch.nack(first.tag)
    ch.reject(second.tag)
    node.advance(0.6)
    assert node.queue("q").waiting_count() == 1


def test_a_message_that_expired_while_unacked_is_dropped_without_overflow(node, ch):
    ch.declare_queue("q", arguments={**WAITING, "x-max-length": 1})
    ch.publish(b"stays", key="q")
    stays = ch.must_get("q")
    ch.publish(b"expires", key="q", properties=Basic.Properties(expiration="100"))
    expires = ch.must_get("q")
    ch.reject(stays.tag)
    node.advance(1.1)
    ch.reject(expires.tag)
    node.advance(0.01)
    assert ch.get_bodies("q") == [b"stays"]


def test_ready_messages_expire_while_deliveries_are_suspended(node, ch):
    node.broker.context.waiting_per_queue_max = 2
    fail(node, ch, 2)
    ch.publish(b"3", key="q", properties=Basic.Properties(expiration="100"))
    node.advance(0.2)
    assert node.queue("q").ready_count() == 0


def test_messages_that_fail_together_return_at_the_times_that_a_search_shows(node, ch):
    fail(node, ch, 50, WAITING | {"x-delayed-retry-min": 100_000, "x-delayed-retry-jitter": 50})
    rows = [
        describe(node.broker, each, 10)
        for each in look(node, 50, where={"state": DELAYED}).messages()
    ]
    due = sorted(row["due_in_s"] for row in rows)
    assert 100 <= due[0] < 110 < 140 < due[-1] <= 150
    node.advance(125.0)
    returned = sorted(row["payload"].encode() for row in rows if row["due_in_s"] <= 125)
    assert sorted(ch.get_bodies("q")) == returned


def test_adding_jitter_does_not_end_the_current_delays(node, ch):
    fail(node, ch, 3)
    policy(node, delayed_retry_jitter=100)
    node.advance(0.9)
    assert node.queue("q").retrying_count() == 3


def test_a_new_maximum_caps_the_delays_that_jitter_has_put_beyond_it(node, ch):
    fail(node, ch, 30, WAITING | {"x-delayed-retry-multiplier": 1, "x-delayed-retry-jitter": 50})
    policy(node, delayed_retry_max=1100)
    node.advance(0.99)
    assert node.queue("q").retrying_count() == 30
    node.advance(0.06)
    assert 5 < node.queue("q").retrying_count() < 25
    node.advance(0.06)
    assert node.queue("q").retrying_count() == 0


@pytest.mark.parametrize(
    ("arguments", "reason"),
    [
        (WAITING | {"x-delayed-retry-jitter": 101}, "{value_out_of_range,101}"),
        (
            WAITING | {"x-delayed-retry-max": 1000, "x-delayed-retry-jitter": 10},
            "delayed_retry_jitter_but_max_equals_min",
        ),
        ({"x-delayed-retry-jitter": 10}, "delayed_retry_jitter_but_no_min_defined"),
    ],
)
def test_invalid_jitter_is_refused(ch, arguments, reason):
    refusal = f"invalid arg 'x-delayed-retry-jitter' for queue 'q' in vhost '/': {reason}"
    ch.fails(Queue.Declare(queue="q", arguments=arguments), 406, f"PRECONDITION_FAILED - {refusal}")


@pytest.mark.parametrize(
    ("arguments", "requeues", "attempts"),
    [
        (WAITING, False, 2),
        (WAITING | {"x-delivery-limit": 1}, True, 2),
        ({"x-delivery-limit": 1}, True, 2),
        ({"x-delivery-limit": 1, "x-queue-type": "quorum"}, True, 2),
        ({"x-queue-type": "quorum"}, False, None),
        ({}, False, None),
    ],
)
def test_dead_letters_show_their_attempts_with_retries_or_a_delivery_limit(
    node, ch, arguments, requeues, attempts
):
    ch.declare_queue("dead")
    dying = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"}
    ch.declare_queue("q", durable=True, arguments=arguments | dying)
    ch.publish(b"1", key="q")
    for requeue in (True, requeues):
        ch.reject(ch.must_get("q").tag, requeue=requeue)
        node.advance(1.1)
    assert ch.must_get("dead").headers["x-death"][0].get("attempts") == attempts


@pytest.mark.parametrize("has_fallback", [False, True])
@pytest.mark.parametrize("sequel", ["none", "crash", "correction", "removal"])
def test_delays_continue_while_a_queue_ignores_their_policy(node, ch, sequel, has_fallback):
    if has_fallback:
        brief = {"delayed-retry-type": "all", "delayed-retry-min": 1}
        set_policy(node.broker, "/", "z", "q", brief)
    backoff = {"delayed_retry_type": "all", "delayed_retry_min": 60_000}
    policy(node, **backoff)
    fail(node, ch, 3, {})
    policy(node, **backoff, strict_priorities=True)
    node.advance(1.0)
    if sequel == "crash":
        node.restart(clean=False)
    elif sequel == "correction":
        policy(node, **backoff)
    elif sequel == "removal":
        clear_policy(node.broker, node.vhost(), "p", False)
        node.run()
    node.advance(57.0)
    assert node.queue("q").retrying_count() == (0 if sequel == "removal" else 3)
    node.advance(2.1)
    assert node.queue("q").ready_count() == 3
