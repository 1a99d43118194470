"""Delivery from a queue whose head is paged out, including slow and failing disks."""

from pamqp.commands import Basic, Queue

from amqbroker.queues.paging.memory import HeldIndexes
from amqbroker.queues.paging.page_in import (
    DAMAGED_ATTEMPTS_MAX,
    READ_ATTEMPTS_MAX,
    READ_RETRY_DELAY_S,
)
from amqbroker.store.format.records import FILE_HEADER_BYTES
from tests.support.messages import PERSISTENT, Message
from tests.support.node import items
from tests.support.queues.paging import (
    PagingNode,
    damage,
    fail_sector_read,
    fill,
    press,
    segment_of,
)


def test_commands_behind_a_get_wait_until_its_message_is_paged_in() -> None:
    node = PagingNode()
    ch = node.channel()
    fill(ch, b"1", b"2")
    assert node.queue("q").line.ready.on_disk_count == 2
    node.disk_is_slow = True
    ch.send(Basic.Get(queue="q"))
    ch.send(Queue.Declare(queue="q", passive=True))
    ch.send(Basic.Get(queue="q"))
    assert items(ch) == []
    node.disk_is_slow = False
    node.run()
    first, declared, second = items(ch)
    assert isinstance(first, Message)
    assert (first.body, first.tag) == (b"1", 1)
    assert isinstance(declared, Queue.DeclareOk)
    assert declared.message_count == 1
    assert isinstance(second, Message)
    assert second.method.message_count == 0


def test_deferred_bytes_return_to_zero_after_a_pending_get_completes() -> None:
    """A leak would make the broker stop reading the connection after a few thousand commands."""
    node = PagingNode()
    ch = node.channel()
    fill(ch, b"1", b"2")
    node.disk_is_slow = True
    ch.send(Basic.Get(queue="q"))
    ch.send(Queue.Declare(queue="q", passive=True))
    client = node.core_client(ch.peer)
    assert client.deferred_bytes > 0
    node.disk_is_slow = False
    node.run()
    assert len(items(ch)) == 2
    assert client.deferred_bytes == 0


def test_gets_of_two_channels_are_answered_in_order() -> None:
    node = PagingNode()
    first, second = node.channel(), node.channel()
    fill(first, b"1", b"2")
    node.disk_is_slow = True
    first.send(Basic.Get(queue="q"))
    second.send(Basic.Get(queue="q"))
    node.disk_is_slow = False
    node.run()
    assert [item.body for ch in (first, second) for item in items(ch)] == [b"1", b"2"]


def test_a_pending_get_returns_get_empty_when_its_queue_is_purged() -> None:
    node = PagingNode()
    ch, other = node.channel(), node.channel()
    fill(ch, b"1", b"2")
    node.disk_is_slow = True
    ch.send(Basic.Get(queue="q"))
    node.disk_is_slow = True
    assert other.purge("q") == 2
    assert [type(item) for item in items(ch)] == [Basic.GetEmpty]
    node.disk_is_slow = False
    node.run()
    assert items(ch) == []
    fill(ch, b"3")
    assert ch.must_get("q").body == b"3"


def test_a_pending_get_returns_get_empty_when_its_queue_is_deleted() -> None:
    node = PagingNode()
    ch, other = node.channel(), node.channel()
    fill(ch, b"1")
    node.disk_is_slow = True
    ch.send(Basic.Get(queue="q"))
    other.send(Queue.Delete(queue="q"))
    node.disk_is_slow = False
    node.run()
    assert [type(item) for item in items(ch)] == [Basic.GetEmpty]
    ch.declare_queue("q")


def test_a_disconnect_during_a_pending_get_leaves_the_message_ready() -> None:
    node = PagingNode()
    ch, other = node.channel(), node.channel()
    fill(other, b"1")
    node.disk_is_slow = True
    ch.send(Basic.Get(queue="q"))
    ch.peer.drop()
    node.disk_is_slow = False
    node.run()
    assert other.must_get("q").body == b"1"


def test_message_counts_are_exact_for_a_paged_out_queue() -> None:
    node = PagingNode()
    ch = node.channel()
    fill(ch, *[b"%d" % number for number in range(20)])
    assert ch.declare_queue("q", passive=True).message_count == 20
    held = [ch.must_get("q").tag for _ in range(3)]
    assert ch.declare_queue("q", passive=True).message_count == 17
    assert ch.purge("q") == 17
    ch.nack(held[1])
    assert ch.declare_queue("q", passive=True).message_count == 1
    assert ch.must_get("q").body == b"1"
    assert ch.delete_queue("q") == 0
    assert node._disk.segments == {}


def test_requeued_messages_come_before_those_on_disk() -> None:
    node = PagingNode()
    ch = node.channel()
    fill(ch, *[b"%d" % number for number in range(8)])
    tags = [ch.must_get("q").tag for _ in range(4)]
    fill(ch, b"8")
    ch.nack(tags[2])
    ch.nack(tags[0])
    ch.sync("q")
    assert ch.get_bodies("q") == [b"0", b"2", b"4", b"5", b"6", b"7", b"8"]


def test_transient_queues_are_paged_out_and_their_segments_are_deleted() -> None:
    node = PagingNode()
    ch = node.channel()
    bodies = [b"%d" % number for number in range(10)]
    fill(ch, *bodies, durable=False)
    assert node.queue("q").line.ready.on_disk_count == 10
    assert ch.get_bodies("q") == bodies
    node.run()
    assert node._disk.segments == {}


