"""Incremental file checks accept intact files in pieces of any size, and find every change."""

import pytest

from amqbroker.store.format.file_checks import BlockFileCheck, MarkCheck, TextCheck
from amqbroker.store.format.mark import Mark
from amqbroker.store.format.records import JOURNAL_MAGIC, BlockWriter, file_header, header_crc
from tests.support.store.journal import SEED


def journal_file():
    header = file_header(JOURNAL_MAGIC, 7, SEED)
    writer, chunks = BlockWriter(0), [header]
    for size in (0, 300, 10, 45):
        writer.begin(header_crc(header), None)
        writer.define(b"key", bytes(size))
        chunks += writer.take()
    return b"".join(chunks)


FILE = journal_file()


def problem_of(check, data, piece_bytes=100):
    while not check.is_done:
        length = check.next_length(piece_bytes)
        if problem := check.check(data[check.offset : check.offset + length], length):
            return problem
    return ""


def new_check(*, is_final=True, number=7):
    return BlockFileCheck("file", JOURNAL_MAGIC, number, len(FILE), is_final)


@pytest.mark.parametrize("is_final", [False, True])
def test_an_intact_file_passes_verification_in_pieces_of_any_size(is_final):
    for piece_bytes in range(100, len(FILE) + 3):
        check = new_check(is_final=is_final)
        assert problem_of(check, FILE, piece_bytes) == ""
        assert check.block_count == 4


@pytest.mark.parametrize("piece_bytes", [100, 4096])
def test_a_flipped_bit_fails_every_retry_until_the_data_is_corrected(piece_bytes):
    for offset in range(len(FILE)):
        damaged = bytearray(FILE)
        damaged[offset] ^= 1 << offset % 8
        check = new_check()
        problem = problem_of(check, bytes(damaged), piece_bytes)
        assert problem
        assert check.offset <= offset
        assert problem_of(check, bytes(damaged), piece_bytes) == problem
        assert problem_of(check, FILE, piece_bytes) == ""


def test_every_truncation_is_detected():
    assert problem_of(new_check(), b"") == "the file is missing or empty"
    for size in range(1, len(FILE)):
        assert "truncated" in problem_of(new_check(is_final=False), FILE[:size])


def test_only_a_growing_file_may_be_longer_than_expected():
    for piece_bytes in (100, len(FILE), 4096):
        assert problem_of(new_check(is_final=False), FILE + bytes(9), piece_bytes) == ""
        assert "too long" in problem_of(new_check(), FILE + bytes(9), piece_bytes)


def test_an_intact_file_with_the_wrong_file_number_is_rejected():
    assert problem_of(new_check(number=8), FILE) == "the file has been replaced by another"


def test_a_truncated_or_corrupt_journal_mark_fails_verification():
    mark = Mark(3, 10, 1).encode()
    assert problem_of(MarkCheck(), mark) == ""
    assert problem_of(MarkCheck(), mark[:32]) == "the file is damaged"
    assert problem_of(MarkCheck(), mark[:40] + b"\xff" + mark[41:]) == "the file is damaged"


def test_a_text_file_must_match_apart_from_white_space():
    assert problem_of(TextCheck("id", "abc"), b"abc\n") == ""
    assert problem_of(TextCheck("id", "abc"), b"abd\n") == "the file is damaged"
