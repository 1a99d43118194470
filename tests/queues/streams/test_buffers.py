"""The readers of all streams of a node share one memory budget."""

import pytest
from pamqp.commands import Queue

from amqbroker.queues.memory import SMALL_READ_BYTES
from amqbroker.queues.streams.buffers import BUDGET_DIVISOR
from tests.core.house import core

from .clients import Reader, declare, publish

COUNT = 24
SIZE = 9000
BUDGET = 3 * SMALL_READ_BYTES


@pytest.fixture
def memory(house):
    """The memory of a node with the streams `s` and `t`, whose messages are all in segments."""
    for name in "st":
        publish(declare(house.channel(), name=name), range(COUNT), SIZE, name)
        house.queue(name).stream.storage.replica().move_to_segments(0)
    house.advance(1.1)
    memory = core(house.node).memory
    assert memory.bytes == 0
    memory.bytes_max = BUDGET * BUDGET_DIVISOR
    return memory


@pytest.mark.parametrize("budget", [0, BUDGET])
def test_lagging_readers_receive_every_message_within_the_budget(house, memory, budget):
    memory.bytes_max = budget * BUDGET_DIVISOR
    readers = [Reader(house.channel(), prefetch=1, name=name) for name in "st" * 4]
    for count in range(1, COUNT + 1):
        for reader in readers:
            assert memory.bytes <= budget
            assert reader.numbers() == list(range(count))
            reader.ch.ack(0, multiple=True)
    assert memory.bytes == memory.stream_buffers.bytes == 0


def test_reads_in_flight_count_towards_the_budget(house, memory):
    house.disk_is_slow = True
    readers = [Reader(house.channel(), prefetch=1, name=name) for name in "st" * 4]
    assert memory.stream_buffers.bytes == BUDGET
    house.disk_is_slow = False
    house.run()
    assert [reader.numbers() for reader in readers] == [[0]] * 8


def test_deleting_a_stream_passes_its_memory_to_waiting_readers(house, memory):
    house.disk_is_slow = True
    *_, last = [Reader(house.channel(), prefetch=1, name=name) for name in "ssssst"]
    house.channel().send(Queue.Delete(queue="s"))
    house.disk_is_slow = False
    house.run()
    assert last.numbers() == [0]
    assert memory.stream_buffers.bytes == SMALL_READ_BYTES


def test_a_failing_read_does_not_keep_other_readers_waiting(house, memory):
    memory.bytes_max = 0
    name = house.queue("s").stream.storage.segments()[0].name
    data = house._disk.segments.pop(name)
    failing = Reader(house.channel())
    assert Reader(house.channel(), name="t").drain() == list(range(COUNT))
    house._disk.segments[name] = data
    house.advance(1.0)
    assert failing.drain() == list(range(COUNT))


def test_an_evicted_reader_skips_only_the_damaged_block(house, memory):
    memory.bytes_max = 0
    house._disk.segments[house.queue("s").stream.storage.segments()[0].name][5 * SIZE] ^= 1
    assert Reader(house.channel(), prefetch=1).drain() == [*range(4), *range(8, COUNT)]
    assert len([line for line in house.log_lines if "skips the messages" in line]) == 1


def test_lowering_the_memory_limit_evicts_idle_pieces(house, memory):
    for _ in range(3):
        Reader(house.channel(), prefetch=1)
    assert memory.bytes == BUDGET
    house.node.limit_memory(1 << 30, SMALL_READ_BYTES * BUDGET_DIVISOR)
    assert memory.bytes == SMALL_READ_BYTES
