"""Reads that bypass the page cache return the same bytes as ordinary reads."""

import os
import resource
from random import Random

import pytest

from amqbroker.errors import DiskError
from amqbroker.store.uncached_reads import PIECE_BYTES, UncachedReads


def test_any_range_is_read_exactly(tmp_path):
    data = Random(1).randbytes(2 * PIECE_BYTES + 5000)
    (tmp_path / "file").write_bytes(data)
    reads = UncachedReads(tmp_path)
    for offset in (0, 1, 4095, 4096, PIECE_BYTES - 1, len(data) - 1, len(data), len(data) + 9000):
        for length in (1, 4096, 4097, PIECE_BYTES, 3 * PIECE_BYTES):
            assert reads.read("file", offset, length) == data[offset : offset + length]


def test_a_missing_file_is_empty_and_an_unreadable_one_is_named(tmp_path):
    reads = UncachedReads(tmp_path)
    assert reads.read("missing", 0, 10) == b""
    (tmp_path / "directory").mkdir()
    with pytest.raises(DiskError, match=r"cannot read .*directory: Is a directory"):
        reads.read("directory", 0, 10)


def test_a_lack_of_descriptors_is_not_an_error_of_the_file(tmp_path):
    (tmp_path / "file").write_bytes(b"data")
    reads = UncachedReads(tmp_path)
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    lowest_free = os.open(tmp_path, os.O_RDONLY)
    os.close(lowest_free)
    resource.setrlimit(resource.RLIMIT_NOFILE, (lowest_free, limits[1]))
    try:
        assert reads.read("file", 0, 4) is None
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, limits)
    assert reads.read("file", 0, 4) == b"data"
