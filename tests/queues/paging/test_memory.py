"""Memory accounting for messages, and the choice of which lines to page out."""

import pytest

from amqbroker.message import ENTRY_OVERHEAD_BYTES, MESSAGE_OVERHEAD_BYTES
from amqbroker.queues.assembly import FEATURES
from amqbroker.queues.context import QueueContext
from amqbroker.queues.line import HEAD_MESSAGES_KEPT
from amqbroker.queues.paging.memory import (
    EAGER_SPILL_BYTES,
    LARGE_TAIL_BYTES_MAX,
    READ_BYTES,
    SMALL_READ_BYTES,
    SPILL_BYTES,
    THREADED_READ_BYTES,
    Memory,
)
from amqbroker.queues.queue import Queue
from amqbroker.store.journal.batch import Batch
from amqbroker.store.segments.outbox import SEGMENT_MESSAGES_MAX, SEGMENT_SIZE_MAX, SegmentOutbox
from tests.support.factories import make_message, make_queue
from tests.support.messages import PERSISTENT
from tests.support.node import MemoryNode
from tests.support.peer import Channel


def make_memory(bytes_max: int = 1 << 30) -> Memory:
    return Memory(SegmentOutbox(bytes(8)), bytes_max)


def filled(context: QueueContext, queue_id: int, count: int, body_bytes: int = 100) -> Queue:
    queue = make_queue(queue_id=queue_id, context=context)
    for _ in range(count):
        queue.enqueue(make_message(bytes(body_bytes)))
    return queue


def write_all(memory: Memory) -> None:
    """Complete all pending page-outs."""
    while memory.spilling_lines:
        memory.write_spills()
        take(memory)
        memory.batch_finished(True)


def take(memory: Memory) -> int:
    """Put the pending segment writes into a batch, and return their size in bytes."""
    batch = Batch(1, [], False, None, [])
    memory.outbox.fill_batch(batch, False)
    memory.batch_taken()
    return sum(len(chunk) for write in batch.segments for chunk in write.chunks)


def test_a_shared_message_is_counted_once_plus_an_overhead_per_entry() -> None:
    memory = make_memory()
    message = make_message(b"12345")
    cost = MESSAGE_OVERHEAD_BYTES + 5 + len(message.header)
    memory.hold(message)
    assert memory.bytes == cost + ENTRY_OVERHEAD_BYTES
    memory.hold(message)
    assert memory.bytes == cost + 2 * ENTRY_OVERHEAD_BYTES
    memory.release(message)
    memory.release(message)
    assert memory.bytes == 0


def test_a_short_tail_is_not_paged_out() -> None:
    context = QueueContext(FEATURES, make_memory())
    queue = filled(context, 1, 1000)
    context.memory.check_tail(queue.line)
    assert context.memory.spilling_lines == []


@pytest.mark.long
def test_half_of_an_overlong_tail_is_paged_out() -> None:
    context = QueueContext(FEATURES, make_memory())
    memory = context.memory
    queue = filled(context, 1, 0)
    message = make_message(b"")
    message.cost = 0
    for _ in range(SEGMENT_MESSAGES_MAX + 1):
        queue.enqueue(message)
    memory.check_tail(queue.line)
    memory.check_tail(queue.line)
    assert memory.spilling_lines == [queue.line]
    while memory.spilling_lines:
        memory.write_spills()
    assert queue.line.ready.count == SEGMENT_MESSAGES_MAX + 1
    assert queue.line.ready.tail_cost() <= SEGMENT_SIZE_MAX // 2


