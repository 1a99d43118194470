"""The block reader accepts only blocks that this journal wrote, in sequence."""

from amqbroker.message import Entry
from amqbroker.store.format.blocks import BlockReader, recover_header
from amqbroker.store.format.records import (
    FILE_HEADER_BYTES,
    JOURNAL_MAGIC,
    BlockWriter,
    file_header,
    header_crc,
)
from tests.support.store.journal import SEED, make_message

HEADER = file_header(JOURNAL_MAGIC, 7, SEED)


def test_a_block_embedded_in_a_message_body_is_not_read_as_a_block() -> None:
    # The body is a valid block of another journal file, which has a different seed.
    planted = BlockWriter(100)
    planted.begin(header_crc(file_header(JOURNAL_MAGIC, 7, bytes(8))))
    planted.define(b"user", b"evil")
    writer = BlockWriter(0)
    writer.begin(header_crc(HEADER))
    writer.message(Entry(make_message(b"".join(planted.take())), 1, 0))
    data = bytearray(HEADER + b"".join(writer.take()))
    data[FILE_HEADER_BYTES] ^= 1
    reader = BlockReader(bytes(data), header_crc(HEADER))
    assert not reader.next()
    assert reader.tail_offset == FILE_HEADER_BYTES


def test_a_stale_block_is_not_read_as_the_next_block() -> None:
    writer = BlockWriter(0)
    writer.begin(header_crc(HEADER))
    writer.define(b"key", b"old")
    old = b"".join(writer.take())
    writer.begin(header_crc(HEADER))
    writer.define(b"key", b"new")
    reader = BlockReader(HEADER + old + b"".join(writer.take()) + old, header_crc(HEADER))
    assert reader.next()
    assert reader.next()
    assert not reader.next()
    assert reader.tail_offset == FILE_HEADER_BYTES + 2 * len(old)


def test_the_crc_of_a_damaged_header_is_recovered_from_the_first_block() -> None:
    writer = BlockWriter(0)
    writer.begin(header_crc(HEADER))
    writer.define(b"key", b"value")
    data = HEADER + b"".join(writer.take())
    crc = header_crc(HEADER)
    damaged = b"?" + data[1:]
    assert recover_header(damaged, 7, []).crc == crc
    assert recover_header(damaged, 8, []).crc == crc
    no_crc = data[: FILE_HEADER_BYTES - 1] + b"?" + data[FILE_HEADER_BYTES:]
    assert recover_header(no_crc, 7, []).crc == crc
    assert recover_header(no_crc, 8, []) is None
