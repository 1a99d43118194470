"""Queue entries and their delivery state."""

from amqbroker.message import VOLATILE
from amqbroker.queues.entry import QueueEntry
from tests.support.factories import make_entry, make_queue
from tests.support.node import MemoryNode
from tests.support.peer import Channel


def test_a_new_entry_is_ready_and_has_no_consumer() -> None:
    queue = make_queue(queue_id=4)
    entry = make_entry(queue, 17)
    assert (entry.line, entry.queue_id, entry.index, entry.state) == (queue.line, 4, 17, VOLATILE)
    assert (entry.consumer, entry.delivery_tag, entry.outstanding) == (None, 0, False)
    assert not entry.counts_in_global_prefetch
    assert not entry.redelivered


def test_a_requeued_entry_is_reused_and_loses_its_consumer(node: MemoryNode, ch: Channel) -> None:
    ch.declare_queue("q")
    ch.fill("q", b"m")
    entry = node.queue("q").line.ready.entries()[0]
    ch.qos(5, global_=True)
    ch.consume("q", "t")
    tag = ch.expect_delivery(b"m").tag
    assert entry.consumer is node.core_channel(ch).consumers["t"]
    assert (entry.delivery_tag, entry.outstanding, entry.counts_in_global_prefetch) == (
        tag,
        True,
        True,
    )
    ch.cancel("t")
    ch.nack(tag)
    assert node.queue("q").line.ready.entries() == [entry]
    _assert_not_outstanding(entry)
    assert entry.redelivered


def _assert_not_outstanding(entry: QueueEntry) -> None:
    assert (entry.consumer, entry.outstanding, entry.counts_in_global_prefetch) == (
        None,
        False,
        False,
    )
