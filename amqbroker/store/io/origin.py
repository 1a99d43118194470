"""Finds out whether a data directory is a copy, or was reverted to a snapshot.

Such a directory can be older than what clients have seen. Its messages may have been delivered
since, and its streams' next offsets may have been used. Its own contents cannot show that, so the
evidence comes from outside:

    a copy of the files    The file `origin` holds its own inode number, which a copy changes. The
                           copy may get the same number, but it is created after its last write.
    a reverted snapshot    The *progress table* on a memory file system has the newest run and the
                           last synced block of each directory.

A start that finds evidence leaves it in place until its first batch has stored the consequences.
"""

import ctypes
import mmap
import os
import stat
from contextlib import suppress
from hashlib import blake2b
from pathlib import Path
from struct import Struct
from typing import Final, final

from amqbroker.store.directory import BACKUP_NOTE_NAME, ORIGIN_NAME
from amqbroker.store.format.seeds import SEEDS_NAME
from amqbroker.store.io.open_file import sync_all, sync_directory
from amqbroker.store.recovery.replay import Evidence, Recovered

ID_BYTES: Final = 16
# The content of `origin`: its inode number, and the id of the directory's history.
ORIGIN: Final = Struct(f">Q{ID_BYTES}s")
TABLE_NAME: Final = "progress"
# A row has a history's id, the first journal file of its newest run, and its last synced block.
ROW: Final = Struct(f">{ID_BYTES}sqq")
# The id selects the row. Rows are never freed, so the table needs a fixed size.
ROW_COUNT: Final = 1 << 16
# Linux's `struct statx`, of which we read the mask of valid fields, and the birth time.
STATX: Final = Struct("=I76xqI164x")
STATX_BTIME: Final = 0x800
AT_FDCWD: Final = -100
# The broker writes `origin` once, within this time of creating it.
WRITE_NS_MAX: Final = 500_000_000


def birth_time_ns(path: Path) -> int:
    """Return when a file was created, or 0 if that is unknown.

    macOS is omitted, because a copy that sets an earlier modification time also moves that time.
    """
    statx, found = (
        getattr(ctypes.CDLL(None), "statx", None),
        ctypes.create_string_buffer(STATX.size),
    )
    if statx is None or statx(AT_FDCWD, bytes(path), 0, STATX_BTIME, found) != 0:
        return 0
    mask, seconds, nanoseconds = STATX.unpack(found.raw)
    return int(seconds * 10**9 + nanoseconds) if mask & STATX_BTIME else 0


def _doubt_about_times(path: Path, status: os.stat_result) -> str:
    """Return why a file's times suggest that it is a copy, or "" if they do not."""
    if born_ns := birth_time_ns(path):
        is_overwritten = status.st_mtime_ns > born_ns + WRITE_NS_MAX
        return f"{path} was overwritten after its birth time" if is_overwritten else ""
    # Kubernetes makes all files writable for their group whenever it starts a pod.
    if status.st_ctime_ns == status.st_mtime_ns or status.st_mode & stat.S_IWGRP:
        return ""
    return (
        f"{path} has no birth time, and its change time is not that of its last write, as after a "
        "copy, a chown or a new SELinux label"
    )


def mark_as_copy(directory: Path) -> None:
    """Make the next start treat a directory as a copy. Raises OSError."""
    # No file has the inode number 0.
    (directory / ORIGIN_NAME).write_bytes(ORIGIN.pack(0, b""))


@final
class Origin:
    """The evidence about one data directory. Missing or unwritable evidence is no error."""

    def __init__(self, directory: Path, memory_directory: Path | None) -> None:
        self._directory = directory
        self._table_path = None if memory_directory is None else memory_directory / TABLE_NAME
        # A mapping, because a system call would make the journal's thread wait for the GIL again.
        self._table: mmap.mmap | None = None
        self._file_number = 0
        self._is_renewed = False
        self.evidence = Evidence()
        # The evidence in words, for the log.
        self.reason = "its journal ends before the last block that was synced on this machine"
        self._id = self._read_origin()
        self._read_row()

    def _read_origin(self) -> bytes:
        path = self._directory / ORIGIN_NAME
        with suppress(OSError):
            content, status = path.read_bytes(), path.stat()
            if len(content) == ORIGIN.size:
                inode, history_id = ORIGIN.unpack(content)
                if inode != status.st_ino:
                    self.evidence.is_copy = True
                    self.reason = (
                        f"{path} has the inode number {status.st_ino} instead of {inode}"
                        if inode
                        else "it has been restored"
                    )
                elif birth_time_ns(path) > status.st_mtime_ns:
                    self.evidence.is_copy = True
                    self.reason = f"the birth time of {path} is later than its last write"
                elif doubt := _doubt_about_times(path, status):
                    self.evidence.may_be_copy, self.reason = True, doubt
                return bytes(history_id)
        if os.path.exists(self._directory / BACKUP_NOTE_NAME):
            self.evidence.is_copy, self.reason = True, "it is a backup"
        # This id is the same again if the directory is reverted to its present state.
        with suppress(OSError):
            seeds = (self._directory / SEEDS_NAME).read_bytes()
            name = os.fsencode(self._directory.absolute())
            return blake2b(name + seeds, digest_size=ID_BYTES).digest()
        return os.urandom(ID_BYTES)

    def _row_offset(self) -> int:
        return int.from_bytes(self._id, "big") % ROW_COUNT * ROW.size

    def _read_row(self) -> None:
        if self._table_path is not None:
            with suppress(OSError), self._table_path.open("rb") as table:
                row = os.pread(table.fileno(), ROW.size, self._row_offset())
                if len(row) == ROW.size and row.startswith(self._id):
                    _, self.evidence.file_number, self.evidence.sequence = ROW.unpack(row)

    def begin_run(self, file_number: int, recovered: Recovered) -> None:
        """Note the run that has created this journal file."""
        self._file_number = file_number
        if recovered.is_restored:
            # With its new journal file, the directory may no longer be behind its row.
            with suppress(OSError):
                mark_as_copy(self._directory)
        if recovered.may_be_outdated:
            # The original may be running, and its row must also expose a second revert.
            self._id = os.urandom(ID_BYTES)
        else:
            self.synced(recovered.sequence)

    def synced(self, sequence: int) -> None:
        """Record a synced block, before anything that depends on it reaches a client."""
        if not self._is_renewed:
            self._is_renewed = True
            with suppress(OSError):
                self._write_origin()
            with suppress(OSError):
                self._map_table()
        if self._table is not None:
            ROW.pack_into(self._table, self._row_offset(), self._id, self._file_number, sequence)

    def _write_origin(self) -> None:
        """Create the file again. A rename would alter its change time."""
        path = self._directory / ORIGIN_NAME
        path.unlink(missing_ok=True)
        with open(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as file:
            file.write(ORIGIN.pack(os.fstat(file.fileno()).st_ino, self._id))
            file.flush()
            sync_all(file.fileno())
        sync_directory(self._directory)

    def _map_table(self) -> None:
        if self._table_path is not None:
            with open(os.open(self._table_path, os.O_RDWR | os.O_CREAT, 0o600), "r+b") as table:
                table.truncate(ROW_COUNT * ROW.size)
                # On a full file system, this fails, whereas a write to the mapping would crash.
                row = os.pread(table.fileno(), ROW.size, self._row_offset())
                os.pwrite(table.fileno(), row, self._row_offset())
                self._table = mmap.mmap(table.fileno(), 0)

    def close(self) -> None:
        if self._table is not None:
            self._table.close()
            self._table = None
