"""The edge: the data folder on a real disk, and its lock.

The functions that touch files are synchronous: writer.py writes batches, reads that have to wait
for a device go through aiofiles, and a start runs them as they are, since nothing else runs then.
Every error of the operating system becomes a DiskError that names the file and the reason.
"""

from __future__ import annotations

import errno
import fcntl
import os
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final, final

import aiofiles.os
import anyio
from anyio import to_thread

from amqbroker.errors import DiskError
from amqbroker.store.backup import Backup, GrowingFiles
from amqbroker.store.directory import LOCK_NAME, JournalFiles, open_folder
from amqbroker.store.journal import JOURNAL_FILE_BYTES, Journal
from amqbroker.store.open_file import OpenFile, OsErrors, sync_all
from amqbroker.store.pinned_disk import PinnedDisk
from amqbroker.store.records import SEED_BYTES
from amqbroker.store.recovery import Recovered
from amqbroker.store.writer import JournalWriter

# The system is asked to have so much in memory behind a piece that had to be waited for.
READ_ON_BYTES: Final = 2 * 1024 * 1024
# What is read without a thread takes less time than to wake one.
READ_CACHED_BYTES_MAX: Final = 256 * 1024
WRITE_AGAIN_BYTES: Final = 1024 * 1024

# Many connections at once may take the last files, for as long as it takes to refuse them.
NO_FILES: Final = (errno.EMFILE, errno.ENFILE)
OPEN_ATTEMPTS: Final = 50
OPEN_RETRY_S: Final = 0.1


def _open(path: Path, flags: int) -> int:
    """A descriptor, as soon as there is one."""
    for _ in range(OPEN_ATTEMPTS):
        try:
            return os.open(path, flags | os.O_CLOEXEC, 0o600)
        except OSError as error:
            if error.errno not in NO_FILES:
                raise
        time.sleep(OPEN_RETRY_S)
    return os.open(path, flags | os.O_CLOEXEC, 0o600)


def _read_all(descriptor: int, offset: int, length: int) -> bytes:
    data = os.pread(descriptor, length, offset)
    while len(data) < length:
        more = os.pread(descriptor, length - len(data), offset + len(data))
        if not more:
            break
        data += more
    return data


def _read_on(descriptor: int, offset: int) -> None:
    """Have the system read what will be wanted next; that is not waited for."""
    if sys.platform == "linux":
        os.posix_fadvise(descriptor, offset, READ_ON_BYTES, os.POSIX_FADV_WILLNEED)