def test_a_damaged_block_is_reported_counted_and_never_served() -> None:
    node = PagingNode()
    ch = node.channel()
    node.paused = True
    ch.send(Queue.Declare(queue="q", durable=True))
    for number in range(3):
        ch.publish(b"first %d" % number, key="q", properties=PERSISTENT)
    node.paused = False
    node.run()
    items(ch)
    fill(ch, b"second")
    name = segment_of(node)
    damage(node, FILE_HEADER_BYTES + 50)
    assert ch.get_bodies("q") == [b"second"]
    assert ch.declare_queue("q", passive=True).message_count == 0
    assert node.broker.context.damage.lost_message_count == 3
    assert f"queue 'q': {name}, offset 32: a block of 3 messages is damaged" in node.log_lines
    assert any("queue 'q' has lost 3 messages" in line for line in node.log_lines)


def test_a_failing_read_is_retried_and_then_skipped() -> None:
    node = PagingNode()
    node.broker.memory.read_bytes = 40  # the first block's header
    ch = node.channel()
    fill(ch, b"1", b"2")
    node.disk_is_slow = True
    ch.send(Basic.Get(queue="q"))
    for attempt in range(READ_ATTEMPTS_MAX):
        (request,) = node.node.take_reads()
        assert request.attempts == attempt + 1
        node.node.messages_read(request, None, "Input/output error", node.now)
        node.run()
        node.advance(READ_RETRY_DELAY_S)
    fail_sector_read(node)
    name = segment_of(node)
    first = (
        f"queue 'q' cannot read {name} at offset 32: Input/output error. Deliveries are suspended "
        "while it retries for a minute. Check the disk"
    )
    assert node.log_lines.count(first) == 1
    assert f"queue 'q': {name}, offset 32: Input/output error" in node.log_lines
    node.disk_is_slow = False
    node.run()
    (message,) = items(ch)
    assert isinstance(message, Message)
    assert message.body == b"2"
    assert node.broker.context.damage.lost_message_count == 1
    assert node.queue("q").line.ready.count == 0


def test_segment_reads_are_retried_fewer_times_once_a_message_was_skipped_as_unreadable() -> None:
    node = PagingNode()
    ch = node.channel()
    fill(ch, b"1", b"2", b"3")
    node.disk_is_slow = True
    ch.send(Basic.Get(queue="q"))
    attempts = []
    while requests := node.node.take_reads():
        attempts.append(requests[0].attempts)
        node.node.messages_read(requests[0], None, "Input/output error", node.now)
        node.run()
        node.advance(READ_RETRY_DELAY_S)
    assert attempts[:READ_ATTEMPTS_MAX] == list(range(1, READ_ATTEMPTS_MAX + 1))
    assert set(attempts[READ_ATTEMPTS_MAX:]) == set(range(1, DAMAGED_ATTEMPTS_MAX + 1))
    assert node.broker.context.damage.lost_message_count == 3


def test_a_read_that_fails_once_loses_no_message() -> None:
    node = PagingNode()
    ch = node.channel()
    fill(ch, b"1")
    node.disk_is_slow = True
    ch.send(Basic.Get(queue="q"))
    (request,) = node.node.take_reads()
    node.node.messages_read(request, None, "Too many open files", node.now)
    node.disk_is_slow = False
    node.advance(READ_RETRY_DELAY_S)
    (message,) = items(ch)
    assert isinstance(message, Message)
    assert message.body == b"1"
    assert node.broker.context.damage.lost_message_count == 0


def test_paged_out_messages_keep_their_priority_order_after_a_restart() -> None:
    node = PagingNode()
    ch = node.channel()
    ch.declare_queue("q", durable=True, arguments={"x-max-priority": 9})
    for number in range(20):
        properties = Basic.Properties(delivery_mode=2, priority=number % 4)
        ch.publish(b"%d" % number, key="q", properties=properties)
    ch.sync("q")
    assert [line.ready.on_disk_count for line in node.queue("q").lines()] == [5, 5, 5, 5]
    node.restart(clean=False)
    expected = [b"%d" % number for number in sorted(range(20), key=lambda each: -(each % 4))]
    assert node.channel().get_bodies("q") == expected
    node.advance(1.0)
    assert node._disk.segments == {}


def test_drop_head_drops_requeued_messages_before_paged_out_ones() -> None:
    node = PagingNode()
    ch = node.channel()
    ch.declare_queue("q", durable=True, arguments={"x-max-length": 6})

    def publish(*numbers: int) -> None:
        for number in numbers:
            ch.publish(b"%d" % number, key="q", properties=PERSISTENT)
        ch.sync("q")

    publish(0, 1, 2)
    publish(3, 4, 5)
    node.advance(0.1)
    publish(6, 7, 8)
    publish(9, 10)
    five = ch.must_get("q")
    node.advance(0.1)
    six = ch.must_get("q")
    assert (five.body, six.body) == (b"5", b"6")
    ch.nack(six.tag)
    ch.sync("q")
    publish(11, 12, 13)
    ch.nack(five.tag)
    ch.sync("q")
    publish(14)
    assert ch.get_bodies("q") == [b"%d" % number for number in range(9, 15)]


def test_a_read_that_an_eviction_cancels_is_requested_again() -> None:
    node = PagingNode()
    ch = node.channel()
    fill(ch, b"1", b"2", b"3")
    first, second = ch.must_get("q"), ch.must_get("q")
    press(node)
    ch.reject(second.tag, requeue=True)
    node.broker.memory.bytes_max = 1 << 20
    ch.reject(ch.must_get("q").tag, requeue=True)
    ch.reject(first.tag, requeue=True)
    node.disk_is_slow = True
    ch.consume("q", no_ack=True)
    line = node.queue("q").line
    assert line.backlog.is_reading
    line.page_out_head(HeldIndexes(), False, 1 << 20)
    assert not line.backlog.is_reading
    node.disk_is_slow = False
    node.run()
    assert [each.body for each in items(ch)] == [b"1", b"2", b"3"]
