"""The limits on blocked and delayed messages across all queues of a node."""

from pamqp.commands import Basic

from amqbroker.queues.delivery import deliver
from amqbroker.queues.state_names import BLOCKED, DELAYED
from amqbroker.queues.states import count_in
from amqbroker.queues.waiting_messages import (
    SMALL_BACKLOG_MAX,
    WAITING_ENTRY_BYTES,
    WATERMARK_DIVISOR,
    Quota,
)
from tests.queues.waiting.groups import GROUPS, bodies
from tests.queues.waiting.retries import WAITING
from tests.support.factories import make_queue


def allow(node, count):
    """Set the memory watermark to allow `count` blocked and `count` delayed messages."""
    node.node.limit_memory(count * WAITING_ENTRY_BYTES * WATERMARK_DIVISOR, 1 << 27)
    node.broker.alarms.memory_watermark = 1 << 40


def block(node, name, count):
    """Start a consumer on a queue with `a0`, `count` more messages of group a, and `b0`."""
    ch = node.channel()
    ch.declare_queue(name, arguments=GROUPS)
    with ch.peer.one_write():
        for body in [*[b"a%d" % number for number in range(count + 1)], b"b0"]:
            properties = Basic.Properties(headers={"customer": chr(body[0])})
            ch.publish(body, key=name, properties=properties)
    ch.consume(name)
    return ch


def test_the_blocked_message_quota_is_shared_by_all_queues(node, ch):
    allow(node, 10)
    first, second = block(node, "first", 8), block(node, "second", 8)
    assert [count_in(node.queue(name), BLOCKED) for name in ("first", "second")] == [8, 2]
    assert [list(bodies(first)), list(bodies(second))] == [[b"a0", b"b0"], [b"a0"]]
    assert sum("until these groups make progress" in line for line in node.log_lines) == 1
    ch.purge("first")
    assert list(bodies(second)) == [b"b0"]
    ch.delete_queue("second")
    assert node.broker.context.blocked_quota.count == 0


def test_a_queue_with_no_blocked_message_quota_delivers_in_queue_order(node):
    allow(node, 0)
    ch = block(node, "q", 2)
    for body in (b"a0", b"a1"):
        found = bodies(ch)
        assert list(found) == [body]
        ch.ack(found[body])
    assert list(bodies(ch)) == [b"a2", b"b0"]


def test_a_queue_with_a_long_group_backlog_leaves_blocked_message_quota_for_other_queues(node):
    allow(node, SMALL_BACKLOG_MAX * 5 // 4)
    node.broker.memory.packed_group_min = 2 * SMALL_BACKLOG_MAX
    long, short = block(node, "long", SMALL_BACKLOG_MAX + 10), block(node, "short", 5)
    assert count_in(node.queue("long"), BLOCKED) == SMALL_BACKLOG_MAX
    assert [list(bodies(long)), list(bodies(short))] == [[b"a0"], [b"a0", b"b0"]]


def test_a_long_group_is_packed_instead_of_stalling_the_others(node):
    allow(node, 600)
    ch = block(node, "q", 2000)
    assert list(bodies(ch)) == [b"a0", b"b0"]
    assert count_in(node.queue("q"), BLOCKED) == 2000
    assert not any("until these groups make progress" in line for line in node.log_lines)


def test_another_long_backlog_may_use_half_of_the_reserve():
    quota = Quota()
    quota.count_max, quota.count = 100_000, 90_000
    assert [quota.allows(make_queue(), count) for count in (9999, 10_000)] == [True, False]


def test_queues_stop_delivering_while_the_node_has_too_many_delayed_messages(node, ch):
    allow(node, 4)
    for name, count in (("first", 3), ("second", 1)):
        ch.declare_queue(name, arguments=WAITING)
        ch.fill(name, *[b"m"] * 5)
        for _ in range(count):
            ch.nack(ch.must_get(name).tag)
    assert ch.get("second") is None
    ch.purge("first")
    assert ch.must_get("second").body == b"m"
    assert count_in(node.queue("second"), DELAYED) == 1
    node.advance(1.1)
    assert node.broker.context.delayed_quota.count == 0


def test_a_higher_memory_watermark_resumes_a_stopped_queue(node):
    allow(node, 2)
    ch = block(node, "q", 5)
    assert list(bodies(ch)) == [b"a0"]
    allow(node, 10)
    node.run()
    assert list(bodies(ch)) == [b"b0"]


def test_a_queue_stopped_by_the_quota_is_woken_only_once():
    queue, quota = make_queue(), Quota()
    quota.limit_to(0)
    assert not quota.allows(queue, 0)
    quota.limit_to(1 << 20)
    assert queue.context.scheduled_queues == [queue]
    deliver(queue.context.scheduled_queues.pop())
    quota.limit_to(1 << 21)
    assert queue.context.scheduled_queues == []