@final
class CachedReads:
    """Reads of what the system has in memory. One serves one thread."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._buffer = memoryview(bytearray(READ_CACHED_BYTES_MAX))

    def read_cached(self, name: str, offset: int, length: int) -> bytes | None:
        """A piece of a file; None if it is long, if a device would have to be waited for, and
        whenever something is wrong: `RealDisk.read_at` says what."""
        # Linux can do it, but not every C library, or not the one that Python was built with.
        at_once: int | None = getattr(os, "RWF_NOWAIT", None)
        if length > READ_CACHED_BYTES_MAX or at_once is None:
            return None
        data = self._buffer[:length]
        try:
            descriptor = os.open(self._folder / name, os.O_RDONLY | os.O_CLOEXEC)
            try:
                size = os.preadv(descriptor, [data], offset, at_once)
            finally:
                os.close(descriptor)
        except (OSError, NotImplementedError):
            return None
        return bytes(data) if size == length else None


@final
class RealDisk:
    """A data folder of the operating system."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder

    def list_names(self, folder: str = "") -> list[str]:
        """The names in the folder, or in a folder in it, in order."""
        path = self._folder / folder
        with OsErrors(path, "list"):
            try:
                return sorted(os.listdir(path))
            except FileNotFoundError:
                if folder:
                    return []
                raise

    def sizes(self, folder: str) -> dict[str, int]:
        """The files of a folder in the folder, by name, in order."""
        path = self._folder / folder
        with OsErrors(path, "list"):
            found: dict[str, int] = {}
            for name in self.list_names(folder):
                # A link may lead nowhere.
                with suppress(FileNotFoundError):
                    found[name] = (path / name).stat().st_size
            return found

    def read(self, name: str) -> bytes:
        """A whole file."""
        path = self._folder / name
        with OsErrors(path, "read"):
            return path.read_bytes()

    def make_folder(self, folder: str) -> None:
        """A folder in the folder, if it is missing."""
        path = self._folder / folder
        with OsErrors(path, "create", is_write=True):
            path.mkdir(mode=0o700, exist_ok=True)

    def read_at(self, name: str, offset: int, length: int) -> bytes:
        """A piece of a file; less than asked for where the file ends. The system is told that what
        comes behind it is wanted next."""
        path = self._folder / name
        with OsErrors(path, "read"):
            descriptor = _open(path, os.O_RDONLY)
            try:
                data = _read_all(descriptor, offset, length)
                _read_on(descriptor, offset + length)
                return data
            finally:
                os.close(descriptor)

    def create(self, name: str) -> OpenFile:
        """A new, empty file; the name must be free."""
        path = self._folder / name
        with OsErrors(path, "create", is_write=True):
            return OpenFile(_open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL), path)

    def open_append(self, name: str) -> OpenFile:
        """A file that is there, to be written at its end."""
        path = self._folder / name
        with OsErrors(path, "open"):
            descriptor = _open(path, os.O_WRONLY)
            os.lseek(descriptor, 0, os.SEEK_END)
            return OpenFile(descriptor, path)

    def open_fixed(self, name: str) -> OpenFile:
        """A file that is there, whose first bytes each write replaces."""
        path = self._folder / name
        with OsErrors(path, "open"):
            return OpenFile(_open(path, os.O_WRONLY), path, is_fixed=True)

    def truncate(self, name: str, size: int) -> None:
        """Cut a file to this size and sync it."""
        path = self._folder / name
        with OsErrors(path, "cut"):
            descriptor = _open(path, os.O_WRONLY)
            try:
                os.ftruncate(descriptor, size)
                sync_all(descriptor)
            finally:
                os.close(descriptor)

    def write_again(self, name: str, offset: int) -> None:
        """Overwrite a file from this offset on with its own content, and sync it."""
        path = self._folder / name
        with OsErrors(path, "open"):
            descriptor = _open(path, os.O_RDWR)
        file = OpenFile(descriptor, path)
        try:
            with OsErrors(path, "read"):
                os.lseek(descriptor, offset, os.SEEK_SET)
                while data := os.pread(descriptor, WRITE_AGAIN_BYTES, offset):
                    file.write([data])
                    offset += len(data)
            file.sync()
        finally:
            file.close()

    def drop_cache(self, name: str) -> None:
        """Sync a file and ask the system to drop it from the page cache."""
        path = self._folder / name
        with OsErrors(path, "sync"):
            descriptor = _open(path, os.O_WRONLY)
            try:
                sync_all(descriptor)
                if sys.platform == "linux":
                    os.posix_fadvise(descriptor, 0, 0, os.POSIX_FADV_DONTNEED)
            finally:
                os.close(descriptor)

    def shorten(self, name: str, size: int) -> None:
        """Cut a file that nobody needs; a backup may have it too, and need it whole."""
        path = self._folder / name
        with OsErrors(path, "cut"):
            if path.stat().st_nlink == 1:
                os.truncate(path, size)

    def rename(self, old: str, new: str) -> None:
        """Give a file the name of another, which is replaced."""
        path = self._folder / old
        with OsErrors(path, "rename", is_write=True):
            os.replace(path, self._folder / new)

    def delete(self, name: str) -> None:
        """Remove a file."""
        path = self._folder / name
        with OsErrors(path, "delete"):
            path.unlink()

    def sync_folder(self, folder: str = "") -> None:
        """Return once all creates, renames and deletes in the folder are on the disk."""
        path = self._folder / folder
        with OsErrors(path, "sync"):
            descriptor = _open(path, os.O_RDONLY | os.O_DIRECTORY)
            try:
                sync_all(descriptor)
            finally:
                os.close(descriptor)

    def free_bytes(self) -> int:
        """How much the disk still takes."""
        with OsErrors(self._folder, "look at"):
            status = os.statvfs(self._folder)
            return status.f_bavail * status.f_frsize


