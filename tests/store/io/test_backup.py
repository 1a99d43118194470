"""Online backups: hard links, copies of growing files, and cleanup after a failure."""

import errno
import itertools
import os
import shutil
from collections.abc import Callable, Iterator
from contextlib import nullcontext
from pathlib import Path
from tempfile import TemporaryDirectory

import anyio
import pytest

from amqbroker.errors import DiskError
from amqbroker.message import Entry
from amqbroker.store.format.records import journal_name
from amqbroker.store.format.segment_file import SegmentWriter, segment_name
from amqbroker.store.io import backup as backup_module
from amqbroker.store.io.backup import Backup, GrowingFiles
from amqbroker.store.io.files import DataDirectory, RealDisk, open_data_directory
from amqbroker.store.journal.queue_log import QueueLog
from amqbroker.store.recovery.inspect import inspect_directory, stored_messages
from tests.support.store.journal import make_message, take, write


class Folder:
    """A real data directory with the durable queue 1. Queue 9 is transient."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.data: DataDirectory = open_data_directory(path, 2000)
        self.log: QueueLog = self.data.journal.open_queue(1)

    def publish(self, *messages: bytes) -> list[Entry]:
        """Append messages, and write them to disk."""
        entries = []
        for body in messages:
            entry = Entry(make_message(body), 1, self.log.next_index)
            self.log.append(entry)
            entries.append(entry)
        anyio.run(self.write)
        return entries

    def page_out(self, entries: list[Entry]) -> None:
        """Move entries to the open segment, and write them to disk."""
        self.log.backlog.append(SegmentWriter(), entries)
        self.log.moved_to_segment(entries)
        anyio.run(self.write)

    async def write(self) -> None:
        """Write the next batch."""
        batch = take(self.data.journal)
        await write(self.data.writer, batch)
        self.data.journal.synced(batch.position)

    def growing(self) -> GrowingFiles:
        """Return the files that are still growing, as a node reports them."""
        return GrowingFiles(set(self.log.backlog.growing_segments()), {9})

    def back_up(self, destination: Path) -> Backup:
        """Make a complete backup."""
        return anyio.run(self.data.backup, destination, self.growing)


@pytest.fixture
def folder(tmp_path: Path) -> Iterator[Folder]:
    """A directory with journal files, a snapshot, and sealed, open and transient segments."""
    made = Folder(tmp_path / "data")
    made.page_out(made.publish(*[b"%d" % number + bytes(500) for number in range(6)]))
    made.log.backlog.seal()
    made.page_out(made.publish(*[b"%d" % number + bytes(500) for number in range(6, 9)]))
    made.publish(b"9" + bytes(2000))
    made.publish(b"last")
    (made.path / "queues" / "9-1.seg").write_bytes(b"of a queue that is not durable")
    yield made
    made.data.close()


def numbers(path: Path) -> list[bytes]:
    """Verify a backup, and return the first byte of each of its messages."""
    report = inspect_directory(RealDisk(path))
    assert [str(problem) for problem in report.problems + report.notes] == []
    copy = open_data_directory(path)
    assert copy.recovered.problems == []
    disk = RealDisk(path)
    found = [stored.message.body[:1] for stored in stored_messages(disk, copy.recovered, 1)]
    copy.close()
    return found


EXPECTED = [b"0", b"1", b"2", b"3", b"4", b"5", b"6", b"7", b"8", b"9", b"l"]


def test_a_backup_contains_all_durable_messages_and_no_transient_files(
    folder: Folder, tmp_path: Path
) -> None:
    result = folder.back_up(tmp_path / "copy")
    names = sorted(os.listdir(tmp_path / "copy") + os.listdir(tmp_path / "copy" / "queues"))
    assert not (tmp_path / "copy" / "queues" / "9-1.seg").exists()
    assert "lock" not in names
    assert result.files == len(names) - 1
    assert numbers(tmp_path / "copy") == EXPECTED


def test_sealed_files_are_hard_linked_and_growing_files_are_copied(
    folder: Folder, tmp_path: Path
) -> None:
    copy = tmp_path / "copy"
    result = folder.back_up(copy)
    journals = sorted(name for name in os.listdir(copy) if name.startswith("journal-"))
    linked = {
        name
        for name in (*journals, segment_name(1, 1), segment_name(1, 2), "definitions")
        if (copy / name).exists() and (copy / name).samefile(folder.path / name)
    }
    assert linked == {*journals[:-1], segment_name(1, 1)}
    assert result.linked_files == len(linked)
    # Later writes do not change the backup.
    before = {name: (copy / name).read_bytes() for name in (*journals, segment_name(1, 2))}
    folder.page_out(folder.publish(b"after"))
    assert {name: (copy / name).read_bytes() for name in before} == before


def fail_with(number: int) -> Callable[..., None]:
    def fail(*_arguments: object, **_options: object) -> None:
        raise OSError(number, os.strerror(number), "the disk")

    return fail


@pytest.mark.parametrize("number", [errno.EXDEV, errno.EPERM, errno.EMLINK, errno.EOPNOTSUPP])
def test_all_files_are_copied_if_hard_links_are_unavailable(
    folder: Folder, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, number: int
) -> None:
    monkeypatch.setattr(os, "link", fail_with(number))
    monkeypatch.setattr(backup_module, "STEP_BYTES", 700)
    assert folder.back_up(tmp_path / "copy").linked_files == 0
    assert numbers(tmp_path / "copy") == EXPECTED


def test_a_copy_that_would_use_the_reserve_is_refused_before_it_begins(
    folder, tmp_path, monkeypatch
):
    free = 10**9
    usage = shutil.disk_usage(tmp_path)._replace(free=free)
    monkeypatch.setattr(shutil, "disk_usage", lambda _: usage)
    whole = folder.back_up(tmp_path / "whole")
    reserve = free - whole.bytes + 1
    assert anyio.run(folder.data.backup, tmp_path / "linked", folder.growing, (), reserve).can_link
    monkeypatch.setattr(os, "link", fail_with(errno.EXDEV))
    monkeypatch.setattr(os, "pwrite", fail_with(errno.EIO))
    with pytest.raises(DiskError, match=f"must copy {whole.bytes:,} .* full copy"):
        anyio.run(folder.data.backup, tmp_path / "copy", folder.growing, (), reserve)
    assert not list(tmp_path.glob("copy*"))


@pytest.mark.skipif(not os.path.ismount("/dev/shm"), reason="needs a second file system")
@pytest.mark.parametrize(("free", "is_stopped"), [([9, 9, 1], True), ([1], False), ([9], False)])
def test_a_backup_to_another_disk_stops_if_the_data_disk_fills_meanwhile(
    folder, monkeypatch, free, is_stopped
):
    measure, readings = shutil.disk_usage, itertools.chain(free, itertools.repeat(free[-1]))

    def usage(path):
        return measure(path)._replace(free=next(readings)) if path == folder.path else measure(path)

    monkeypatch.setattr(shutil, "disk_usage", usage)
    with TemporaryDirectory(dir="/dev/shm") as other:
        with pytest.raises(DiskError, match="nearly full") if is_stopped else nullcontext():
            anyio.run(folder.data.backup, Path(other, "copy"), folder.growing, (), 5)
        assert os.listdir(other) == ([] if is_stopped else ["copy"])


@pytest.mark.parametrize("call", ["link", "open", "pwrite", "fsync", "rename", "stat"])
def test_a_failed_backup_leaves_no_files_behind(
    folder: Folder, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, call: str
) -> None:
    before = sorted(os.listdir(tmp_path))
    with monkeypatch.context() as patch:
        if call == "link":
            patch.setattr(os, "link", fail_with(errno.EEXIST))
        else:
            patch.setattr(os, call, fail_with(errno.EIO))
        if call in ("stat", "open"):
            # `shutil.rmtree` needs these calls too.
            patch.setattr(shutil, "rmtree", remove_tree)
        with pytest.raises(DiskError, match=r"File exists|Input/output error"):
            folder.back_up(tmp_path / "copy")
    assert sorted(os.listdir(tmp_path)) == before
    assert folder.back_up(tmp_path / "copy").files > 0


def test_a_backup_is_removed_if_its_parent_directory_cannot_be_synced(
    folder: Folder, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The backup already has its final name at that point."""
    before = sorted(os.listdir(tmp_path))
    fsync = os.fsync

    def fail_above(descriptor: int) -> None:
        if os.path.sameopenfile(descriptor, above):
            raise OSError(errno.EIO, os.strerror(errno.EIO))
        fsync(descriptor)

    above = os.open(tmp_path, os.O_RDONLY)
    with monkeypatch.context() as patch:
        patch.setattr(os, "fsync", fail_above)
        with pytest.raises(DiskError, match=f"cannot write {tmp_path}/copy: Input/output error"):
            folder.back_up(tmp_path / "copy")
    os.close(above)
    assert sorted(os.listdir(tmp_path)) == before


