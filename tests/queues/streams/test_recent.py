"""Consumers at the end of a busy stream get its messages from memory."""

import pytest

from tests.support.end_checks import check_accounts
from tests.support.queues.paging import count_reads
from tests.support.queues.streams import Reader, declare, publish, write_directly

SIZE = 1000


@pytest.fixture
def ch(node):
    """A channel that has published 24 messages to a stream, which is now busy."""
    write_directly(node.broker.memory, SIZE)
    ch = declare(node.channel())
    publish(ch, range(21), SIZE)
    publish(ch, range(21, 24), SIZE)
    return ch


def bursts(ch, end):
    for first in range(24, end, 4):
        publish(ch, range(first, first + 4), SIZE)


def test_consumers_that_keep_up_read_no_segment_and_hold_no_memory(node, ch):
    readers = [Reader(node.channel(), "next") for _ in range(2)]
    reads = count_reads(node)
    bursts(ch, 100)
    assert [reader.numbers() for reader in readers] == [list(range(24, 100))] * 2
    assert (reads, node.broker.memory.bytes) == ([], 0)


def test_a_consumer_that_is_slightly_behind_reads_no_segment(node, ch):
    reader = Reader(node.channel(), "next", prefetch=1)
    reads = count_reads(node)
    bursts(ch, 40)
    check_accounts(node.broker)
    assert reader.drain() == reader.offsets() == list(range(24, 40))
    assert reads == []


@pytest.mark.parametrize("bytes_max", [0, 1 << 30])
def test_a_consumer_that_falls_far_behind_continues_from_disk(node, ch, bytes_max):
    memory = node.broker.memory
    memory.bytes_max = bytes_max
    reader = Reader(node.channel(), "next", prefetch=1)
    recent = node.queue("s").stream.storage.recent
    for first in range(24, 100, 4):
        publish(ch, range(first, first + 4), SIZE)
        assert recent.bytes <= min(memory.replica_journal_bytes_max, bytes_max)
    assert reader.drain() == reader.offsets() == list(range(24, 100))


@pytest.mark.parametrize("is_deleted", [False, True])
def test_a_stopped_consumer_does_not_keep_messages_in_memory(node, ch, is_deleted):
    Reader(node.channel(), "next", prefetch=1)
    bursts(ch, 32)
    assert node.broker.memory.bytes > 7 * SIZE
    if is_deleted:
        ch.delete_queue("s")
    else:
        node.advance(1.1)
    assert node.broker.memory.bytes == 0
