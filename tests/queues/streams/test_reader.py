"""Consumers read a stream that is mostly in segments, also on a full or damaged disk."""

import pytest
from pamqp.commands import Basic

from amqbroker.errors import DiskFullError
from amqbroker.queues.paging.page_in import READ_ATTEMPTS_MAX
from amqbroker.queues.streams.reader import Reader as StreamReader
from tests.support.end_checks import check_accounts
from tests.support.node import items
from tests.support.queues.streams import BILLING, Reader, declare, publish

COUNT = 70
# Four messages of this size fill a segment block.
SIZE = 9000


@pytest.fixture
def stream(node):
    """A stream of COUNT messages that arrived one second apart. All but a few are in segments."""
    node.broker.memory.replica_journal_bytes_max = 24 * SIZE
    ch = declare(node.channel())
    for number in range(COUNT):
        publish(ch, [number], SIZE)
        node.advance(1.0)
    stream = node.queue("s").stream
    assert [segment.first_offset for segment in stream.storage.segments()] == [0, 18, 36]
    assert stream.storage.entries()
    return stream


def errors(node):
    return [line for line in node.log_lines if "skips the messages" in line]


@pytest.mark.parametrize("restarts", [False, True])
def test_a_consumer_can_start_at_any_offset_or_time(node, stream, restarts):
    if restarts:
        node.restart(clean=False)
    for first in (0, 1, 17, 18, 19, 50, 53, 54, 69):
        age = f"{COUNT - first + restarts}s"
        for start in (first, age):
            reader = Reader(node.channel(), start, prefetch=2)
            assert reader.offsets() == reader.numbers() == [first, first + 1][: COUNT - first]
    assert Reader(node.channel(), prefetch=7).drain() == list(range(COUNT))


def test_a_seek_by_time_skips_whole_blocks(node, stream):
    reader = StreamReader(stream.storage, 0)
    reader.since_ms = Reader(node.channel(), 9, prefetch=1).receive()[0].headers["x-stream-time"]
    while (message := reader.next_message(COUNT)) is None:
        node.queue("s").wake()
        node.run()
    reader.close()
    assert (int(message.body), reader.offset) == (8, 9)


def test_a_consumer_at_the_end_of_the_stream_needs_no_disk_read(node, stream):
    reader = Reader(node.channel(), "next")
    node._disk.read_at = None
    ch = node.channel()
    for number in range(30):
        publish(ch, [number], SIZE)
    assert reader.numbers() == list(range(30))


def test_startup_reads_no_stream_segment(node, stream):
    node._disk.read_at = None
    node.restart(clean=False)
    stream = node.queue("s").stream
    assert (stream.first_offset(), stream.last_offset()) == (0, COUNT - 1)
    assert (node.queue("s").ready_count(), node.queue("s").ready_bytes()) == (COUNT, COUNT * SIZE)


def test_buffered_data_counts_as_memory_until_the_consumer_leaves(node, stream):
    memory = node.broker.memory
    before = memory.bytes
    reader = Reader(node.channel(), prefetch=1)
    assert memory.bytes > before
    reader.ch.cancel(reader.tag)
    check_accounts(node.broker)


def test_a_large_message_is_not_buffered_after_its_delivery(node):
    memory = node.broker.memory
    publish(declare(node.channel()), range(2), 40 * SIZE)
    node.queue("s").stream.storage.replica().move_to_segments(0)
    node.advance(1.1)
    assert Reader(node.channel(), prefetch=1).numbers() == [0]
    assert memory.bytes == 0
    assert Reader(node.channel(), prefetch=1).drain() == [0, 1]


def test_a_message_larger_than_the_journal_limit_is_delivered(node, stream):
    reader = Reader(node.channel(), "next")
    publish(node.channel(), [7], 40 * SIZE)
    assert reader.numbers() == [7]


def test_requeued_messages_are_read_again_from_their_segments(node, stream):
    reader = Reader(node.channel(), arguments=BILLING)
    assert len(reader.receive()) == COUNT
    with reader.ch.peer.one_write():
        for offset in (68, 3, 40, 4):
            reader.ch.nack(offset + 1)
    assert reader.offsets()[COUNT:] == [3, 4, 40, 68]


def test_requeued_messages_that_cannot_be_read_are_skipped_once(node, stream):
    reader = Reader(node.channel(), arguments=BILLING)
    reader.receive()
    del node._disk.segments[stream.storage.segments()[0].name]
    reader.ch.nack(20, multiple=True)
    node.advance(READ_ATTEMPTS_MAX)
    assert reader.offsets()[COUNT:] == [18, 19]
    assert len(errors(node)) == 1
    assert (stream.named_offsets()[0].offset, stream.cursors.overtaken_count) == (18, 0)


