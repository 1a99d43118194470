"""The offsets of named stream consumers are durable, and operators can list and change them."""

import pytest
from pamqp.commands import Basic, Tx

from amqbroker.errors import DiskFullError
from amqbroker.queues.streams.checkpoint import NAMES_MAX
from amqbroker.queues.streams.cursors import FINISH_TIMEOUT_S
from amqbroker.queues.streams.stream import StreamError
from tests.support.node import items
from tests.support.queues.streams import BILLING, Reader, declare, publish


@pytest.fixture
def stream(node):
    publish(declare(node.channel()), range(5))
    return node.queue("s").stream


def names(node):
    rows = node.queue("s").stream.named_offsets()
    return [(row.name, row.offset, row.lag, row.consumers) for row in rows]


def test_named_offsets_are_listed_with_their_lag_and_consumers(node, stream):
    Reader(node.channel(), arguments=BILLING).ch.ack(2, multiple=True)
    Reader(node.channel(), arguments=BILLING)
    stream.set_named_offset("audit", 5)
    assert names(node) == [("audit", 5, 0, 0), ("billing", 2, 3, 2)]


def test_an_operator_can_rewind_and_delete_an_unused_named_offset(node, stream):
    reader = Reader(node.channel(), arguments=BILLING)
    reader.drain()
    with pytest.raises(StreamError, match="is in use"):
        stream.set_named_offset("billing", 3)
    with pytest.raises(StreamError, match="is in use"):
        stream.delete_named_offset("billing")
    reader.ch.close()
    position = stream.set_named_offset("billing", 3)
    assert not node.broker.is_durable(position)
    node.run()
    assert node.broker.is_durable(position)
    node.restart(clean=False)
    assert names(node) == [("billing", 3, 2, 0)]
    node.queue("s").stream.delete_named_offset("billing")
    node.run()
    node.restart(clean=False)
    assert names(node) == []


@pytest.mark.parametrize(("name", "offset"), [("", 0), ("n" * 256, 0), ("n", -1), ("n", 6)])
def test_an_invalid_consumer_name_or_offset_is_refused(stream, name, offset):
    with pytest.raises(StreamError, match="must"):
        stream.set_named_offset(name, offset)


def test_the_number_of_named_offsets_per_stream_is_limited(node, stream):
    for number in range(NAMES_MAX):
        stream.set_named_offset(str(number), 0)
    ch = node.channel()
    ch.qos(1)
    close = ch.fails(Basic.Consume(queue="s", arguments=BILLING), 406)
    assert "the stream has 256 consumer names already" in close.reply_text
    assert Reader(ch, arguments={"x-stream-consumer-name": "7"}).numbers() == list(range(5))


def test_a_new_named_offset_cannot_start_far_beyond_the_end_of_the_stream(node, stream):
    ch = node.channel()
    ch.qos(1)
    arguments = {**BILLING, "x-stream-offset": 1_700_000_000}
    close = ch.fails(Basic.Consume(queue="s", arguments=arguments), 406)
    assert "the stream ends at offset 5" in close.reply_text
    assert Reader(node.channel(), arguments=BILLING).numbers() == list(range(5))


def test_consume_ok_waits_until_a_new_named_offset_is_durable(node, stream):
    channels = [node.channel(), node.channel()]
    node.disk_is_slow = True
    for ch in channels:
        ch.qos(1)
        ch.send(Basic.Consume(queue="s", arguments=BILLING))
        assert items(ch) == []
    node.disk_is_slow = False
    for ch in channels:
        ch.expect(Basic.ConsumeOk)
    node.restart(clean=False)
    assert names(node) == [("billing", 5, 0, 0)]


def test_a_clean_stop_saves_the_newest_acknowledgements(node, stream):
    Reader(node.channel(), arguments=BILLING).ch.ack(4, multiple=True)
    node.node.stop(node.now)
    node.run()
    node.restart(clean=False)
    assert names(node) == [("billing", 4, 1, 0)]


def test_a_commit_advances_a_named_offset_atomically_with_its_publishes(node, stream):
    ch = Reader(node.channel(), arguments=BILLING).ch
    declare(ch, name="results")
    ch.call(Tx.Select(), Tx.SelectOk)
    write = node._disk.write

    def refuse_results(batch):
        if b"result 1" in b"".join(batch.chunks):
            raise DiskFullError("no space left on device")
        write(batch)

    node._disk.write = refuse_results
    for tag in (1, 2):
        ch.publish(b"result %d" % (tag - 1), key="results")
        ch.ack(tag)
        ch.send(Tx.Commit())
        node.advance(3.0)
    node.restart(clean=False)
    assert node.queue("results").ready_count() == 1
    assert names(node) == [("billing", 1, 4, 0)]


