"""Reads that bypass the page cache return the same bytes as ordinary reads."""

import os
import resource
from random import Random

import pytest

from amqbroker.errors import DiskError
from amqbroker.store.io.uncached_reads import PIECE_BYTES, UncachedReads


def test_an_uncached_read_returns_exactly_the_requested_range(tmp_path):
    data = Random(1).randbytes(2 * PIECE_BYTES + 5000)
    (tmp_path / "file").write_bytes(data)
    reads = UncachedReads(tmp_path)
    for offset in (0, 1, 4095, 4096, PIECE_BYTES - 1, len(data) - 1, len(data), len(data) + 9000):
        for length in (1, 4096, 4097, PIECE_BYTES, 3 * PIECE_BYTES):
            assert reads.read("file", offset, length) == data[offset : offset + length]


def test_a_missing_file_reads_as_empty_and_an_unreadable_one_raises(tmp_path):
    reads = UncachedReads(tmp_path)
    assert reads.read("missing", 0, 10) == b""
    (tmp_path / "directory").mkdir()
    with pytest.raises(DiskError, match=r"cannot read .*directory: Is a directory"):
        reads.read("directory", 0, 10)


def test_running_out_of_descriptors_returns_none_instead_of_an_error(tmp_path):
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
