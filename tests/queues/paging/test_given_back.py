"""Eviction of read-ahead and requeued messages under memory pressure."""

import pytest
from pamqp.common import FieldTable

from amqbroker.queues.paging.memory import SMALL_READ_BYTES
from tests.support.messages import PERSISTENT
from tests.support.node import MemoryNode
from tests.support.peer import Channel

BODY = bytes(1000)
COUNT = 300


def fill(node: MemoryNode, ch: Channel, name: str, *, durable: bool = True) -> list[bytes]:
    """Fill a queue, and page out all of its messages."""
    ch.declare_queue(name, durable=durable)
    bodies = [b"%d " % number + BODY for number in range(COUNT)]
    for body in bodies:
        ch.publish(body, key=name, properties=PERSISTENT)
    memory = node.broker.memory
    memory.spill(node.queue(name).line, 0)
    node.advance(0.1)
    assert node.queue(name).line.ready.on_disk_count == COUNT
    assert memory.bytes == 0
    return bodies


def fetch(ch: Channel, count: int = 2 * COUNT, **arguments: str) -> tuple[list[bytes], list[int]]:
    """Fill a new queue and get every message without acking. Return the bodies and tags."""
    named: FieldTable = {"x-" + key.replace("_", "-"): arguments[key] for key in arguments}
    ch.declare_queue("q", durable=True, arguments=named)
    bodies = [b"%d " % number + BODY for number in range(count)]
    for body in bodies:
        ch.publish(body, key="q", properties=PERSISTENT)
    return bodies, [ch.must_get("q").tag for _ in bodies]


def press(node: MemoryNode, bytes_max: int = 0) -> None:
    """Lower the message memory limit, and let paging run."""
    node.broker.memory.bytes_max = bytes_max
    node.run()
    node.queue("q").wake()
    node.advance(0.1)


def test_read_ahead_is_small_for_a_consumer_at_its_prefetch_limit(
    node: MemoryNode, ch: Channel
) -> None:
    fill(node, ch, "q")
    ch.qos(1)
    ch.consume("q")
    assert 0 < node.broker.memory.bytes < 8 * SMALL_READ_BYTES
    assert node.queue("q").line.ready.on_disk_count > COUNT // 2


def test_read_ahead_is_evicted_under_memory_pressure(node: MemoryNode, ch: Channel) -> None:
    bodies = fill(node, ch, "q")
    ch.qos(1)
    ch.consume("q")
    tag = ch.expect_delivery().tag
    memory = node.broker.memory
    memory.head_eviction_min_bytes = 1000
    assert memory.bytes > 20_000
    press(node)
    # The unacked message stays in memory.
    assert memory.bytes < 2000
    found = [bodies[0]]
    while len(found) < COUNT:
        ch.ack(tag)
        message = ch.expect_delivery()
        found.append(message.body)
        tag = message.tag
    assert found == bodies
    ch.ack(tag)
    node.advance(0.1)
    assert node._disk.segments == {}


def test_a_purge_settles_requeued_messages_that_were_evicted(node: MemoryNode, ch: Channel) -> None:
    fill(node, ch, "q")
    # A segment is kept while any of its messages is unacked.
    tags = [ch.must_get("q").tag for _ in range(COUNT)]
    ch.nack(tags[-2], multiple=True)
    press(node)
    assert ch.purge("q") == COUNT - 1
    node.advance(0.1)
    node.restart(clean=False)
    assert len(node.channel().get_bodies("q")) == 1


@pytest.mark.long
def test_requeued_messages_from_segments_are_evicted_without_a_rewrite(
    node: MemoryNode, ch: Channel
) -> None:
    bodies = fill(node, ch, "q")
    tags = [ch.must_get("q").tag for _ in range(COUNT)]
    ch.nack(tags[-1], multiple=True)
    memory = node.broker.memory
    assert memory.bytes > COUNT * 1000
    written = sum(map(len, node._disk.segments.values()))
    press(node)
    assert memory.bytes == 0
    assert sum(map(len, node._disk.segments.values())) == written
    assert node.queue("q").ready_count() == COUNT
    message = ch.must_get("q")
    assert (message.body, message.redelivered) == (bodies[0], True)
    assert ch.get_bodies("q") == bodies[1:]


@pytest.mark.long
def test_requeued_messages_that_were_never_paged_out_are_paged_out(
    node: MemoryNode, ch: Channel
) -> None:
    bodies, tags = fetch(ch)
    ch.nack(tags[-1], multiple=True)
    press(node)
    assert node.broker.memory.bytes == 0
    node.restart(clean=False)
    assert node.channel().get_bodies("q") == bodies


@pytest.mark.long
def test_unacked_messages_are_left_out_of_a_segment_of_requeued_ones(
    node: MemoryNode, ch: Channel
) -> None:
    bodies, tags = fetch(ch)
    ch.qos(1)
    ch.consume("q")
    for place, tag in enumerate(tags):
        if place != COUNT:
            ch.nack(tag)
    assert ch.expect_delivery().body == bodies[0]
    press(node)
    # All but two: the delivered message, and the one that was never requeued.
    assert node.queue("q").line.ready.on_disk_count == 2 * COUNT - 2
    assert len(node._disk.segments) == 2
    node.restart(clean=False)
    assert node.channel().get_bodies("q") == bodies


