"""The delivery loop of a queue: its budget, ordering and accounting."""

import pytest
from pamqp import commands
from pamqp.commands import Basic

from amqbroker.message import SETTLED, VOLATILE
from amqbroker.queues.assembly import FEATURES
from amqbroker.queues.context import QueueContext
from amqbroker.queues.dead_letters.backlog import ensure_dead_letters
from amqbroker.queues.delivery import DELIVERIES_PER_TURN, deliver
from amqbroker.queues.discard import REJECTED
from amqbroker.queues.queue import last_served
from amqbroker.queues.rules.effective import Rules
from amqbroker.queues.statistics import reasons
from tests.support.factories import make_entry, make_message, make_queue
from tests.support.messages import PERSISTENT, Message
from tests.support.node import MemoryNode, items
from tests.support.peer import Channel


def test_a_queue_is_scheduled_once_per_turn_however_often_it_is_woken() -> None:
    context = QueueContext(FEATURES)
    queue = make_queue(context=context)
    for _ in range(3):
        queue.enqueue(make_message())
    queue.wake()
    assert context.scheduled_queues == [queue]
    context.scheduled_queues = []
    assert not deliver(queue)
    queue.enqueue(make_message())
    assert context.scheduled_queues == [queue]


def test_the_dead_letter_backlog_is_bounded_by_count_and_size() -> None:
    context = QueueContext(FEATURES)
    queue = make_queue(context=context)
    entry = make_entry(queue, 0)
    backlog = ensure_dead_letters(queue)
    for context.dead_letters.unrouted_max, context.dead_letters.unrouted_bytes_max in (
        (1, 1 << 30),
        (9, entry.message.cost),
    ):
        assert not backlog.is_full()
        backlog.schedule([entry], REJECTED)
        assert backlog.is_full()
        backlog.mark_routed(entry)
    assert not backlog.is_full()


@pytest.mark.parametrize("no_ack", [True, False])
@pytest.mark.parametrize("durable", [True, False])
def test_a_publish_is_delivered_immediately_to_a_waiting_consumer(
    node: MemoryNode, ch: Channel, no_ack: bool, durable: bool
) -> None:
    """A passive queue.declare later in the same turn already finds the queue empty."""
    ch.declare_queue("q", durable=durable)
    worker = node.channel()
    worker.consume("q", no_ack=no_ack)
    node.paused = True
    ch.publish(b"m", key="q", properties=PERSISTENT)
    ch.send(commands.Queue.Declare(queue="q", passive=True))
    node.paused = False
    assert ch.expect(commands.Queue.DeclareOk).message_count == 0
    message = worker.expect_delivery(b"m")
    assert node.queue("q").unacked_count == (0 if no_ack else 1)
    if not no_ack:
        worker.reject(message.tag)
        assert worker.expect_delivery(b"m").redelivered


def test_a_queue_blocked_by_the_global_prefetch_is_not_starved(
    node: MemoryNode, ch: Channel
) -> None:
    """A publish to a second queue arrives in the same turn as the ack that frees the limit."""
    for name in ("a", "b"):
        ch.declare_queue(name)
    ch.qos(1, global_=True)
    for name in ("a", "b"):
        ch.consume(name, tag=name)
    ch.publish(b"a1", key="a")
    ch.publish(b"a2", key="a")
    delivery = ch.expect_delivery(b"a1")
    for body, expected in ((b"b1", b"b1"), (b"b2", b"a2"), (b"b3", b"b2")):
        node.paused = True
        ch.ack(delivery.tag)
        ch.publish(body, key="b")
        node.paused = False
        delivery = ch.expect_delivery(expected)


def test_deliveries_per_turn_are_bounded(node: MemoryNode, ch: Channel) -> None:
    ch.declare_queue("q")
    node.paused = True
    for _ in range(DELIVERIES_PER_TURN + 5):
        ch.publish(b"", key="q")
    node.paused = False
    node.run()
    node.core_client(ch.peer).output_size_max = 1 << 30
    node.paused = True
    ch.send(Basic.Consume(queue="q", consumer_tag="t", no_ack=True))
    node.hand_over()
    node.node.end_turn(node.now)
    assert node.queue("q").line.ready.count == 5
    assert node.node.has_work()
    node.node.end_turn(node.now)
    assert node.queue("q").line.ready.count == 0
    assert not node.node.has_work()


def test_an_empty_queue_reports_no_remaining_delivery_work() -> None:
    queue = make_queue()
    assert not deliver(queue)
    assert queue.last_served_sequence == 0


@pytest.mark.parametrize("global_limit", [True, False])
def test_queues_that_share_a_limit_are_served_fairly(
    node: MemoryNode, ch: Channel, global_limit: bool
) -> None:
    """The limit is a channel's global prefetch, or the output buffer of a slow connection."""
    names = ["a", "b", "c"]
    for name in names:
        ch.declare_queue(name)
        ch.fill(name, *[b"x" * 1000] * 60)
    if global_limit:
        ch.qos(2, global_=True)
    else:
        node.core_client(ch.peer).output_size_max = 5_000
    for name in names:
        ch.send(Basic.Consume(queue=name, consumer_tag=name))
    counts = dict.fromkeys(names, 0)
    for _ in range(15):
        for item in _read(node, ch, global_limit):
            counts[str(item.method.consumer_tag)] += 1
            if global_limit:
                ch.ack(item.tag)
    assert min(counts.values()) >= 5
    assert max(counts.values()) - min(counts.values()) <= 8, counts


