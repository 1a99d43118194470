"""Segment records survive a round trip with reads of any size, and damaged ones are skipped."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from amqbroker.message import PENDING, VOLATILE, WRITTEN, Entry, Message
from amqbroker.store.format.records import FILE_HEADER_BYTES, LARGE_BODY_BYTES
from amqbroker.store.format.segment_file import (
    FLAG_DURABLE,
    FLAG_PERSISTENT,
    FLAG_REDELIVERED,
    FLAG_SAME_HEADER,
    SEGMENT_BLOCK_BYTES,
    SEGMENT_BLOCK_HEADER_BYTES,
    SegmentReader,
    SegmentWriter,
    segment_crc,
    segment_header,
    segment_name,
)
from tests.support.store.journal import SEED, make_message

CRC = segment_crc(7, SEED)
Found = tuple[int, int, int, int, bytes, bytes, bytes]


def make_entry(index: int, body: bytes = b"body", state: int = WRITTEN) -> Entry:
    entry = Entry(make_message(body), 7, index)
    entry.state = state
    return entry


def write(entries: list[Entry]) -> bytes:
    """Return a segment with the given entries, five per write."""
    writer = SegmentWriter()
    data = segment_header(7, SEED)
    for start in range(0, len(entries), 5):
        writer.begin(CRC)
        for entry in entries[start : start + 5]:
            writer.add(entry)
        chunks = writer.take()
        assert writer.size == sum(map(len, chunks))
        data += b"".join(chunks)
    return data


def read(data: bytes, step: int) -> tuple[list[Found], list[tuple[int, str]]]:
    """Return the records and problems found by reading in pieces of at least `step` bytes."""
    offset, wanted, searching = FILE_HEADER_BYTES, 0, False
    found: list[Found] = []
    problems: list[tuple[int, str]] = []
    while offset < len(data):
        piece = data[offset : offset + max(step, wanted)]
        reader = SegmentReader(piece, offset, len(data), CRC, searching)
        while reader.next_block():
            count = 0
            while (message := reader.next_record()) is not None:
                count += 1
                assert reader.first <= reader.index <= reader.last
                flags = reader.flags & ~FLAG_SAME_HEADER
                fields = (reader.index, reader.expires_at, flags, reader.deliveries)
                found.append((*fields, message.address, message.header, message.body))
                assert message.persistent == bool(reader.flags & FLAG_PERSISTENT)
            assert count == reader.count
        problems += reader.problems
        assert reader.offset > offset or reader.needed_bytes > len(piece)
        offset, wanted, searching = (
            reader.offset,
            reader.needed_bytes,
            reader.is_searching_for_block,
        )
    assert offset == len(data)
    return found, problems


entries = st.lists(
    st.builds(
        lambda address, header, body, persistent, state, redelivered, expires, deliveries: (
            Message(1, address, 0, header, body, persistent),
            state,
            redelivered,
            expires,
            deliveries,
        ),
        st.sampled_from([b"\0\1a", b"\0\1b"]) | st.binary(max_size=512),
        st.sampled_from([b"one", b"other"]) | st.binary(max_size=60),
        st.binary(max_size=60)
        | st.sampled_from([SEGMENT_BLOCK_BYTES, LARGE_BODY_BYTES, 3 * LARGE_BODY_BYTES]).map(bytes),
        st.booleans(),
        st.sampled_from([VOLATILE, PENDING, WRITTEN]),
        st.booleans(),
        st.integers(0, 2**63 - 1),
        st.integers(0, 32_767),
    ),
    max_size=12,
)


@given(entries, st.sampled_from([1, 50, 1000, 1 << 20]))
def test_segment_records_round_trip_with_any_read_size(
    parts: list[tuple[Message, int, bool, int, int]], step: int
) -> None:
    written = []
    expected: list[Found] = []
    for number, (message, state, redelivered, expires, deliveries) in enumerate(parts):
        entry = Entry(message, 7, number * 3)
        entry.state, entry.redelivered = state, redelivered
        entry.expires_at, entry.deliveries = expires, deliveries
        written.append(entry)
        flags = (FLAG_DURABLE if state != VOLATILE else 0) | (
            FLAG_REDELIVERED if redelivered else 0
        )
        flags |= FLAG_PERSISTENT if message.persistent else 0
        fields = (number * 3, expires, flags, deliveries)
        expected.append((*fields, message.address, message.header, message.body))
    found, problems = read(write(written), step)
    assert found == expected
    assert problems == []


@pytest.mark.parametrize("step", [1, 300, 1 << 20])
def test_a_flipped_bit_is_detected_and_loses_only_its_own_block(step: int) -> None:
    data = write([make_entry(index) for index in range(20)])
    whole, _ = read(data, step)
    for position in range(FILE_HEADER_BYTES, len(data)):
        damaged = bytearray(data)
        damaged[position] ^= 1 << position % 8
        found, problems = read(bytes(damaged), step)
        assert len(problems) == 1, position
        assert problems[0][0] <= position
        block = (position - FILE_HEADER_BYTES) * 20 // (len(data) - FILE_HEADER_BYTES) // 5
        assert found == whole[: block * 5] + whole[block * 5 + 5 :], position


def test_a_truncated_segment_is_reported() -> None:
    data = write([make_entry(index) for index in range(10)])
    for size in range(FILE_HEADER_BYTES + 1, len(data)):
        found, problems = read(data[:size], 1 << 20)
        whole = size == FILE_HEADER_BYTES + (len(data) - FILE_HEADER_BYTES) // 2
        assert len(found) == (5 if size >= (len(data) + FILE_HEADER_BYTES) // 2 else 0)
        assert len(problems) == (0 if whole else 1)


def test_segment_blocks_have_a_bounded_size() -> None:
    writer = SegmentWriter()
    writer.begin(CRC)
    for index in range(1000):
        writer.add(make_entry(index, bytes(1000)))
    chunks = writer.take()
    assert max(map(len, chunks)) < SEGMENT_BLOCK_BYTES + 1100
    assert writer.durable_count == 1000


def test_a_large_body_is_not_copied() -> None:
    writer = SegmentWriter()
    writer.begin(CRC)
    entry = make_entry(0, bytes(LARGE_BODY_BYTES))
    writer.add(entry)
    assert any(chunk is entry.message.body for chunk in writer.take())


def test_a_segment_has_the_documented_layout() -> None:
    entry = Entry(Message(1, b"\0\1k", 0, b"hh", b"bbbb", True), 7, 3)
    entry.expires_at, entry.deliveries, entry.state, entry.redelivered = 5, 2, WRITTEN, True
    again = Entry(Message(1, b"\0\1k", 0, b"hh", b"again", True), 7, 4)
    data = write([entry, again])
    assert data[:8] == b"AMQBSEGM"
    block = data[FILE_HEADER_BYTES:][:SEGMENT_BLOCK_HEADER_BYTES]
    number = b"\0\0\0\0\0\0\0\3"
    assert block[:28] == b"segb" + b"\0\0\0\x44" + b"\0\0\0\2" + number + number[:7] + b"\4"
    record = data[FILE_HEADER_BYTES + SEGMENT_BLOCK_HEADER_BYTES :]
    expected = number + b"\0\0\0\0\0\0\0\5" + b"\0\2" + b"\0\7" + b"\0\0\0\4"
    expected += b"\0\3" + b"\0\0\0\2" + b"\0\1khhbbbb"
    expected += number[:7] + b"\4" + bytes(8) + b"\0\0" + b"\0\x0c" + b"\0\0\0\5" + b"again"
    assert record == expected
    assert segment_name(7, 12) == "queues/7-12.seg"


def test_a_repeated_address_and_header_are_stored_once_per_block() -> None:
    entries = [make_entry(index, bytes(1000)) for index in range(100)]
    blocks = write(entries).split(b"segb")[1:]
    name = entries[0].message.address + entries[0].message.header
    assert [block.count(name) for block in blocks] == [1] * len(blocks)
    assert len(blocks) >= 100 // 5


def test_a_block_embedded_in_a_message_body_is_not_read_as_a_block() -> None:
    planted = SegmentWriter()
    planted.begin(segment_crc(7, bytes(8)))
    planted.add(make_entry(99, b"evil"))
    data = bytearray(write([make_entry(0, b"".join(planted.take())), make_entry(1)]))
    data[FILE_HEADER_BYTES] ^= 1
    found, problems = read(bytes(data), 1 << 20)
    assert found == []
    assert len(problems) == 1
