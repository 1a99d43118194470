"""Damage to a history file costs only the blocks that it touches."""

import pytest

from amqbroker.history.blocks import Block, BlockInfo, encode_block, file_header, stored_blocks
from amqbroker.store.encryption.keyring import file_cipher
from tests.support.store.keys import flipped, make_keyring

BLOCKS = [Block(BlockInfo(7, 60 * n, 60 * n + 60), b"\nrow %d" % n) for n in range(3)]


def read(data, cipher):
    return [block for each in stored_blocks(data) if (block := each.decode(cipher)) is not None]


@pytest.mark.parametrize("keyring", [None, make_keyring(1)])
def test_any_flipped_bit_loses_exactly_one_block(keyring):
    cipher = file_cipher(keyring, "queues")
    header, encoded = file_header(""), [encode_block(block, cipher) for block in BLOCKS]
    data = header + b"".join(encoded)
    assert read(data, cipher) == BLOCKS
    start = len(header) + len(encoded[0])
    for offset in range(start, start + len(encoded[1])):
        assert read(flipped(data, offset), cipher) == [BLOCKS[0], BLOCKS[2]]


def test_a_torn_file_keeps_its_complete_blocks():
    complete = file_header("") + encode_block(BLOCKS[0], None)
    torn = encode_block(BLOCKS[1], None)
    for size in range(len(torn)):
        assert read(complete + torn[:size], None) == BLOCKS[:1]


def test_a_block_is_unreadable_with_another_key_or_in_another_log():
    data = file_header("") + encode_block(BLOCKS[0], file_cipher(make_keyring(1), "routine"))
    assert read(data, file_cipher(make_keyring(2, 1), "routine")) == BLOCKS[:1]
    assert read(data, file_cipher(make_keyring(2), "routine")) == []
    assert read(data, file_cipher(make_keyring(1), "events")) == []
    assert read(data, None) == []