def test_lag_counts_messages_in_segments_and_in_the_journal(stream):
    offsets = [70, 0, 18, 1, 53, 17, 54, 18, 69]
    for number, offset in enumerate(offsets):
        stream.set_named_offset(str(number), offset)
    assert [row.lag for row in stream.named_offsets()] == [COUNT - offset for offset in offsets]


def test_a_peek_reads_from_any_offset_up_to_its_limits(node, stream):
    found = []
    for offset, count, size in ((17, 4, 10**6), (68, 5, 10**6), (0, 5, SIZE + 1), (COUNT, 5, 10)):
        stream.peek(offset, count, size, found.append)
        node.run()
    numbers = [[int(message.body) for message in messages] for messages in found]
    assert numbers == [[17, 18, 19, 20], [68, 69], [0, 1], []]


def test_a_damaged_block_is_logged_and_skipped(node, stream):
    name = stream.storage.segments()[0].name
    node._disk.segments[name][5 * SIZE] ^= 1
    for _ in range(2):
        assert Reader(node.channel()).drain() == [*range(4), *range(8, COUNT)]
    assert len(errors(node)) == 2
    assert name in errors(node)[0]
    assert "is damaged. A reader skips the messages at offsets 4 to 7." in errors(node)[0]
    assert node.broker.context.damage.lost_message_count == 4
    assert Reader(node.channel(), 8).drain() == list(range(8, COUNT))
    assert len(errors(node)) == 2


@pytest.mark.parametrize("size", [0, 40, 5 * SIZE])
def test_the_rest_of_a_truncated_segment_is_skipped(node, stream, size):
    first, second = stream.storage.segments()[:2]
    del node._disk.segments[first.name][size:]
    intact = list(range(4)) if size > SIZE else []
    assert Reader(node.channel()).drain() == [*intact, *range(second.first_offset, COUNT)]
    assert "the file ends early" in errors(node)[0]


def test_a_failing_read_is_retried_and_delays_no_other_consumer(node, stream):
    first, second = stream.storage.segments()[:2]
    data = node._disk.segments.pop(first.name)
    waiting = Reader(node.channel())
    assert Reader(node.channel(), 30).drain() == list(range(30, COUNT))
    assert waiting.numbers() == []
    node._disk.segments[first.name] = data
    node.advance(1.0)
    assert waiting.drain() == list(range(COUNT))

    del node._disk.segments[first.name]
    giving_up = Reader(node.channel())
    node.advance(READ_ATTEMPTS_MAX)
    assert giving_up.drain() == list(range(second.first_offset, COUNT))
    assert "No such file" in errors(node)[0]


def test_committed_messages_are_delivered_while_the_disk_is_full(node, stream):
    def refuse(batch):
        raise DiskFullError("no space left on device")

    node._disk.write = refuse
    publisher = node.channel()
    publisher.confirm()
    # This message makes the stream move its committed messages to a segment that cannot be written.
    publish(publisher, [COUNT], 40 * SIZE)
    reader = Reader(node.channel())
    node.advance(2.0)
    assert reader.drain() == list(range(COUNT))
    assert items(publisher) == []
    del node._disk.write
    node.advance(6.0)
    assert [item.name for item in items(publisher)] == [Basic.Ack.name]
    assert reader.drain() == list(range(COUNT + 1))


def test_only_committed_messages_are_delivered_after_the_disk_has_failed(node, stream):
    node.disk_is_slow = True
    publish(node.channel(), [COUNT], 40 * SIZE)
    node.break_disk()
    node.disk_is_slow = False
    reader = Reader(node.channel())
    node.advance(2.0)
    assert reader.drain() == list(range(COUNT))


def test_a_filter_that_matches_nothing_yields_to_other_work(node):
    publish(declare(node.channel()), range(5000))
    ch = node.channel()
    ch.qos(1)
    node.paused = True
    ch.send(Basic.Consume(queue="s", arguments={"x-stream-offset": 0, "x-stream-filter": "none"}))
    node.hand_over()
    node.node.end_turn(node.now)
    (consumer,) = node.queue("s").consumers.all
    assert 0 < consumer.progress.next_offset < 5000
    node.paused = False
    node.run()
    assert consumer.progress.next_offset == 5000