def test_queues_share_an_output_buffer_fairly_during_publishing(
    node: MemoryNode,
) -> None:
    """The queues whose publishes are read first must not fill the whole buffer."""
    consumer = node.channel()
    node.core_client(consumer.peer).output_size_max = 5_000
    publishers = {name: node.channel() for name in "abcd"}
    for name in publishers:
        consumer.declare_queue(name)
        consumer.consume(name, tag=name)
    counts = dict.fromkeys(publishers, 0)
    for _ in range(40):
        node.paused = True
        for name, publisher in publishers.items():
            for _ in range(4):
                publisher.publish(b"x" * 1000, key=name)
        for item in _read(node, consumer, False):
            counts[str(item.method.consumer_tag)] += 1
    assert max(counts.values()) - min(counts.values()) <= 10, counts


def _read(node: MemoryNode, ch: Channel, everything: bool) -> list[Message]:
    """Return the channel's deliveries. Unless `everything` is set, read its socket only once."""
    if everything:
        return [item for item in items(ch) if isinstance(item, Message)]
    node.paused = True
    node.settle()
    node.take_output(ch.peer)
    return [item for item in items(ch) if isinstance(item, Message)]


def test_the_least_recently_served_queue_is_served_first() -> None:
    context = QueueContext(FEATURES)
    queues = [
        make_queue(name, queue_id=number, context=context) for number, name in enumerate("abc")
    ]
    queues[0].last_served_sequence, queues[2].last_served_sequence = 9, 4
    assert [queue.name for queue in sorted(queues, key=last_served)] == ["b", "c", "a"]


def test_a_requeued_message_keeps_its_position_and_is_marked_redelivered() -> None:
    queue = make_queue()
    for number in range(4):
        queue.enqueue(make_message(b"%d" % number))
    first, second = queue.line.ready.take(), queue.line.ready.take()
    queue.requeue([second, first], False)
    found = [(entry.index, entry.redelivered) for entry in queue.line.ready.take_all()]
    assert found == [(0, True), (1, True), (2, False), (3, False)]


def test_a_requeue_to_a_deleted_queue_is_ignored() -> None:
    queue = make_queue()
    queue.enqueue(make_message())
    queue.enqueue(make_message())
    entry = queue.line.ready.take()
    assert queue.delete() == 1
    queue.requeue([entry], False)
    entry.line.settle(entry, reasons.ACKNOWLEDGED)
    assert queue.line.ready.count == 0


def test_a_purge_removes_only_ready_messages(node: MemoryNode, ch: Channel) -> None:
    """After a restart, the unacked message is back and the purged ones are not."""
    ch.declare_queue("q", durable=True)
    ch.fill("q", b"0", b"1", b"2", properties=PERSISTENT)
    ch.must_get("q")
    assert ch.purge("q") == 2
    node.advance(1.0)
    node.restart(clean=False)
    assert node.channel().get_bodies("q") == [b"0"]


def test_only_persistent_messages_in_durable_queues_reach_the_journal(
    node: MemoryNode, ch: Channel
) -> None:
    for name, durable in (("durable", True), ("transient", False)):
        ch.declare_queue(name, durable=durable)
        ch.fill(name, b"m", properties=PERSISTENT)
        ch.fill(name, b"m")
    states = {
        name: [entry.state != VOLATILE for entry in node.queue(name).line.ready.entries()]
        for name in ("durable", "transient")
    }
    assert states == {"durable": [True, False], "transient": [False, False]}


def test_a_message_that_is_settled_before_its_batch_is_never_written(
    node: MemoryNode, ch: Channel
) -> None:
    ch.declare_queue("q", durable=True)
    worker = node.channel()
    worker.consume("q", no_ack=True)
    node.paused = True
    ch.publish(b"m", key="q", properties=PERSISTENT)
    node.hand_over()
    assert [entry.state for entry in node.broker.journal.appended] == [SETTLED]
    node.paused = False
    worker.expect_delivery(b"m")
    node.restart(clean=False)
    assert node.channel().get_bodies("q") == []


def test_outstanding_messages_are_counted(node: MemoryNode, ch: Channel) -> None:
    ch.declare_queue("q")
    ch.fill("q", b"0", b"1", b"2", b"3")
    queue = node.queue("q")
    tags = [ch.must_get("q").tag for _ in range(3)]
    ch.must_get("q", no_ack=True)
    assert queue.unacked_count == 3
    ch.ack(tags[1])
    ch.nack(tags[0])
    assert (queue.unacked_count, queue.line.ready.count) == (1, 1)
    ch.close()
    assert (queue.unacked_count, queue.line.ready.count) == (0, 2)


def test_an_entry_refers_to_its_queue() -> None:
    queue = make_queue(queue_id=9)
    entry = make_entry(queue, 3)
    assert (entry.line.queue, entry.queue_id, entry.index) == (queue, 9, 3)
    assert entry.consumer is None


def test_rules_without_limits_skip_the_per_message_checks() -> None:
    queue = make_queue()
    queue.set_rules(Rules({"x-max-priority": 0}))
    assert not queue.needs_message_checks
    queue.set_rules(Rules({"x-max-length": 1}))
    assert queue.needs_message_checks