def test_a_tail_of_large_bodies_is_paged_out_early_and_entirely() -> None:
    context = QueueContext(FEATURES, make_memory())
    queue = filled(context, 1, LARGE_TAIL_BYTES_MAX // 100_000 + 1, 100_000)
    context.memory.check_tail(queue.line)
    write_all(context.memory)
    assert queue.line.ready.tail_count() == 0
    assert context.memory.bytes == 0


def test_memory_pressure_pages_out_the_longest_tails_first() -> None:
    context = QueueContext(FEATURES, make_memory(500_000))
    memory = context.memory
    queues = [filled(context, number, count) for number, count in enumerate([100, 900, 300, 10])]
    assert memory.needs_paging()
    memory.spill_longest_tails([queue.line for queue in queues])
    assert memory.spilling_lines == [queues[1].line]
    assert not memory.needs_paging()
    write_all(memory)
    assert memory.bytes < 375_000


def test_paging_backs_off_when_nothing_can_be_evicted() -> None:
    memory = make_memory(1000)
    messages = [make_message(bytes(900)) for _ in range(2)]
    memory.hold(messages[0])
    assert memory.needs_paging()
    memory.spill_longest_tails([])
    memory.end_paging_round()
    assert not memory.needs_paging()
    memory.hold(messages[1])
    assert memory.needs_paging()


def test_the_bytes_paged_out_in_one_batch_are_bounded() -> None:
    context = QueueContext(FEATURES, make_memory())
    queue = filled(context, 1, 60, 400_000)
    context.memory.spill(queue.line, 0)
    context.memory.write_spills()
    assert (
        4_000_000 < sum(len(c) for w in context.memory.outbox.writes for c in w.chunks) < 5_000_000
    )
    assert context.memory.spilling_lines == [queue.line]


def test_a_deleted_queue_is_not_paged_out() -> None:
    context = QueueContext(FEATURES, make_memory())
    queue = filled(context, 1, 10)
    context.memory.spill(queue.line, 0)
    queue.delete()
    context.memory.write_spills()
    assert context.memory.spilling_lines == []
    assert not context.memory.outbox.has_work()
    assert context.memory.bytes == 0


def test_the_head_of_a_queue_with_consumers_stays_in_memory(node: MemoryNode, ch: Channel) -> None:
    ch.declare_queue("q")
    ch.qos(1)
    ch.consume("q")
    count = HEAD_MESSAGES_KEPT + 10
    node.paused = True
    for _ in range(count + 1):
        ch.publish(b"", key="q")
    node.paused = False
    node.run()
    memory = node.broker.memory
    node.disk_is_slow = True
    memory.spill(node.queue("q").line, 0)
    node.run()
    assert node.queue("q").line.ready.on_disk_count == 10
    node.disk_is_slow = False
    node.run()
    memory.spill(node.queue("q").line, 0)
    node.run()
    assert memory.spilling_lines == []


def test_segment_reads_are_small_under_memory_pressure() -> None:
    memory = make_memory(1)
    assert memory.read_length() == READ_BYTES
    memory.hold(make_message())
    assert (memory.read_length(), memory.read_ahead_bytes()) == (SMALL_READ_BYTES, 0)


@pytest.mark.parametrize(("reads", "length"), [(2, READ_BYTES), (3, THREADED_READ_BYTES)])
def test_threaded_reads_are_larger_only_while_memory_is_ample(reads: int, length: int) -> None:
    memory = make_memory(reads * THREADED_READ_BYTES)
    memory.read_bytes = THREADED_READ_BYTES
    assert memory.read_length() == length


@pytest.mark.long
def test_a_growing_backlog_is_written_to_segments_without_journaling(
    node: MemoryNode, ch: Channel
) -> None:
    ch.declare_queue("q", durable=True)
    body = bytes(40_000)
    for _ in range(SEGMENT_SIZE_MAX // len(body) + 20):
        ch.publish(body, key="q", properties=PERSISTENT)
    line = node.queue("q").line
    assert line.ready.on_disk_count > 0
    before = sum(map(len, node._disk.files.values()))
    node.paused = True
    for _ in range(100):
        ch.publish(body, key="q", properties=PERSISTENT)
    node.paused = False
    node.run()
    assert sum(map(len, node._disk.files.values())) - before < 2 * len(body)
    # The older messages in memory were paged out first.
    assert line.ready.tail_count() == 0


def test_a_backlogged_tail_is_paged_out_in_one_step() -> None:
    """If the tail were written in pieces, new publishes would keep it growing meanwhile."""
    context = QueueContext(FEATURES, make_memory())
    memory = context.memory
    queue = filled(context, 1, SEGMENT_SIZE_MAX // 40_000 + 1, 40_000)
    memory.check_tail(queue.line)
    memory.write_spills()
    assert queue.line.ready.tail_cost() > SPILL_BYTES
    memory.check_tail(queue.line)
    memory.write_backlogged_tails(True)
    assert queue.line.ready.tail_count() == 0


def test_a_backlogged_tail_is_not_paged_out_at_once_when_disk_space_is_low() -> None:
    context = QueueContext(FEATURES, make_memory())
    memory = context.memory
    queue = filled(context, 1, 60, 100_000)
    memory.spill(queue.line, 5_000_000)
    memory.write_spills()
    memory.set_free_space(8_000_000)
    memory.check_tail(queue.line)
    memory.write_backlogged_tails(True)
    assert memory.spilling_lines == [queue.line]
    memory.set_free_space(1 << 40)
    memory.check_tail(queue.line)
    memory.write_backlogged_tails(False)
    assert queue.line.ready.tail_count() > 0


def test_a_tail_that_skips_the_eager_page_out_is_paged_out_incrementally() -> None:
    context = QueueContext(FEATURES, make_memory())
    memory = context.memory
    queue = filled(context, 1, 60, 100_000)
    memory.spill(queue.line, 0)
    write_all(memory)
    backlog = queue.line.backlog
    assert backlog is not None
    backlog.unread_bytes = SEGMENT_SIZE_MAX + 1
    for _ in range(60):
        queue.enqueue(make_message(bytes(10_000)))
    memory.check_tail(queue.line)
    assert memory.spilling_lines == []
    memory.write_backlogged_tails(False)
    write_all(memory)
    assert queue.line.ready.tail_count() == 0


@pytest.mark.parametrize("is_broken", [False, True])
def test_publishes_to_a_long_backlog_are_paged_out_immediately(
    node: MemoryNode, ch: Channel, is_broken: bool
) -> None:
    """If the disk fails, the counters of pending writes still return to zero."""
    ch.declare_queue("q", durable=True)
    body = bytes(40_000)
    for _ in range(SEGMENT_SIZE_MAX // len(body) + 20):
        ch.publish(body, key="q", properties=PERSISTENT)
    line = node.queue("q").line
    journal = node.broker.journal
    memory = node.broker.memory
    node.disk_is_slow = True
    # The first one is in the batch that is being written, the others wait for the next one.
    for _ in range(1 + EAGER_SPILL_BYTES // len(body) * 3):
        ch.publish(body, key="q", properties=PERSISTENT)
    assert memory.spilling_lines == []
    assert line.ready.tail_cost() <= EAGER_SPILL_BYTES
    assert len(journal.appended) * len(body) <= EAGER_SPILL_BYTES
    assert memory.next_batch_bytes > 2 * EAGER_SPILL_BYTES
    if is_broken:
        node.break_disk()
    node.disk_is_slow = False
    node.run()
    assert (memory.writing_bytes, memory.next_batch_bytes) == (0, 0)
    assert is_broken or memory.bytes == line.ready.tail_cost()


def test_new_messages_stay_in_memory_when_the_backlog_is_short(
    node: MemoryNode, ch: Channel
) -> None:
    ch.declare_queue("q")
    ch.qos(1)
    for _ in range(100):
        ch.publish(bytes(40_000), key="q")
    memory = node.broker.memory
    line = node.queue("q").line
    memory.spill(line, 0)
    node.run()
    ch.consume("q")
    for _ in range(100):
        ch.publish(bytes(40_000), key="q")
    assert line.ready.tail_count() == 100


def test_publishers_are_throttled_while_a_page_out_is_in_progress(
    node: MemoryNode, ch: Channel
) -> None:
    ch.declare_queue("q", durable=True)
    memory = node.broker.memory
    memory.bytes_max = 1000
    node.disk_is_slow = True
    ch.publish(bytes(2000), key="q")
    assert memory.writing_bytes > 2000
    assert node.is_held_back(ch.peer.transport)
    ch.publish(b"later", key="q")
    assert node.queue("q").ready_count() == 1
    node.disk_is_slow = False
    node.run()
    assert node.queue("q").ready_count() == 2
    assert memory.writing_bytes == 0
    assert not node.is_held_back(ch.peer.transport)


def test_publishers_are_not_throttled_when_nothing_can_be_paged_out(
    node: MemoryNode, ch: Channel
) -> None:
    ch.declare_queue("q")
    ch.consume("q")
    node.broker.memory.bytes_max = 1000
    for _ in range(10):
        ch.publish(bytes(2000), key="q")
    assert not node.is_held_back(ch.peer.transport)
    assert node.queue("q").unacked_count == 10


def test_messages_are_delivered_from_memory_after_a_failed_page_out(
    node: MemoryNode, ch: Channel
) -> None:
    ch.declare_queue("q", durable=True)
    memory = node.broker.memory
    bodies = [b"%d" % number for number in range(9)]
    for body in bodies[:3]:
        ch.publish(body, key="q")
    memory.bytes_max = 0
    node.advance(0.1)
    ch.publish(bodies[3], key="q")
    node.disk_is_slow = True
    node.paused = True
    for body in bodies[4:]:
        ch.publish(body, key="q")
    node.paused = False
    node.run()
    line = node.queue("q").line
    assert line.ready.on_disk_count == 9
    assert memory.writing_bytes > 0
    node.break_disk()
    node.disk_is_slow = False
    other = node.channel()
    assert other.get_bodies("q") == bodies
    assert other.declare_queue("q", passive=True).message_count == 0


def test_a_failed_page_out_does_not_restore_purged_messages(node: MemoryNode, ch: Channel) -> None:
    ch.declare_queue("q", durable=True)
    memory = node.broker.memory
    memory.bytes_max = 0
    node.disk_is_slow = True
    ch.publish(b"m", key="q")
    other = node.channel()
    assert other.purge("q") == 1
    node.break_disk()
    node.disk_is_slow = False
    assert other.get("q") is None
    assert memory.writing_bytes == 0


def test_page_outs_are_small_when_disk_space_is_low() -> None:
    """Each small page-out frees journal files, which makes room for the next one."""
    context = QueueContext(FEATURES, make_memory())
    memory = context.memory
    queue = filled(context, 1, 60, 100_000)
    memory.set_free_space(2_000_000)
    memory.spill(queue.line, 0)
    for _ in range(3):
        memory.write_spills()
        assert 900_000 < take(memory) < 1_200_000
    memory.set_free_space(1 << 40)
    memory.write_spills()
    assert queue.line.ready.tail_count() == 0
