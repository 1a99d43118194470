"""The store's I/O layer: a real directory, its lock, OS errors and the writer thread."""

import os
import resource
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import anyio
import pytest

from amqbroker.errors import DiskError
from amqbroker.message import Entry
from amqbroker.store.format.records import JOURNAL_MAGIC, file_header, header_crc, journal_name
from amqbroker.store.io import cached_reads
from amqbroker.store.io.cached_reads import READ_CACHED_BYTES_MAX, CachedReads
from amqbroker.store.io.files import (
    DataDirectory,
    DirectoryLock,
    RealDisk,
    lock_holder,
    open_data_directory,
)
from amqbroker.store.io.open_file import LINK_CHECK_INTERVAL_S, OpenFile, sync_data
from tests.support.store.journal import SEED, bodies, make_message, take, write


def publish(folder: DataDirectory, *messages: bytes) -> None:
    """Append messages to queue 1 and write them as the runner does."""
    log = folder.journal.open_queue(1)
    for body in messages:
        log.append(Entry(make_message(body), 1, log.next_index))
    batch = take(folder.journal)
    anyio.run(write, folder.writer, batch)
    folder.journal.synced(batch.position)


def test_messages_survive_a_restart(tmp_path: Path) -> None:
    path = tmp_path / "made" / "data"
    folder = open_data_directory(path)
    assert folder.recovered.messages == {}
    publish(folder, b"a", bytes(300_000))
    folder.close()
    folder = open_data_directory(path)
    assert bodies(folder.recovered) == {1: [b"a", bytes(300_000)]}
    assert folder.recovered.problems == []
    folder.close()


def test_the_data_directory_is_private_to_its_owner(tmp_path: Path) -> None:
    path = tmp_path / "data"
    folder = open_data_directory(path)
    assert path.stat().st_mode & 0o077 == 0
    assert (path / journal_name(1)).stat().st_mode & 0o077 == 0
    folder.close()


def test_every_startup_uses_a_new_random_seed(tmp_path: Path) -> None:
    for name in ("a", "b"):
        open_data_directory(tmp_path / name).close()
    headers = {(tmp_path / name / journal_name(1)).read_bytes() for name in ("a", "b")}
    assert len(headers) == 2


def test_foreign_files_with_journal_like_names_are_left_alone(tmp_path: Path) -> None:
    """Foreign files must neither stop the startup nor hide the segments."""
    open_data_directory(tmp_path).close()
    names = ["journal-0000000000001", "journal-" + "9" * 20]
    for name in names:
        (tmp_path / name).write_bytes(b"not ours")
    (tmp_path / "queues" / "9-9.seg").write_bytes(b"nothing names it")
    (tmp_path / "queues" / "nowhere").symlink_to(tmp_path / "missing")
    assert RealDisk(tmp_path).sizes("queues") == {"9-9.seg": 16}
    folder = open_data_directory(tmp_path)
    assert folder.recovered.problems == []
    folder.close()
    assert sorted(set(names) & set(os.listdir(tmp_path))) == sorted(names)
    assert os.listdir(tmp_path / "queues") == ["nowhere"]


def test_a_data_directory_reports_its_free_bytes(tmp_path: Path) -> None:
    folder = open_data_directory(tmp_path)
    assert anyio.run(folder.free_bytes) > 0
    folder.close()


HOLDER = """
import sys
from pathlib import Path
from amqbroker.store.io import cached_reads
from amqbroker.store.io.cached_reads import READ_CACHED_BYTES_MAX, CachedReads
from amqbroker.store.io.files import DirectoryLock
lock = DirectoryLock(Path(sys.argv[1]))
print("locked", flush=True)
sys.stdin.read()
"""


