"""Encoding of the mark (`journal.last`). store/test_directory.py covers its use at startup."""

import pytest

from amqbroker.errors import DiskError
from amqbroker.store.format.features import ENCRYPTION
from amqbroker.store.format.mark import MARK_MAGIC, Mark, read_mark
from amqbroker.store.format.records import FILE_HEADER_BYTES, FLAGGED_VERSION, header_crc
from tests.support.cases import long_after

DATA = Mark(7, 1 << 40, 5).encode()


def test_a_journal_mark_round_trips_through_its_encoding() -> None:
    assert len(DATA) == 2 * FILE_HEADER_BYTES
    found = read_mark(DATA)
    assert found is not None
    assert (found.number, found.sequence, found.oldest_file) == (7, 1 << 40, 5)


def test_a_journal_mark_in_the_older_format_has_no_oldest_file() -> None:
    found = read_mark(DATA[:FILE_HEADER_BYTES])
    assert found is not None
    assert (found.number, found.sequence, found.oldest_file) == (7, 1 << 40, 0)


@long_after(246, "bit", range(16 * FILE_HEADER_BYTES))
def test_a_flipped_bit_in_the_journal_mark_is_detected(bit: int) -> None:
    data = bytearray(DATA)
    data[bit // 8] ^= 1 << bit % 8
    assert read_mark(bytes(data)) is None


def test_a_journal_mark_in_a_newer_format_is_refused() -> None:
    data = MARK_MAGIC + (FLAGGED_VERSION + 1).to_bytes(4, "big") + DATA[12:28]
    data += header_crc(data + bytes(4)).to_bytes(4, "big")
    with pytest.raises(DiskError, match=r"journal\.last has format version 5"):
        read_mark(data)


@pytest.mark.parametrize("size", range(2 * FILE_HEADER_BYTES))
def test_a_truncated_journal_mark_of_an_encrypted_directory_is_rejected(size: int) -> None:
    """Its first half must not pass for the older format, which has no feature flags."""
    assert read_mark(Mark(3, 20, 1, ENCRYPTION).encode()[:size]) is None
