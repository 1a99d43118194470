"""A file of the data folder that is open for writing.

Each batch of the journal passes here more than once, so this module is compiled.
"""

from __future__ import annotations

import errno
import fcntl
import os
import time
from pathlib import Path
from types import TracebackType
from typing import Final, final

from amqbroker.errors import DiskError, DiskFullError

# writev takes so many chunks at once on every system we know.
CHUNKS_PER_WRITE_MAX: Final = 1024
# A write that fails so can be tried again; a sync that fails cannot.
NO_ROOM: Final = (errno.ENOSPC, errno.EDQUOT)
# How often a file that is written to is looked for: it costs 3 µs, which many small batches feel.
LOOK_S: Final = 1.0
# A file system without F_FULLFSYNC, such as a network share, answers with one of these.
NOT_SUPPORTED: Final = (errno.ENOTSUP, errno.ENOTTY, errno.EINVAL)


def sync_all(descriptor: int) -> None:
    """Make a file or directory durable. On macOS, fsync leaves the data in the drive's cache."""
    full_sync: int | None = getattr(fcntl, "F_FULLFSYNC", None)
    if full_sync is not None:
        try:
            fcntl.fcntl(descriptor, full_sync)
        except OSError as error:
            if error.errno not in NOT_SUPPORTED:
                raise
        else:
            return
    os.fsync(descriptor)


def sync_data(descriptor: int) -> None:
    """Make the content of a file durable. Its timestamps are skipped where the system can."""
    getattr(os, "fdatasync", sync_all)(descriptor)


@final
class OsErrors:
    """`with` this, an error of the system is a DiskError that names the file. Each batch passes it
    more than once: a generator would take as long as the write itself."""

    __slots__ = ("_doing", "_is_write", "_path")

    def __init__(self, path: Path, doing: str, *, is_write: bool = False) -> None:
        self._path = path
        self._doing = doing
        self._is_write = is_write

    def __enter__(self) -> None:
        pass

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        if isinstance(error, OSError):
            reason = os.strerror(error.errno) if error.errno else str(error)
            is_full = self._is_write and error.errno in NO_ROOM
            failure = DiskFullError if is_full else DiskError
            raise failure(f"cannot {self._doing} {self._path}: {reason}") from error


@final
class OpenFile:
    """A file that is open for writing at its end, or for replacing its first bytes."""

    def __init__(self, descriptor: int, path: Path, *, is_fixed: bool = False) -> None:
        self._descriptor = descriptor
        self._path = path
        self._is_fixed = is_fixed
        self._look_at = time.monotonic() + LOOK_S

    def write(self, chunks: list[bytes]) -> None:
        """Write all chunks."""
        with OsErrors(self._path, "write to", is_write=True):
            if self._is_fixed:
                os.pwrite(self._descriptor, b"".join(chunks), 0)
                return
            for start in range(0, len(chunks), CHUNKS_PER_WRITE_MAX):
                _write_all(self._descriptor, chunks[start : start + CHUNKS_PER_WRITE_MAX])

    def write_with_room(self, chunks: list[bytes], room: int) -> int:
        """Write all chunks, and so many zeros behind them, which the next writes replace; how many
        the disk had room for."""
        with OsErrors(self._path, "write to", is_write=True):
            data = b"".join(chunks)
            written = os.write(self._descriptor, data + bytes(room))
            if written < len(data):
                _write_all(self._descriptor, [data[written:]])
                return 0
            os.lseek(self._descriptor, len(data) - written, os.SEEK_CUR)
            return written - len(data)

    def cut(self) -> None:
        """Cut off the room that is left behind what was written."""
        with OsErrors(self._path, "cut"):
            os.ftruncate(self._descriptor, os.lseek(self._descriptor, 0, os.SEEK_CUR))

    def sync(self) -> None:
        """Return once all that was written is on the disk. Now and then look whether the file has a
        name at all: what goes on in one that somebody removed is lost with the process."""
        with OsErrors(self._path, "sync"):
            sync_data(self._descriptor)
            now = time.monotonic()
            if now < self._look_at:
                return
            self._look_at = now + LOOK_S
            if os.fstat(self._descriptor).st_nlink > 0:
                return
        # Some file systems do not count links.
        if not os.path.lexists(self._path):
            raise DiskError(f"somebody has removed {self._path}")

    def close(self) -> None:
        """Give the file back."""
        if self._descriptor >= 0:
            descriptor, self._descriptor = self._descriptor, -1
            # Some file systems tell only now that a write went wrong.
            with OsErrors(self._path, "close"):
                os.close(descriptor)


def _write_all(descriptor: int, chunks: list[bytes]) -> None:
    written = os.writev(descriptor, chunks)
    rest = sum(map(len, chunks)) - written
    if rest == 0:
        return
    # A full disk or a size limit cut the write short: the next call says which.
    view = memoryview(b"".join(chunks))[written:]
    while view:
        view = view[os.write(descriptor, view) :]