def test_the_error_for_a_locked_directory_names_the_holding_process(tmp_path: Path) -> None:
    command = [sys.executable, "-c", HOLDER, str(tmp_path)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder:
        assert holder.stdin is not None
        assert holder.stdout is not None
        assert holder.stdout.readline() == b"locked\n"
        text = f"the data directory {tmp_path} is in use by process {holder.pid}: stop that process"
        with pytest.raises(DiskError, match=text):
            open_data_directory(tmp_path)
        holder.stdin.close()
        holder.wait()
    open_data_directory(tmp_path).close()


def test_removing_the_lock_file_does_not_unlock_the_directory(tmp_path: Path) -> None:
    command = [sys.executable, "-c", HOLDER, str(tmp_path)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder:
        assert holder.stdin is not None
        assert holder.stdout is not None
        assert holder.stdout.readline() == b"locked\n"
        (tmp_path / "lock").unlink()
        assert lock_holder(tmp_path) == "unknown"
        with pytest.raises(
            DiskError, match=r"in use by a process whose lock file .*/lock was removed"
        ):
            open_data_directory(tmp_path)
        holder.stdin.close()
        holder.wait()
    (tmp_path / "lock").unlink()
    assert lock_holder(tmp_path) == ""
    open_data_directory(tmp_path).close()


def test_a_failed_startup_releases_the_lock(tmp_path: Path) -> None:
    (tmp_path / "definitions").write_bytes(b"damaged")
    for _ in range(2):
        with pytest.raises(DiskError, match="definitions, offset 0: the file header is damaged"):
            open_data_directory(tmp_path)
    DirectoryLock(tmp_path).release()


@contextmanager
def ordinary_user() -> Iterator[None]:
    """Drop root privileges, which would bypass file permissions."""
    if os.geteuid() != 0:
        yield
        return
    os.seteuid(65534)
    try:
        yield
    finally:
        os.seteuid(0)


def test_an_unwritable_data_directory_is_reported_with_its_path() -> None:
    with tempfile.TemporaryDirectory() as name:
        path = Path(name)
        path.chmod(0o555)
        with ordinary_user(), pytest.raises(DiskError) as raised:
            open_data_directory(path)
        path.chmod(0o755)
    assert str(raised.value) == (
        f"cannot lock {path / 'lock'}: Permission denied; "
        "the directory must be owned by the user that runs the broker"
    )


def test_a_data_directory_that_cannot_be_created_is_reported_with_its_path(tmp_path: Path) -> None:
    (tmp_path / "file").write_bytes(b"")
    with pytest.raises(DiskError, match=f"cannot create {tmp_path}/file/data: Not a directory"):
        open_data_directory(tmp_path / "file" / "data")
    with pytest.raises(DiskError, match=f"the data directory {tmp_path}/file is not a directory"):
        open_data_directory(tmp_path / "file")


def test_a_newer_format_is_refused(tmp_path: Path) -> None:
    header = file_header(JOURNAL_MAGIC, 1, SEED)
    newer = header[:8] + b"\0\0\0\x09" + header[12:28]
    newer += header_crc(newer + bytes(4)).to_bytes(4, "big")
    (tmp_path / journal_name(1)).write_bytes(newer)
    with pytest.raises(DiskError, match="format version 9, this program reads versions up to 4"):
        open_data_directory(tmp_path)
    assert (tmp_path / journal_name(1)).read_bytes() == newer


@contextmanager
def file_size_limit(size: int) -> Iterator[None]:
    """Limit the size of files, which approximates a full disk."""
    soft, hard = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (size, hard))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, (soft, hard))


def test_a_file_too_large_error_fails_the_journal_permanently(tmp_path: Path) -> None:
    folder = open_data_directory(tmp_path)
    publish(folder, b"fits")
    log = folder.journal.open_queue(2)
    log.append(Entry(make_message(bytes(5000)), 2, 0))
    batch = take(folder.journal)
    with (
        file_size_limit(2000),
        pytest.raises(DiskError, match=r"cannot write to .*: File too large"),
    ):
        anyio.run(write, folder.writer, batch)
    with pytest.raises(DiskError, match="the journal has already failed: cannot write to"):
        anyio.run(write, folder.writer, batch)
    folder.close()
    folder = open_data_directory(tmp_path)
    assert bodies(folder.recovered) == {1: [b"fits"]}
    assert folder.recovered.torn_tail is None
    folder.close()


def test_a_deleted_subdirectory_is_created_again(tmp_path: Path) -> None:
    RealDisk(tmp_path).create("queues/1-1.seg").close()
    assert (tmp_path / "queues/1-1.seg").exists()


