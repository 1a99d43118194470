"""The messages of a busy stream bypass the journal, and are as safe as any others."""

from random import Random

import pytest
from pamqp.commands import Basic

from amqbroker.errors import DiskError
from tests.support.disk_nodes import PowerCutNode, SmallDiskNode
from tests.support.end_checks import check_accounts
from tests.support.node import items
from tests.support.queues.paging import count_reads
from tests.support.queues.streams import Reader, declare, limit, publish, write_directly

SIZE = 1000
BUSY = 24


def busy(node):
    """Return a channel in confirm mode, after BUSY messages that are all in segments."""
    write_directly(node.broker.memory, SIZE)
    ch = declare(node.channel())
    ch.confirm()
    publish(ch, range(BUSY - 3), SIZE)
    publish(ch, range(BUSY - 3, BUSY), SIZE)
    assert items(ch)[-1].delivery_tag == BUSY
    assert not storage(node).entries()
    return ch


def storage(node):
    return node.queue("s").stream.storage


def bursts(ch, start, end):
    """Publish the numbers from `start` to `end` in batches of four."""
    for first in range(start, end, 4):
        publish(ch, range(first, first + 4), SIZE)


def spans(node):
    return [(each.first_offset, each.count) for each in storage(node).segments()]


def test_each_message_is_written_once():
    node = SmallDiskNode()
    ch = busy(node)
    sizes, write = [], node.folder.write
    node.folder.write = lambda batch: (sizes.append(batch.size()), write(batch))
    bursts(ch, BUSY, BUSY + 40)
    assert 40 * SIZE < sum(sizes) < 40 * SIZE * 1.2
    assert items(ch)[-1].delivery_tag == BUSY + 40
    node.restart(clean=False)
    assert Reader(node.channel()).drain() == list(range(BUSY + 40))


def test_a_segment_grows_up_to_its_size_limit_and_is_copied_by_a_backup_meanwhile(node):
    bursts(busy(node), BUSY, BUSY + 40)
    assert all(12 <= count <= 18 for _, count in spans(node)[:-1])
    assert node.node.growing_segments() == [storage(node).segments()[-1].name]


def test_a_small_batch_uses_the_journal_until_the_next_large_one(node):
    ch = busy(node)
    before = spans(node)
    publish(ch, [BUSY], SIZE)
    assert (spans(node), len(storage(node).entries())) == (before, 1)
    bursts(ch, BUSY + 1, BUSY + 5)
    assert not storage(node).entries()
    assert len(spans(node)) == len(before)
    node.restart(clean=False)
    assert Reader(node.channel()).drain() == list(range(BUSY + 5))


def test_after_a_pause_a_stream_uses_the_journal_again(node):
    ch = busy(node)
    node.advance(1.1)
    bursts(ch, BUSY, BUSY + 8)
    assert len(storage(node).entries()) == 8


@pytest.mark.parametrize("restarts", [False, True])
def test_an_extended_segment_has_the_time_of_its_newest_message(node, restarts):
    ch = busy(node)
    count = len(spans(node))
    node.advance(0.9)
    bursts(ch, BUSY, BUSY + 4)
    assert len(spans(node)) == count
    newest_ms = node.broker.wall_ms()
    if restarts:
        node.restart(clean=False)
    assert storage(node).segments()[-1].newest_ms == newest_ms
    node.advance(0.5)
    assert Reader(node.channel(), f"{1 + restarts}s").drain() == list(range(BUSY, BUSY + 4))


def test_writing_continues_after_retention_has_removed_the_open_segment(node):
    ch = busy(node)
    limit(node, {"max-length-bytes": 0})
    assert spans(node) == []
    limit(node, {"max-length-bytes": 10**9})
    bursts(ch, BUSY, BUSY + 40)
    assert Reader(node.channel()).drain() == list(range(BUSY, BUSY + 40))


def test_a_consumer_in_a_growing_segment_reads_each_part_once(node):
    ch = busy(node)
    first = spans(node)[-1][0]
    reader = Reader(node.channel(), first, prefetch=1)
    reads = count_reads(node)
    bursts(ch, BUSY, BUSY + 4)
    node.advance(1.1)
    assert reader.drain() == list(range(first, BUSY + 4))
    assert len(reads) == 1


def test_messages_wait_for_space_on_a_full_disk():
    node = SmallDiskNode()
    ch = busy(node)
    reader = Reader(node.channel(), "next")
    node.leave_room(SIZE)
    node.folder.disk.capacity_bytes -= 1 << 22
    bursts(ch, BUSY, BUSY + 4)
    node.advance(2)
    assert Basic.Ack.name not in [each.name for each in items(ch)]
    assert reader.numbers() == []
    node.leave_room(1 << 30)
    node.advance(3)
    bursts(ch, BUSY + 4, BUSY + 8)
    assert reader.numbers() == list(range(BUSY, BUSY + 8))
    check_accounts(node.broker)
    node.restart(clean=False)
    assert Reader(node.channel()).drain() == list(range(BUSY + 8))


@pytest.mark.long
@pytest.mark.parametrize("is_encrypted", [False, True])
def test_a_crash_at_any_disk_call_keeps_every_confirmed_message(is_encrypted):
    call, has_crashed = 0, True
    while has_crashed:
        call += 1
        node = PowerCutNode(Random(call), (2000, 20_000), is_encrypted=is_encrypted)
        node.broker.memory.bytes_max = 1 << 20
        ch, disk, confirmed = busy(node), node.folder.disk, BUSY
        disk.fail_at_call = disk.calls + call
        try:
            for count in (4, 1, 3, 5, 2, 4):
                publish(ch, range(confirmed, confirmed + count), SIZE)
                assert items(ch)[-1].delivery_tag == confirmed + count
                confirmed += count
            has_crashed = False
        except DiskError:
            pass
        disk.fail_at_call = 0
        node.cut_power()
        reader = Reader(node.channel())
        numbers = reader.drain()
        assert numbers == reader.offsets() == list(range(len(numbers)))
        assert len(numbers) >= confirmed
    assert call > 20
