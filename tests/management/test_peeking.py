"""Peeking reads messages from memory and disk without changing the queue."""

from __future__ import annotations

import pytest

from amqbroker.management.peeking import Peek
from tests.support.messages import PERSISTENT
from tests.support.node import MemoryNode
from tests.support.queues.paging import LateDiskNode, PagingNode, damage, fill, segment_of
from tests.support.queues.peeking import bodies, look


def test_peek_returns_messages_in_delivery_order() -> None:
    node = MemoryNode()
    ch = node.channel()
    ch.declare_queue("q")
    for body in (b"1", b"2", b"3", b"4"):
        ch.publish(body, key="q")
    ch.nack(ch.must_get("q").tag, requeue=True)
    ch.must_get("q")
    ch.nack(ch.must_get("q").tag, requeue=True)
    seen = look(node).messages()
    assert [(each.message.body, each.redelivered) for each in seen] == [
        (b"2", True),
        (b"3", False),
        (b"4", False),
    ]
    assert [each.deliveries for each in seen] == [1, 0, 0]
    assert bodies(look(node, 2)) == [b"2", b"3"]
    assert node.queue("q").ready_count() == 3
    assert ch.get_bodies("q") == [b"2", b"3", b"4"]


def test_peek_reads_paged_out_messages_without_changing_the_queue() -> None:
    node = PagingNode()
    ch = node.channel()
    fill(ch, *[b"%d" % number for number in range(40)])
    ready = node.queue("q").line.ready
    assert ready.on_disk_count > 30
    ch.nack(ch.must_get("q").tag, requeue=True)
    before = (ready.count, ready.on_disk_count, node.queue("q").unacked_count)
    seen = look(node).messages()
    assert [each.message.body for each in seen] == [b"%d" % number for number in range(40)]
    assert [each.redelivered for each in seen] == [True] + [False] * 39
    assert bodies(look(node, 7)) == [b"%d" % number for number in range(7)]
    assert (ready.count, ready.on_disk_count, node.queue("q").unacked_count) == before
    assert ch.get_bodies("q") == [b"%d" % number for number in range(40)]


def test_after_a_restart_settled_messages_are_not_shown() -> None:
    node = PagingNode()
    ch = node.channel()
    fill(ch, *[b"%d" % number for number in range(20)])
    taken = [ch.must_get("q") for _ in range(6)]
    for message in taken[1:5]:
        ch.ack(message.tag)
    ch.sync("q")
    node.restart(clean=True)
    expected = [b"0"] + [b"%d" % number for number in range(5, 20)]
    seen = look(node).messages()
    assert [each.message.body for each in seen] == expected
    assert [each.redelivered for each in seen] == [True, True] + [False] * 14
    assert node.channel().get_bodies("q") == expected


def test_peek_returns_higher_priorities_first() -> None:
    node = MemoryNode()
    ch = node.channel()
    ch.declare_queue("q", arguments={"x-max-priority": 5})
    for priority in (0, 3, 1, 3):
        properties = type(PERSISTENT)(priority=priority)
        ch.publish(b"%d" % priority, key="q", properties=properties)
    assert bodies(look(node)) == [b"3", b"3", b"1", b"0"]
    assert bodies(look(node, 3)) == [b"3", b"3", b"1"]


def test_peek_waits_for_a_pending_segment_write() -> None:
    node = PagingNode()
    ch = node.channel()
    ch.declare_queue("q", durable=True)
    node.disk_is_slow = True
    ch.publish(b"1", key="q", properties=PERSISTENT)
    node.run()
    queue = node.queue("q")
    node.disk_is_slow = False
    node.run()
    assert queue.line.ready.on_disk_count == 1
    node.disk_is_slow = True
    ch.publish(b"2", key="q", properties=PERSISTENT)
    node.run()
    peek = Peek(queue, 10)
    while (piece := peek.next_piece()) is not None:
        peek.piece_read(node._disk.read_at(piece.name, piece.offset, piece.length))
    if peek.is_waiting_for_write():
        node.disk_is_slow = False
        node.run()
        while (piece := peek.next_piece()) is not None:
            peek.piece_read(node._disk.read_at(piece.name, piece.offset, piece.length))
    assert bodies(peek) == [b"1", b"2"]


def test_peek_reports_a_damaged_segment() -> None:
    node = PagingNode()
    ch = node.channel()
    fill(ch, b"1")
    fill(ch, b"2", b"3")
    damage(node, 70)
    peek = look(node)
    assert len(peek.problems()) == 1
    assert peek.problems()[0].startswith(segment_of(node))


def test_peek_skips_a_fully_read_segment() -> None:
    node = LateDiskNode()
    ch = node.channel()
    ch.declare_queue("q", durable=True, arguments={"x-max-length": 5})
    with ch.peer.one_write():
        for body in (b"1", b"2", b"3", b"4", b"5"):
            ch.publish(body, key="q", properties=PERSISTENT)
    ch.must_get("q", no_ack=True)
    ch.publish(b"6", key="q", properties=PERSISTENT)
    node.run()
    assert bodies(look(node)) == [b"2", b"3", b"4", b"5", b"6"]


@pytest.mark.parametrize("durable", [True, False])
def test_peek_shows_the_delivery_count_of_a_requeued_paged_out_message(durable: bool) -> None:
    node = PagingNode()
    ch = node.channel()
    ch.declare_queue("q", durable=durable, arguments={"x-delivery-limit": 9})
    ch.fill("q", *[b"%d" % number for number in range(6)], properties=PERSISTENT)
    for returns in (1, 2):
        tags = [ch.must_get("q").tag for _ in range(4)]
        ch.nack(tags[-1], multiple=True)
        node.advance(0.1)
        assert node.queue("q").line.ready.on_disk_count > 2
        assert [each.deliveries for each in look(node).messages()] == [returns] * 4 + [0, 0]