def test_a_journal_file_that_is_deleted_while_in_use_is_restored(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    folder = open_data_directory(tmp_path)
    publish(folder, b"a")
    file = tmp_path / journal_name(1)
    file.unlink()
    later = time.monotonic() + LINK_CHECK_INTERVAL_S
    monkeypatch.setattr(time, "monotonic", lambda: later)
    folder.journal.define(b"key", b"value")
    batch = take(folder.journal)
    anyio.run(write, folder.writer, batch)
    folder.journal.synced(batch.position)
    assert folder.restored_names == [file.name]
    folder.journal.define(b"later", b"value")
    anyio.run(write, folder.writer, take(folder.journal))
    folder.close()
    folder = open_data_directory(tmp_path)
    assert folder.recovered.problems == []
    assert bodies(folder.recovered) == {1: [b"a"]}
    assert folder.recovered.definitions == {b"key": b"value", b"later": b"value"}
    folder.close()


def test_enospc_is_reported_with_the_file_name() -> None:
    path = Path("/dev/full")
    file = OpenFile(os.open(path, os.O_WRONLY), path)
    with pytest.raises(DiskError, match=r"^cannot write to /dev/full: No space left on device$"):
        file.write([b"data"])
    file.close()


def test_a_read_waits_for_a_free_file_descriptor(tmp_path: Path) -> None:
    folder = open_data_directory(tmp_path)
    taken: list[int] = []
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (256, hard))

    def close_all() -> None:
        for each in taken:
            os.close(each)

    give_back = threading.Timer(0.2, close_all)
    try:
        with suppress(OSError):
            while True:
                taken.append(os.dup(1))
        give_back.start()
        data = RealDisk(tmp_path).read_at(journal_name(1), 0, 8)
    finally:
        give_back.join()
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))
        folder.close()
    assert data == JOURNAL_MAGIC


needs_cached_reads = pytest.mark.skipif(
    sys.platform != "linux", reason="only Linux has reads that do not wait"
)


@needs_cached_reads
def test_data_in_the_page_cache_is_read_without_blocking(tmp_path: Path) -> None:
    (tmp_path / "file").write_bytes(b"0123456789")
    reads = CachedReads(tmp_path)
    assert reads.read_cached("file", 2, 5) == b"23456"
    assert reads.read_cached("file", 0, 3) == b"012"


@pytest.mark.parametrize(
    ("name", "offset", "length"),
    [("file", 8, 5), ("file", 0, READ_CACHED_BYTES_MAX + 1), ("missing", 0, 1), (".", 0, 1)],
    ids=["short", "long", "missing", "a folder"],
)
def test_a_cached_read_returns_none_on_any_problem(
    tmp_path: Path, name: str, offset: int, length: int
) -> None:
    (tmp_path / "file").write_bytes(b"0123456789")
    assert CachedReads(tmp_path).read_cached(name, offset, length) is None


def test_cached_reads_return_none_without_preadv2(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "file").write_bytes(b"0123456789")
    monkeypatch.setattr(cached_reads, "preadv2", None)
    assert CachedReads(tmp_path).read_cached("file", 2, 5) is None


@needs_cached_reads
def test_a_cached_read_succeeds_after_a_blocking_read_fills_the_cache(tmp_path: Path) -> None:
    """Before the blocking read, a cached read may return None rather than wait for the device."""
    path = tmp_path / "file"
    with path.open("wb") as file:
        file.write(bytes(64 * 1024))
        file.flush()
        os.fsync(file.fileno())
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
        assert CachedReads(tmp_path).read_cached("file", 0, 4096) in (None, bytes(4096))
        assert RealDisk(tmp_path).read_at("file", 0, 4096) == bytes(4096)
        assert CachedReads(tmp_path).read_cached("file", 0, 4096) == bytes(4096)


def test_closing_a_directory_waits_for_the_batch_in_flight(tmp_path: Path) -> None:
    """This holds even if the event loop has already ended."""
    folder = open_data_directory(tmp_path)
    log = folder.journal.open_queue(1)
    log.append(Entry(make_message(b"a"), 1, 0))

    async def begin() -> None:
        folder.writer.write(take(folder.journal), lambda error: None)

    anyio.run(begin)
    folder.close()
    folder = open_data_directory(tmp_path)
    assert bodies(folder.recovered) == {1: [b"a"]}
    folder.close()


def test_an_exception_in_the_writer_thread_reaches_the_caller(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The thread keeps running."""
    folder = open_data_directory(tmp_path)
    log = folder.journal.open_queue(1)
    log.append(Entry(make_message(b"a"), 1, 0))
    batch = take(folder.journal)

    async def write_twice() -> None:
        with monkeypatch.context() as patch:
            patch.setattr(folder.writer, "_files", None)
            with pytest.raises(AttributeError):
                await write(folder.writer, batch)
        await write(folder.writer, batch)

    anyio.run(write_twice)
    folder.close()
    folder = open_data_directory(tmp_path)
    assert bodies(folder.recovered) == {1: [b"a"]}
    folder.close()


def test_sync_data_reports_the_error_of_the_system_call() -> None:
    with pytest.raises(OSError, match=r"Invalid argument|not supported"), open(os.devnull) as file:
        sync_data(file.fileno())
