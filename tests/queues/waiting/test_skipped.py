"""Ready messages that a move skips keep their position at the head of the queue."""

import pytest
from pamqp.commands import Basic

from amqbroker.management.queue_settings import change_queue
from amqbroker.queues.move_scan import FOUND, QueueScan
from amqbroker.queues.state_names import READY, UNACKNOWLEDGED
from amqbroker.queues.states import bytes_in, count_in
from amqbroker.queues.waiting.groups import MessageGroups
from amqbroker.queues.waiting.skipped import RESTORE_BATCH_SIZE, SkippedMessages
from amqbroker.runtime.scheduler import WORK_PER_TURN
from tests.queues.waiting.groups import GROUPS, bodies
from tests.support.budgets import SHARE
from tests.support.client import publish
from tests.support.node import MemoryNode
from tests.support.queues.moves import begin
from tests.support.queues.paging import PagingNode
from tests.support.queues.peeking import bodies as peeked
from tests.support.queues.peeking import look

COUNT = RESTORE_BATCH_SIZE + 6
ALL = [b"%02d" % number for number in range(COUNT + 2)]


def skip_most(node, arguments=None, properties=None):
    """Start a move that selects no message, and let it skip all but the last two of `q`."""
    ch = node.channel()
    ch.declare_queue("q", durable=True, arguments=arguments)
    ch.declare_queue("other")
    ch.fill("q", *ALL, properties=properties)
    move = begin(node, "q", "other", routing_key="none")
    while move.remaining_count > 2:
        move.send_batch(1, 1)
        node.run()
    node.advance(0.1)
    assert node.queue("q").find(SkippedMessages).entries.count == COUNT
    return ch, move


@pytest.mark.parametrize("make_node", [MemoryNode, PagingNode])
@pytest.mark.parametrize("way", ["consume", "get", "peek"])
def test_skipped_messages_are_delivered_before_later_ones(make_node, way):
    node = make_node()
    ch, move = skip_most(node)
    if way == "consume":
        ch.consume("q")
        assert list(bodies(ch)) == ALL
    else:
        assert (ch.get_bodies("q") if way == "get" else peeked(look(node))) == ALL
    move.end()


def test_skipped_messages_count_as_ready_and_are_purged(node):
    ch, move = skip_most(node)
    queue = node.queue("q")
    assert (count_in(queue, READY), bytes_in(queue, READY)) == (len(ALL), 2 * len(ALL))
    assert count_in(queue, UNACKNOWLEDGED) == 0
    assert ch.purge("q") == len(ALL)
    move.end()
    assert ch.get_bodies("q") == []


def test_a_new_message_does_not_overtake_skipped_messages(node):
    ch, move = skip_most(node)
    move.send_batch(1, 10)
    node.run()
    ch.qos(1)
    node.paused = True
    ch.send(Basic.Consume(queue="q", consumer_tag="c"))
    ch.publish(b"new", key="q")
    node.paused = False
    ch.expect(Basic.ConsumeOk)
    ch.expect_delivery(ALL[0])
    move.end()


def test_drop_head_drops_skipped_messages_first(node):
    ch, move = skip_most(node, {"x-max-length": len(ALL)})
    ch.publish(b"new", key="q")
    node.run()
    move.end()
    assert ch.get_bodies("q") == [*ALL[1:], b"new"]


def test_skipped_messages_expire(node):
    _, move = skip_most(node, properties=Basic.Properties(expiration="1000"))
    move.send_batch(1, 10)
    node.advance(1.1)
    assert node.queue("q").ready_count() == 0
    move.end()


def test_a_blocked_message_expires_while_others_are_skipped(node, ch):
    ch.declare_queue("q", arguments=GROUPS)
    ch.declare_queue("other")
    for customer, expiration in [("a", None), ("a", "1000"), ("b", None), ("c", None), ("d", None)]:
        properties = Basic.Properties(headers={"customer": customer}, expiration=expiration)
        ch.publish(customer.encode(), key="q", properties=properties)
    first, _ = ch.must_get("q"), ch.must_get("q")
    move = begin(node, "q", "other", routing_key="none")
    move.send_batch(1, 2)
    queue = node.queue("q")
    assert (queue.find(MessageGroups).entries.count, queue.find(SkippedMessages).entries.count) == (
        1,
        1,
    )
    node.advance(1.1)
    assert (queue.find(MessageGroups).entries.count, queue.find(SkippedMessages).entries.count) == (
        0,
        1,
    )
    move.end()
    ch.ack(first.tag)
    assert ch.get_bodies("q") == [b"c", b"d"]


MANY = [b"%d" % number for number in range(SHARE + 100)]


def regroup(node, state, header):
    """Put the messages MANY of `q` into a state, publish one more, and change the group header."""
    ch = node.channel()
    retries = {"x-delayed-retry-type": "all", "x-delayed-retry-min": 60_000}
    arguments = {"x-group-header": "g"} if state == "blocked" else retries
    ch.declare_queue("q", durable=True, arguments=arguments)
    sent = [b"held", *MANY] if state == "blocked" else MANY
    frames = (publish("", "q", body, persistent=True, headers={"g": "one"}) for body in sent)
    ch.peer.send_raw(b"".join(frames))
    worker = node.channel()
    worker.send(Basic.Consume(queue="q", consumer_tag="c", nowait=True))
    worker.send(Basic.Cancel("c", nowait=True))
    if state == "delayed":
        worker.nack(0, multiple=True)
    worker.peer.transport.output = b""
    ch.publish(b"later", key="q")
    node.broker.budget.charge(WORK_PER_TURN - SHARE)
    change_queue(node.broker, "/", "q", {"x-group-header": header})
    assert node.queue("q").line.ready.count == 1
    assert count_in(node.queue("q"), READY) == len(MANY) + 1
    return ch


@pytest.mark.parametrize(
    ("state", "header"), [("blocked", "h"), ("blocked", None), ("delayed", "h")]
)
def test_a_new_group_header_returns_the_waiting_messages_in_batches(node, state, header):
    ch = regroup(node, state, header)
    node.broker.scheduler.run()
    assert node.queue("q").line.ready.count == SHARE + 1
    assert ch.must_get("q", no_ack=True).body == MANY[0]
    node.advance(0.1)
    assert node.queue("q").find(SkippedMessages) is None
    entries = node.queue("q").line.ready.first(len(MANY))
    assert [entry.message.body for entry in entries] == [*MANY[1:], b"later"]


def test_a_move_sees_the_messages_that_are_still_returning(node):
    regroup(node, "blocked", None)
    scan = QueueScan(node.queue("q"))
    while scan.step() != FOUND:
        pass
    assert (scan.current.message.body, node.queue("q").find(SkippedMessages)) == (MANY[0], None)
    scan.end()
