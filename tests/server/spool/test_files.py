"""The spool's files are unlinked, encrypted and bounded, and end with their last chunk."""

import os
import resource
import shutil
from types import SimpleNamespace

import pytest

from amqbroker.server.spool.files import FILE_BYTES, SpoolFiles


def read(extent):
    return extent.file.read(extent.offset, extent.length)


def test_chunks_return_unchanged_and_leave_no_plaintext(tmp_path):
    chunks = [[b"secret", memoryview(b"%d" % number)] for number in range(70)]
    extents = SpoolFiles(str(tmp_path), os.close).write(chunks, 0)
    assert [read(each) for each in extents] == [b"".join(each) for each in chunks]
    assert b"secret" not in os.pread(extents[0].file._descriptor, 10_000, 0)
    assert list(tmp_path.iterdir()) == []


def test_corruption_is_detected(tmp_path):
    (extent,) = SpoolFiles(str(tmp_path), os.close).write([[bytes(100)]], 0)
    os.pwrite(extent.file._descriptor, bytes(20), 5)
    with pytest.raises(OSError, match="corrupt"):
        read(extent)


def test_a_file_is_shared_until_it_is_full_and_ends_with_its_last_chunk(tmp_path):
    files = SpoolFiles(str(tmp_path), os.close)
    first, second, third = (files.write([[bytes(size)]], 0)[0] for size in (1, FILE_BYTES, 1))
    assert first.file is second.file is not third.file
    descriptor = first.file._descriptor
    del second
    assert read(first) == b"\0"
    del first
    with pytest.raises(OSError, match="Bad file descriptor"):
        os.fstat(descriptor)


def test_the_reserved_disk_space_is_not_used(tmp_path):
    with pytest.raises(OSError, match=r"disk\.free_limit"):
        SpoolFiles(str(tmp_path), os.close).write([[b"x"]], shutil.disk_usage(tmp_path).total)


@pytest.mark.parametrize(("free_mib", "lent_mib"), [(260, 4), (256, 0), (45, 0)])
def test_the_journal_keeps_a_part_of_the_lendable_space(tmp_path, monkeypatch, free_mib, lent_mib):
    monkeypatch.setattr(
        os, "statvfs", lambda _: SimpleNamespace(f_bavail=free_mib, f_frsize=1 << 20)
    )
    files, limit, chunks = (
        SpoolFiles(str(tmp_path), os.close),
        1 << 30,
        [[bytes(1 << 20)]] * lent_mib,
    )
    with pytest.raises(OSError, match="too little disk space"):
        files.write([*chunks, [b"x"]], limit, limit)
    assert len(files.write(chunks, limit, limit)) == lent_mib


def test_the_reserved_descriptors_are_not_used(tmp_path):
    limits, files = resource.getrlimit(resource.RLIMIT_NOFILE), SpoolFiles(str(tmp_path), os.close)
    files.write([[b"x"]], 0)
    taken = [os.open(os.devnull, os.O_RDONLY) for _ in range(40)]
    resource.setrlimit(resource.RLIMIT_NOFILE, (taken[-1] + 5, limits[1]))
    try:
        with pytest.raises(OSError, match=r"file descriptors|open files"):
            files.write([[b"x"]], 0)
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, limits)
        for each in taken:
            os.close(each)
