"""Retention removes segments as a whole, and messages in the journal one by one."""

import pytest

from tests.support.queues.streams import BILLING, Reader, declare, limit, publish

SIZE = 1000


@pytest.fixture
def ch(node):
    """A channel of a node whose streams have segments of about ten messages."""
    node.broker.memory.replica_journal_bytes_max = 18 * SIZE
    return node.channel()


def test_a_segment_is_removed_only_if_the_remaining_data_reaches_the_limit(node, ch):
    publish(declare(ch), range(60), SIZE)
    stream = node.queue("s").stream
    second = stream.storage.segments()[1].first_offset
    rest = sum(segment.size for segment in stream.storage.segments()[1:])
    for message in (entry.message for entry in stream.storage.entries().values()):
        rest += len(message.address + message.header + message.body)
    limit(node, {"max-length-bytes": rest + 1})
    assert stream.first_offset() == 0
    limit(node, {"max-length-bytes": rest})
    assert stream.first_offset() == second
    limit(node, {"max-length-bytes": 2 * SIZE})
    assert (stream.first_offset(), node._disk.segments) == (58, {})


def test_a_segment_is_removed_when_its_newest_message_is_too_old(node, ch):
    publish(declare(ch, {"x-max-age": "100s"}), range(5), SIZE)
    node.advance(50)
    publish(ch, range(5, 30), SIZE)
    node.restart(clean=False)
    stream = node.queue("s").stream
    node.advance(97)
    assert stream.first_offset() == 0
    node.advance(4)
    assert (stream.first_offset(), node._disk.segments) == (None, {})


@pytest.mark.parametrize("arguments", [{"x-max-age": "1s"}, {"x-max-length-bytes": 0}])
def test_offsets_continue_after_all_messages_were_removed(node, ch, arguments):
    publish(declare(ch, arguments), range(30), SIZE)
    node.advance(3)
    node.restart(clean=False)
    reader = Reader(node.channel())
    publish(node.channel(), [30])
    assert reader.offsets() == [30]


def test_retention_ignores_uncommitted_messages(node, ch):
    publish(declare(ch, {"x-max-length-bytes": 2 * SIZE}), range(2), SIZE)
    node.disk_is_slow = True
    publish(ch, range(2, 6), SIZE)
    node.advance(2)
    assert node.queue("s").ready_count() == 6
    node.disk_is_slow = False
    node.advance(2)
    assert node.queue("s").stream.first_offset() == 4


@pytest.mark.parametrize("is_reading", [False, True])
def test_a_consumer_overtaken_by_retention_continues_with_the_oldest_message(node, ch, is_reading):
    publish(declare(ch), range(60), SIZE)
    node.disk_is_slow = is_reading
    reader = Reader(node.channel(), prefetch=1)
    limit(node, {"max-length-bytes": 2 * SIZE})
    node.disk_is_slow = False
    assert reader.drain() == ([58, 59] if is_reading else [0, 58, 59])
    missed = 58 if is_reading else 57
    assert node.queue("s").stream.cursors.overtaken_count == missed
    (line,) = [line for line in node.log_lines if "missed" in line]
    assert f"stream 's': consumer '{reader.tag}' missed {missed} messages" in line


def test_an_unused_named_offset_overtaken_by_retention_is_logged(node, ch):
    Reader(declare(node.channel()), arguments=BILLING).ch.close()
    publish(ch, range(5), SIZE)
    limit(node, {"max-length-bytes": 2 * SIZE})
    assert Reader(node.channel(), arguments=BILLING).numbers() == [3, 4]
    assert Reader(node.channel(), 0).numbers() == [3, 4]
    (line,) = [line for line in node.log_lines if "missed" in line]
    assert "consumer 'billing' missed 3 messages" in line


def test_a_named_offset_advances_past_requeued_messages_removed_by_retention(node, ch):
    publish(declare(ch), range(3), SIZE)
    reader = Reader(node.channel(), arguments=BILLING)
    limit(node, {"max-length-bytes": SIZE})
    reader.ch.nack(3, multiple=True)
    assert reader.drain() == [0, 1, 2, 2]
    assert node.queue("s").stream.cursors.overtaken_count == 2
    assert node.queue("s").stream.named_offsets()[0].offset == 3


def test_a_growing_stream_without_limits_is_reported_once(node, ch):
    declare(ch)
    for _ in range(2):
        publish(ch, range(30), SIZE)
        node.advance(1.1)
    assert len([line for line in node.log_lines if "has no retention limit" in line]) == 1