@pytest.mark.long
def test_an_unacked_get_is_left_out_of_a_segment_of_requeued_messages(
    node: MemoryNode, ch: Channel
) -> None:
    bodies, tags = fetch(ch, 2 * COUNT + 1)
    for place, tag in enumerate(tags):
        if place != COUNT:
            ch.nack(tag)
    press(node)
    assert node.queue("q").line.ready.on_disk_count == 2 * COUNT
    node.restart(clean=False)
    assert node.channel().get_bodies("q") == bodies


@pytest.mark.long
def test_paging_requeued_messages_skips_those_acked_in_the_same_turn(
    node: MemoryNode, ch: Channel
) -> None:
    ch.declare_queue("q", durable=True)
    bodies = [b"%d " % number + BODY for number in range(2 * COUNT)]
    for body in bodies:
        ch.publish(body, key="q", properties=PERSISTENT)
    node.advance(1)
    tags = [ch.must_get("q").tag for _ in bodies]
    node.paused = True
    node.broker.memory.bytes_max = 0
    for place, tag in enumerate(tags):
        if place % 3 == 1:
            ch.ack(tag)
        else:
            ch.nack(tag)
    node.paused = False
    node.run()
    node.advance(1)
    assert node.queue("q").line.ready.on_disk_count == COUNT * 4 // 3
    left = [body for place, body in enumerate(bodies) if place % 3 != 1]
    node.restart(clean=False)
    again = node.channel()
    assert node.queue("q").ready_count() == len(left)
    assert again.get_bodies("q") == left


def test_a_purge_drops_evicted_messages_but_keeps_unacked_ones(
    node: MemoryNode, ch: Channel
) -> None:
    fill(node, ch, "q")
    tags = [ch.must_get("q").tag for _ in range(10)]
    for tag in tags[:5]:
        ch.nack(tag)
    press(node)
    assert ch.purge("q") == COUNT - 5
    node.advance(0.1)
    node.restart(clean=False)
    assert node.queue("q").ready_count() == 5


@pytest.mark.long
def test_an_ack_in_the_turn_of_a_page_out_is_not_counted_against_the_segment(
    node: MemoryNode, ch: Channel
) -> None:
    """The ack record follows the segment record in the journal.

    If the ack lowered the segment's message count, the segment would be deleted while it still held
    a message.
    """
    bodies, tags = fetch(ch)
    node.broker.memory.bytes_max = 0
    node.paused = True
    ch.nack(tags[COUNT - 1], multiple=True)
    ch.ack(tags[COUNT])
    ch.nack(tags[-1], multiple=True)
    node.paused = False
    node.advance(0.1)
    assert node.queue("q").line.ready.on_disk_count == 2 * COUNT - 1
    del bodies[COUNT]
    for body in bodies[:-1]:
        message = ch.must_get("q")
        assert message.body == body
        ch.ack(message.tag)
    node.advance(0.1)
    node.restart(clean=False)
    assert node.channel().get_bodies("q") == bodies[-1:]


@pytest.mark.long
def test_a_pending_dead_letter_is_left_out_of_a_segment_of_requeued_messages(
    node: MemoryNode, ch: Channel
) -> None:
    ch.declare_queue(
        "full", durable=True, arguments={"x-max-length": 1, "x-overflow": "reject-publish"}
    )
    ch.publish(b"first", key="full", properties=PERSISTENT)
    bodies, tags = fetch(ch, dead_letter_exchange="", dead_letter_routing_key="full")
    for place, tag in enumerate(tags):
        ch.nack(tag, requeue=place != COUNT)
    press(node)
    assert node.queue("q").line.ready.on_disk_count == 2 * COUNT - 1
    node.restart(clean=False)
    assert node.channel().get_bodies("q") == bodies


@pytest.mark.long
def test_a_message_with_a_delivery_count_is_paged_out_after_a_restart(
    node: MemoryNode, ch: Channel
) -> None:
    ch.declare_queue("q", durable=True, arguments={"x-delivery-limit": 9})
    bodies = [b"%d " % number + BODY for number in range(3 * COUNT)]
    for body in bodies:
        ch.publish(body, key="q", properties=PERSISTENT)
    tags = [ch.must_get("q").tag for _ in range(2 * COUNT)]
    node.broker.memory.spill(node.queue("q").line, 0)
    ch.nack(tags[COUNT])
    node.advance(0.1)
    node.restart(clean=False)
    assert node.queue("q").line.ready.on_disk_count == COUNT
    press(node)
    assert node.queue("q").line.ready.on_disk_count == 3 * COUNT
    node.restart(clean=False)
    assert node.channel().get_bodies("q") == bodies


@pytest.mark.long
def test_eviction_keeps_the_delivery_count_of_a_transient_message(
    node: MemoryNode, ch: Channel
) -> None:
    ch.declare_queue("q", durable=True, arguments={"x-delivery-limit": 1})
    for _ in range(COUNT):
        ch.publish(BODY, key="q")
    for left in (COUNT, 0):
        tags = [ch.must_get("q").tag for _ in range(COUNT)]
        press(node)
        assert node.broker.memory.evicted_unacked_count > 0
        ch.nack(tags[-1], multiple=True)
        press(node)
        assert node.queue("q").ready_count() == left
