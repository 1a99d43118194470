"""Retention removes segments as a whole, and messages in the journal one by one."""

import pytest

from tests.core.house import core

from .clients import BILLING, Reader, declare, limit, publish

SIZE = 1000


@pytest.fixture
def ch(house):
    """A channel of a node whose streams have segments of about ten messages."""
    core(house.node).memory.replica_journal_bytes_max = 18 * SIZE
    return house.channel()


def test_a_segment_is_removed_only_if_the_rest_reaches_the_size_limit(house, ch):
    publish(declare(ch), range(60), SIZE)
    stream = house.queue("s").stream
    second = stream.storage.segments()[1].first_offset
    rest = sum(segment.size for segment in stream.storage.segments()[1:])
    for message in (entry.message for entry in stream.storage.entries().values()):
        rest += len(message.address + message.header + message.body)
    limit(house, {"max-length-bytes": rest + 1})
    assert stream.first_offset() == 0
    limit(house, {"max-length-bytes": rest})
    assert stream.first_offset() == second
    limit(house, {"max-length-bytes": 2 * SIZE})
    assert (stream.first_offset(), house._disk.segments) == (58, {})


def test_a_segment_is_removed_when_its_newest_message_is_too_old(house, ch):
    publish(declare(ch, {"x-max-age": "100s"}), range(5), SIZE)
    house.advance(50)
    publish(ch, range(5, 30), SIZE)
    house.restart(clean=False)
    stream = house.queue("s").stream
    house.advance(97)
    assert stream.first_offset() == 0
    house.advance(4)
    assert (stream.first_offset(), house._disk.segments) == (None, {})


@pytest.mark.parametrize("arguments", [{"x-max-age": "1s"}, {"x-max-length-bytes": 0}])
def test_offsets_continue_after_all_messages_were_removed(house, ch, arguments):
    publish(declare(ch, arguments), range(30), SIZE)
    house.advance(3)
    house.restart(clean=False)
    reader = Reader(house.channel())
    publish(house.channel(), [30])
    assert reader.offsets() == [30]


def test_uncommitted_messages_stay_and_do_not_count(house, ch):
    publish(declare(ch, {"x-max-length-bytes": 2 * SIZE}), range(2), SIZE)
    house.disk_is_slow = True
    publish(ch, range(2, 6), SIZE)
    house.advance(2)
    assert house.queue("s").ready_count() == 6
    house.disk_is_slow = False
    house.advance(2)
    assert house.queue("s").stream.first_offset() == 4


@pytest.mark.parametrize("is_reading", [False, True])
def test_an_overtaken_consumer_continues_with_the_oldest_message(house, ch, is_reading):
    publish(declare(ch), range(60), SIZE)
    house.disk_is_slow = is_reading
    reader = Reader(house.channel(), prefetch=1)
    limit(house, {"max-length-bytes": 2 * SIZE})
    house.disk_is_slow = False
    assert reader.drain() == ([58, 59] if is_reading else [0, 58, 59])
    missed = 58 if is_reading else 57
    assert house.queue("s").stream.cursors.overtaken_count == missed
    (line,) = [line for line in house.log_lines if "missed" in line]
    assert f"stream 's': consumer '{reader.tag}' missed {missed} messages" in line


def test_a_name_that_was_overtaken_while_unused_is_reported(house, ch):
    Reader(declare(house.channel()), arguments=BILLING).ch.close()
    publish(ch, range(5), SIZE)
    limit(house, {"max-length-bytes": 2 * SIZE})
    assert Reader(house.channel(), arguments=BILLING).numbers() == [3, 4]
    assert Reader(house.channel(), 0).numbers() == [3, 4]
    (line,) = [line for line in house.log_lines if "missed" in line]
    assert "consumer 'billing' missed 3 messages" in line


def test_requeued_messages_that_were_removed_do_not_hold_back_their_name(house, ch):
    publish(declare(ch), range(3), SIZE)
    reader = Reader(house.channel(), arguments=BILLING)
    limit(house, {"max-length-bytes": SIZE})
    reader.ch.nack(3, multiple=True)
    assert reader.drain() == [0, 1, 2, 2]
    assert house.queue("s").stream.cursors.overtaken_count == 2
    assert house.queue("s").stream.named_offsets()[0].offset == 3


def test_a_growing_stream_without_limits_is_reported_once(house, ch):
    declare(ch)
    for _ in range(2):
        publish(ch, range(30), SIZE)
        house.advance(1.1)
    assert len([line for line in house.log_lines if "has no retention limit" in line]) == 1
