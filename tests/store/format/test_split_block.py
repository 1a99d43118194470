"""A huge body is read from its segment without a second copy."""

import tracemalloc
from random import Random

import pytest

from amqbroker.config import load
from amqbroker.message import Entry, Message
from amqbroker.server.encryption.keys import load_keyring
from amqbroker.store.encryption.keyring import file_cipher
from amqbroker.store.format.segment_file import SegmentReader, SegmentWriter, find_body_in_block
from amqbroker.store.format.split_block import SPLIT_BYTES_MIN, read_size, split

HUGE = Random(1).randbytes(SPLIT_BYTES_MIN) + b"the end"
KEYS = "ab" * 32


def encode(bodies, cipher=None):
    writer = SegmentWriter()
    writer.begin(0, cipher)
    for index, body in enumerate(bodies):
        writer.add(Entry(Message(0, b"address", 0, b"header", body, True), 1, index))
    return b"".join(writer.take())


def read(stored):
    return split(lambda: bytes(memoryview(stored)), find_body_in_block)


def decode(data, cipher=None):
    reader, bodies = SegmentReader(data, 0, read_size(data), 0, False, cipher), []
    while reader.next_block():
        while message := reader.next_record():
            bodies.append(message.body)
    return bodies, reader


@pytest.mark.parametrize("is_encrypted", [False, True])
@pytest.mark.parametrize("before", [[], [b"", b"small"]])
def test_a_huge_body_needs_no_memory_beside_its_block(tmp_path, before, is_encrypted):
    config = load(options={"encryption": {"keys": KEYS}} if is_encrypted else {})
    cipher = file_cipher(load_keyring(config.encryption, tmp_path), "segment")
    stored = encode([*before, HUGE], cipher)
    tracemalloc.start()
    try:
        bodies, _ = decode(stored if is_encrypted else read(stored), cipher)
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert bodies == [*before, HUGE]
    assert peak < 1.5 * len(HUGE)


def test_a_split_block_can_be_searched_and_converted():
    stored = encode([b"small", HUGE])
    reader = SegmentReader(read(stored), 0, len(stored), 0)
    assert reader.next_block()
    assert [*map(reader.block_contains, (b"small", b"the end", b"absent"))] == [True, True, False]
    assert reader.remaining_records() == stored[36:]


def test_several_blocks_are_not_split():
    stored = encode([HUGE, b"small"])
    assert read(stored) == stored


@pytest.mark.parametrize("offset", [0, 5, 10, 30, 55, 59, 60, 63, 70, 1000, -1])
def test_damage_is_found_in_every_part(offset):
    stored = bytearray(encode([HUGE]))
    stored[offset] ^= 0x80
    bodies, reader = decode(read(stored))
    assert (bodies, len(reader.problems)) == ([], 1)
