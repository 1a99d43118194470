"""The readers of all streams of a node share one memory budget."""

import pytest
from pamqp.commands import Queue

from amqbroker.queues.paging.buffers import BUDGET_DIVISOR
from amqbroker.queues.paging.memory import SMALL_READ_BYTES
from tests.support.queues.streams import Reader, declare, publish

COUNT = 24
SIZE = 9000
BUDGET = 3 * SMALL_READ_BYTES


@pytest.fixture
def memory(node):
    """The memory of a node with the streams `s` and `t`, whose messages are all in segments."""
    for name in "st":
        publish(declare(node.channel(), name=name), range(COUNT), SIZE, name)
        node.queue(name).stream.storage.replica().move_to_segments(0)
    node.advance(1.1)
    memory = node.broker.memory
    assert memory.bytes == 0
    memory.bytes_max = BUDGET * BUDGET_DIVISOR
    return memory


@pytest.mark.parametrize("budget", [0, BUDGET])
def test_lagging_readers_receive_every_message_within_the_budget(node, memory, budget):
    memory.bytes_max = budget * BUDGET_DIVISOR
    readers = [Reader(node.channel(), prefetch=1, name=name) for name in "st" * 4]
    for count in range(1, COUNT + 1):
        for reader in readers:
            assert memory.bytes <= budget
            assert reader.numbers() == list(range(count))
            reader.ch.ack(0, multiple=True)
    assert memory.bytes == memory.stream_buffers.bytes == 0


def test_reads_in_flight_count_towards_the_budget(node, memory):
    node.disk_is_slow = True
    readers = [Reader(node.channel(), prefetch=1, name=name) for name in "st" * 4]
    assert memory.stream_buffers.bytes == BUDGET
    node.disk_is_slow = False
    node.run()
    assert [reader.numbers() for reader in readers] == [[0]] * 8


def test_deleting_a_stream_frees_its_read_buffers_for_the_waiting_readers_of_other_streams(
    node, memory
):
    node.disk_is_slow = True
    *_, last = [Reader(node.channel(), prefetch=1, name=name) for name in "ssssst"]
    node.channel().send(Queue.Delete(queue="s"))
    node.disk_is_slow = False
    node.run()
    assert last.numbers() == [0]
    assert memory.stream_buffers.bytes == SMALL_READ_BYTES


def test_a_failing_read_does_not_keep_other_readers_waiting(node, memory):
    memory.bytes_max = 0
    name = node.queue("s").stream.storage.segments()[0].name
    data = node._disk.segments.pop(name)
    failing = Reader(node.channel())
    assert Reader(node.channel(), name="t").drain() == list(range(COUNT))
    node._disk.segments[name] = data
    node.advance(1.0)
    assert failing.drain() == list(range(COUNT))


def test_a_reader_whose_buffer_is_evicted_skips_only_the_damaged_block(node, memory):
    memory.bytes_max = 0
    node._disk.segments[node.queue("s").stream.storage.segments()[0].name][5 * SIZE] ^= 1
    assert Reader(node.channel(), prefetch=1).drain() == [*range(4), *range(8, COUNT)]
    assert len([line for line in node.log_lines if "skips the messages" in line]) == 1


def test_lowering_the_memory_limit_evicts_idle_read_buffers(node, memory):
    for _ in range(3):
        Reader(node.channel(), prefetch=1)
    assert memory.bytes == BUDGET
    node.node.limit_memory(1 << 30, SMALL_READ_BYTES * BUDGET_DIVISOR)
    assert memory.bytes == SMALL_READ_BYTES