def transactional_channel(node):
    ch = Reader(node.channel(), arguments=BILLING).ch
    declare(ch, name="results")
    ch.call(Tx.Select(), Tx.SelectOk)
    items(ch)
    return ch


def commit_result(ch, tag):
    ch.publish(b"result", key="results")
    ch.ack(tag)
    ch.send(Tx.Commit())


@pytest.mark.parametrize("has_result", [False, True])
def test_a_committed_offset_survives_a_crash(node, stream, has_result):
    ch = transactional_channel(node)
    if has_result:
        ch.publish(b"result", key="results")
    ch.ack(2, multiple=True)
    ch.call(Tx.Commit(), Tx.CommitOk)
    node.restart(clean=False)
    assert node.queue("results").ready_count() == has_result
    assert names(node) == [("billing", 2, 3, 0)]


def test_a_snapshot_in_a_transactions_batch_has_the_new_offset(node, stream):
    ch = transactional_channel(node)
    node.disk_is_slow = True
    node.broker.journal.hold()
    commit_result(ch, 1)
    node.broker.journal.replace_files()
    node.broker.journal.end_hold(is_atomic=False)
    node.disk_is_slow = False
    ch.expect(Tx.CommitOk)
    node.restart(clean=False)
    assert names(node) == [("billing", 1, 4, 0)]


def test_a_checkpoint_during_a_transactions_write_does_not_undo_its_offset(node, stream):
    ch = transactional_channel(node)
    write = node._disk.write

    def save_during_write(batch):
        node._disk.write = write
        stream.set_named_offset("audit", 5)
        write(batch)

    node._disk.write = save_during_write
    commit_result(ch, 1)
    ch.expect(Tx.CommitOk)
    node.restart(clean=False)
    assert names(node) == [("audit", 5, 0, 0), ("billing", 1, 4, 0)]


def test_the_next_consumer_waits_for_a_commit_that_is_being_written(node, stream):
    ch = transactional_channel(node)
    standby = Reader(node.channel(), arguments=BILLING)
    node.disk_is_slow = True
    commit_result(ch, 1)
    ch.peer.drop()
    assert standby.numbers() == []
    node.disk_is_slow = False
    assert standby.numbers() == [1, 2, 3, 4]


def flags(reader):
    reader.receive()
    return [(int(each.body), each.redelivered) for each in reader.messages]


def test_a_standby_takes_over_once_a_cancelled_consumer_stops_acking(node, stream):
    old = Reader(node.channel(), arguments=BILLING, prefetch=3)
    new = Reader(node.channel(), arguments=BILLING)
    old.receive()
    old.ch.cancel(old.tag)
    node.advance(FINISH_TIMEOUT_S - 2)
    old.ch.ack(1)
    node.advance(FINISH_TIMEOUT_S - 2)
    assert new.numbers() == []
    node.advance(4.0)
    assert flags(new) == [(1, True), (2, True), (3, False), (4, False)]


def test_redeliveries_are_flagged_after_several_takeovers_and_a_rewind(node, stream):
    for prefetch in (3, 1):
        Reader(node.channel(), arguments=BILLING, prefetch=prefetch).ch.peer.drop()
    node.run()
    stream.set_named_offset("billing", 1)
    reader = Reader(node.channel(), arguments=BILLING)
    assert flags(reader) == [(1, True), (2, True), (3, False), (4, False)]


def test_a_rewind_from_beyond_the_end_does_not_flag_new_messages_redelivered(node, stream):
    Reader(node.channel(), 100, BILLING).ch.close()
    stream.set_named_offset("billing", 5)
    publish(node.channel(), [5])
    assert flags(Reader(node.channel(), arguments=BILLING)) == [(5, False)]


@pytest.mark.parametrize(("clean", "marked"), [(True, 2), (False, 5)])
def test_redeliveries_are_flagged_after_a_restart(node, stream, clean, marked):
    Reader(node.channel(), arguments=BILLING, prefetch=2).receive()
    node.restart(clean=clean)
    publish(node.channel(), [5])
    reader = Reader(node.channel(), arguments=BILLING)
    assert flags(reader) == [(number, number < marked) for number in range(6)]


def test_deleting_a_stream_deletes_its_checkpoint_and_frees_its_memory(node, stream):
    reader = Reader(node.channel(), arguments=BILLING)
    assert node.channel().delete_queue("s") == 5
    reader.ch.ack(1)
    reader.ch.nack(2)
    node.advance(2.0)
    assert not [key for key in node.broker.journal.definitions if b"stream." in key]
    assert node.broker.memory.bytes == 0


def test_an_idle_stream_has_no_timer(node, stream):
    node.advance(2.0)
    assert not stream.has_deadline()