def remove_tree(path: Path, ignore_errors: bool) -> None:
    """Remove a backup without calling `os.open` or `os.stat`."""
    for name in os.listdir(path / "queues"):
        (path / "queues" / name).unlink()
    (path / "queues").rmdir()
    for name in os.listdir(path):
        (path / name).unlink()
    path.rmdir()


def test_a_backup_is_fully_synced_before_its_final_rename(
    folder: Folder, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A power failure leaves either a complete backup or one named `.partial`."""
    synced: set[int] = set()
    seen: list[str] = []
    fsync, rename = os.fsync, os.rename

    def note(descriptor: int) -> None:
        synced.add(os.fstat(descriptor).st_ino)
        fsync(descriptor)

    def check(old: Path, new: Path) -> None:
        for path in [old, *old.rglob("*")]:
            # Hard-linked files are sealed, and were synced when they were written.
            if path.is_dir() or path.stat().st_nlink == 1:
                assert path.stat().st_ino in synced, path
            seen.append(path.name)
        rename(old, new)
        synced.clear()

    with monkeypatch.context() as patch:
        patch.setattr(os, "fsync", note)
        patch.setattr(os, "rename", check)
        folder.back_up(tmp_path / "copy")
    assert {"copy.partial", "queues", "definitions"} <= set(seen)
    assert tmp_path.stat().st_ino in synced
    assert numbers(tmp_path / "copy") == EXPECTED


def test_a_backup_does_not_overwrite_an_existing_destination(
    folder: Folder, tmp_path: Path
) -> None:
    for name in ("copy", "copy.partial"):
        there = tmp_path / name
        there.mkdir()
        with pytest.raises(DiskError, match=f"{there} already exists"):
            folder.back_up(tmp_path / "copy")
        assert there.is_dir()
        there.rmdir()
    folder.back_up(tmp_path / "copy")
    with pytest.raises(DiskError, match="already exists"):
        folder.back_up(tmp_path / "copy")


def test_an_invalid_backup_destination_is_refused(folder: Folder) -> None:
    with pytest.raises(DiskError, match="is inside the data directory"):
        folder.back_up(folder.path / "copy")
    with pytest.raises(DiskError, match="absolute path"):
        folder.back_up(Path("copy"))
    with pytest.raises(DiskError, match="No such file or directory"):
        folder.back_up(folder.path.parent / "missing" / "copy")
    (folder.path.parent / "circle").symlink_to("circle")
    with pytest.raises(DiskError, match="Too many levels of symbolic links"):
        folder.back_up(folder.path.parent / "circle" / "copy")


def test_files_deleted_during_a_backup_are_still_in_the_backup(
    folder: Folder, tmp_path: Path
) -> None:
    """The node postpones deleting its files until the backup is complete."""
    names = sorted(os.listdir(folder.path / "queues"))

    async def run() -> None:
        backup = Backup(folder.path, tmp_path / "copy")
        backup.begin()
        async with folder.data.writer.between_batches():
            folder.data._disk.hold()
            backup.list_files(folder.growing())
        folder.log.close()
        await folder.write()
        assert sorted(os.listdir(folder.path / "queues")) == names
        while backup.copy_step():
            pass
        async with folder.data.writer.between_batches():
            folder.data._disk.release()
        backup.finish()

    anyio.run(run)
    assert os.listdir(folder.path / "queues") == ["9-1.seg"]
    assert numbers(tmp_path / "copy") == EXPECTED


def test_deleting_a_segment_does_not_truncate_its_hard_link_in_a_backup(tmp_path: Path) -> None:
    """Large segments are normally truncated in steps before they are deleted."""
    folder = Folder(tmp_path / "data")
    folder.page_out(folder.publish(b"0" + bytes(9 << 20), b"1" + bytes(9 << 20)))
    folder.log.backlog.seal()
    folder.publish(b"l")
    assert folder.back_up(tmp_path / "copy").linked_files == 1
    folder.log.close()
    while folder.data.journal.due(1):
        anyio.run(folder.write)
    assert os.listdir(folder.path / "queues") == []
    folder.data.close()
    assert numbers(tmp_path / "copy") == [b"0", b"1", b"l"]


def test_no_batch_is_written_while_a_backup_lists_the_files(folder: Folder) -> None:
    async def run() -> None:
        entry = Entry(make_message(b"x"), 1, folder.log.next_index)
        folder.log.append(entry)
        batch = take(folder.data.journal)
        path = folder.path / journal_name(batch.file_number)
        async with anyio.create_task_group() as tasks, folder.data.writer.between_batches():
            size = path.stat().st_size if path.exists() else -1
            tasks.start_soon(write, folder.data.writer, batch)
            await anyio.wait_all_tasks_blocked()
            assert (path.stat().st_size if path.exists() else -1) == size
        assert path.stat().st_size > size

    anyio.run(run)


def test_a_cancelled_backup_is_removed_and_unpins_the_files(
    folder: Folder, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    before = sorted(os.listdir(tmp_path))

    async def run() -> None:
        with anyio.CancelScope() as scope:
            copy_some = Backup.copy_step

            def cancel(backup: Backup) -> bool:
                anyio.from_thread.run_sync(scope.cancel)
                return copy_some(backup)

            monkeypatch.setattr(Backup, "copy_step", cancel)
            await folder.data.backup(tmp_path / "copy", folder.growing)
        assert scope.cancelled_caught
        folder.log.close()
        await folder.write()

    anyio.run(run)
    assert sorted(os.listdir(tmp_path)) == before
    assert os.listdir(folder.path / "queues") == ["9-1.seg"]


def test_a_second_concurrent_backup_is_refused(folder: Folder, tmp_path: Path) -> None:
    async def run() -> None:
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(folder.data.backup, tmp_path / "one", folder.growing)
            await anyio.lowlevel.checkpoint()
            with pytest.raises(DiskError, match="another backup is under way"):
                await folder.data.backup(tmp_path / "two", folder.growing)

    anyio.run(run)
    assert numbers(tmp_path / "one") == EXPECTED
    assert not (tmp_path / "two").exists()
