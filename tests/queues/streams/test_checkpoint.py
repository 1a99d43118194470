"""Named offsets are durable, and operators can list and change them."""

import pytest
from pamqp.commands import Basic, Tx

from amqbroker.errors import DiskFullError
from amqbroker.queues.streams.checkpoint import NAMES_MAX
from amqbroker.queues.streams.stream import StreamError
from tests.core.house import core, items

from .clients import BILLING, Reader, declare, publish


@pytest.fixture
def stream(house):
    publish(declare(house.channel()), range(5))
    return house.queue("s").stream


def names(house):
    rows = house.queue("s").stream.named_offsets()
    return [(row.name, row.offset, row.lag, row.consumers) for row in rows]


def test_names_are_listed_with_their_lag_and_consumers(house, stream):
    Reader(house.channel(), arguments=BILLING).ch.ack(2, multiple=True)
    Reader(house.channel(), arguments=BILLING)
    stream.set_named_offset("audit", 5)
    assert names(house) == [("audit", 5, 0, 0), ("billing", 2, 3, 2)]


def test_an_operator_rewinds_and_deletes_an_unused_name(house, stream):
    reader = Reader(house.channel(), arguments=BILLING)
    reader.drain()
    with pytest.raises(StreamError, match="is in use"):
        stream.set_named_offset("billing", 3)
    with pytest.raises(StreamError, match="is in use"):
        stream.delete_named_offset("billing")
    reader.ch.close()
    position = stream.set_named_offset("billing", 3)
    assert not core(house.node).is_durable(position)
    house.run()
    assert core(house.node).is_durable(position)
    house.restart(clean=False)
    assert names(house) == [("billing", 3, 2, 0)]
    house.queue("s").stream.delete_named_offset("billing")
    house.run()
    house.restart(clean=False)
    assert names(house) == []


@pytest.mark.parametrize(("name", "offset"), [("", 0), ("n" * 256, 0), ("n", -1), ("n", 6)])
def test_an_invalid_name_or_offset_is_refused(stream, name, offset):
    with pytest.raises(StreamError, match="must"):
        stream.set_named_offset(name, offset)


def test_a_name_above_the_limit_is_refused(house, stream):
    for number in range(NAMES_MAX):
        stream.set_named_offset(str(number), 0)
    ch = house.channel()
    ch.qos(1)
    close = ch.fails(Basic.Consume(queue="s", arguments=BILLING), 406)
    assert "the stream has 256 consumer names already" in close.reply_text
    assert Reader(ch, arguments={"x-stream-consumer-name": "7"}).numbers() == list(range(5))


def test_a_new_name_cannot_start_far_beyond_the_end(house, stream):
    ch = house.channel()
    ch.qos(1)
    arguments = {**BILLING, "x-stream-offset": 1_700_000_000}
    close = ch.fails(Basic.Consume(queue="s", arguments=arguments), 406)
    assert "the stream ends at offset 5" in close.reply_text
    assert Reader(house.channel(), arguments=BILLING).numbers() == list(range(5))


def test_the_first_consumer_of_a_name_starts_once_the_name_is_on_disk(house, stream):
    channels = [house.channel(), house.channel()]
    house.disk_is_slow = True
    for ch in channels:
        ch.qos(1)
        ch.send(Basic.Consume(queue="s", arguments=BILLING))
        assert items(ch) == []
    house.disk_is_slow = False
    for ch in channels:
        ch.expect(Basic.ConsumeOk)
    house.restart(clean=False)
    assert names(house) == [("billing", 5, 0, 0)]


def test_a_clean_stop_saves_the_newest_acknowledgements(house, stream):
    Reader(house.channel(), arguments=BILLING).ch.ack(4, multiple=True)
    house.node.stop(house.now)
    house.run()
    house.restart(clean=False)
    assert names(house) == [("billing", 4, 1, 0)]


def test_a_transaction_advances_a_name_only_together_with_its_publishes(house, stream):
    ch = Reader(house.channel(), arguments=BILLING).ch
    declare(ch, name="results")
    ch.call(Tx.Select(), Tx.SelectOk)
    write = house._disk.write

    def refuse_results(batch):
        if b"result 1" in b"".join(batch.chunks):
            raise DiskFullError("no space left on device")
        write(batch)

    house._disk.write = refuse_results
    for tag in (1, 2):
        ch.publish(b"result %d" % (tag - 1), key="results")
        ch.ack(tag)
        ch.send(Tx.Commit())
        house.advance(3.0)
    house.restart(clean=False)
    assert house.queue("results").ready_count() == 1
    assert names(house) == [("billing", 1, 4, 0)]


def test_deleting_a_stream_deletes_its_checkpoint_and_frees_its_memory(house, stream):
    reader = Reader(house.channel(), arguments=BILLING)
    assert house.channel().delete_queue("s") == 5
    reader.ch.ack(1)
    reader.ch.nack(2)
    house.advance(2.0)
    assert not [key for key in core(house.node).journal.definitions if b"stream." in key]
    assert core(house.node).memory.bytes == 0


def test_an_idle_stream_has_no_timer(house, stream):
    house.advance(2.0)
    assert stream._timer is None