@final
class FolderLock:
    """Keeps other processes out of a data folder for as long as this one holds it, or lives.

    The folder itself is locked too, where that can be done: people remove lock files.
    """

    def __init__(self, folder: Path) -> None:
        """Take the lock. The DiskError names the process that has it."""
        self._descriptor = -1
        self._folder_descriptor = -1
        path = folder / LOCK_NAME
        try:
            with OsErrors(path, "lock"):
                self._lock(folder, path)
        except DiskError as error:
            self.release()
            if isinstance(error.__cause__, PermissionError):
                what = f"{error}; the folder must belong to the user whom the broker runs as"
                raise DiskError(what) from None
            raise

    def _lock(self, folder: Path, path: Path) -> None:
        self._descriptor = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        try:
            fcntl.flock(self._descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            holder = os.read(self._descriptor, 32).decode(errors="replace").strip()
            raise DiskError(
                f"the data folder {folder} is in use by process {holder or 'unknown'}: "
                "stop that one, or name another folder with --data-dir"
            ) from None
        self._folder_descriptor = os.open(folder, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        if not _lock_folder(self._folder_descriptor, fcntl.LOCK_EX):
            raise DiskError(
                f"the data folder {folder} is in use by a process whose file {path} was removed"
            )
        # For people only: a full disk need not have room for it.
        with suppress(OSError):
            os.ftruncate(self._descriptor, 0)
            os.write(self._descriptor, f"{os.getpid()}\n".encode())

    def release(self) -> None:
        """Let others in."""
        for descriptor in (self._descriptor, self._folder_descriptor):
            if descriptor >= 0:
                # A process that was forked from this one has the file open as well.
                with suppress(OSError):
                    fcntl.flock(descriptor, fcntl.LOCK_UN)
                # Nothing was written that anybody depends on.
                with suppress(OSError):
                    os.close(descriptor)
        self._descriptor = -1
        self._folder_descriptor = -1


def _lock_folder(descriptor: int, kind: int) -> bool:
    """False if another process has it. Network file systems may have no locks for folders."""
    try:
        fcntl.flock(descriptor, kind | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    except OSError:
        return True
    return True


def folder_user(folder: Path) -> str:
    """The process that has a data folder open, empty if there is none. Nothing is changed."""
    path = folder / LOCK_NAME
    with OsErrors(path, "look at"):
        try:
            descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
        except FileNotFoundError:
            return _folder_user_without_file(folder)
        try:
            fcntl.flock(descriptor, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except BlockingIOError:
            return os.read(descriptor, 32).decode(errors="replace").strip() or "unknown"
        finally:
            os.close(descriptor)
    return ""


def _folder_user_without_file(folder: Path) -> str:
    descriptor = os.open(folder, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        return "" if _lock_folder(descriptor, fcntl.LOCK_SH) else "unknown"
    finally:
        os.close(descriptor)


@final
class DataFolder:
    """An open data folder: what it held, the journal that goes on, and its writer."""

    def __init__(
        self,
        path: Path,
        lock: FolderLock,
        disk: PinnedDisk,
        files: JournalFiles,
        recovered: Recovered,
        journal: Journal,
    ) -> None:
        self._path = path
        self._is_backed_up = False
        self.recovered = recovered
        self.journal = journal
        self.began_file = files.began
        self.writer = JournalWriter(files)
        self._lock = lock
        self._disk = disk
        self._files = files
        self._free_bytes = aiofiles.os.wrap(disk.free_bytes)
        self._read_at = aiofiles.os.wrap(disk.read_at)
        self.read_cached = CachedReads(path).read_cached

    async def read_at(self, name: str, offset: int, length: int) -> bytes:
        """A piece of a segment, read in a worker thread; DiskError if it cannot be read."""
        data: bytes = await self._read_at(name, offset, length)
        return data

    async def free_bytes(self) -> int:
        """How much the disk still takes, for the disk alarm."""
        free: int = await self._free_bytes()
        return free

    async def backup(self, destination: Path, growing: Callable[[], GrowingFiles]) -> Backup:
        """Write a consistent copy to a new folder; what it took.

        `growing` is asked between two batches. Everything that was durable before this call is in
        the copy. Raises DiskError; then, or if it is cancelled, nothing is left of the copy.
        """
        if self._is_backed_up:
            raise DiskError("another backup is under way")
        self._is_backed_up = True
        backup = Backup(self._path, destination)
        try:
            await to_thread.run_sync(backup.begin)
            try:
                await self._copy_held(backup, growing)
                await to_thread.run_sync(backup.finish)
            except BaseException:
                with anyio.CancelScope(shield=True):
                    await to_thread.run_sync(backup.discard)
                raise
        finally:
            self._is_backed_up = False
        return backup

    async def _copy_held(self, backup: Backup, growing: Callable[[], GrowingFiles]) -> None:
        between_batches = self.writer.between_batches
        try:
            async with between_batches():
                self._files.cut_room()
                self._disk.hold()
                await to_thread.run_sync(backup.look, growing())
            while await to_thread.run_sync(backup.copy_some):
                pass
        finally:
            with anyio.CancelScope(shield=True):
                async with between_batches():
                    # What cannot be deleted now is tried again with the next batch.
                    with suppress(DiskError):
                        await to_thread.run_sync(self._disk.release)

    def close(self) -> None:
        """Give everything back, once a batch that is being written is on the disk."""
        self.writer.close()
        try:
            self._files.close()
        finally:
            self._lock.release()


def open_data_folder(path: Path, file_bytes_max: int = JOURNAL_FILE_BYTES) -> DataFolder:
    """Lock the folder, which is made if it is missing, and recover what it holds.

    DiskError if another process has it, it cannot be written, its format is newer than ours, or
    what it holds is damaged so that a start would make it worse.
    """
    with OsErrors(path, "create"):
        try:
            path.mkdir(mode=0o700, parents=True, exist_ok=True)
        except FileExistsError:
            raise DiskError(f"the data folder {path} is no folder") from None
    lock = FolderLock(path)
    try:
        disk = PinnedDisk(RealDisk(path))
        recovered, journal, files = open_folder(disk, os.urandom(SEED_BYTES), file_bytes_max)
        try:
            files.keep_reserve()
        except DiskError:
            files.close()
            raise
    except DiskError:
        lock.release()
        raise
    return DataFolder(path, lock, disk, files, recovered, journal)
