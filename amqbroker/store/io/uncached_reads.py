"""Reads that get their data from the device, for background verification.

The page cache would hide damage on the disk, and would fill with data that nobody needs. Linux
bypasses it with O_DIRECT. macOS has F_NOCACHE, which adds nothing to the cache but still uses the
pages that are in it. On a file system that supports neither, the reads are ordinary ones.
"""

import errno
import fcntl
import mmap
import os
from pathlib import Path
from typing import Final, final

from amqbroker.store.io.open_file import OsErrors

# O_DIRECT needs the offset, the length and the buffer to be aligned to the device's sectors.
ALIGNMENT_BYTES: Final = 4096
# The size of the buffer, which fits an unaligned read of background verification. A direct read
# locks the file, so a write to the journal may have to wait for one piece.
PIECE_BYTES: Final = 512 * 1024 + ALIGNMENT_BYTES
# Errors that say nothing about the file.
SHORTAGE_ERRNOS: Final = (errno.EMFILE, errno.ENFILE, errno.ENOMEM, errno.EAGAIN)


@final
class UncachedReads:
    """Blocking reads that bypass the page cache. Only one thread at a time may use an instance."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._direct_flag: int = getattr(os, "O_DIRECT", 0)
        # An anonymous mapping is aligned to pages.
        self._buffer = memoryview(mmap.mmap(-1, PIECE_BYTES, flags=mmap.MAP_PRIVATE))

    def read(self, name: str, offset: int, length: int) -> bytes | None:
        """Read `length` bytes at `offset`, or fewer at the end of the file. Raise DiskError.

        A missing file appears empty. Return None if the process lacks descriptors or memory.
        """
        path = self._directory / name
        with OsErrors(path, "read"):
            try:
                return self._read(path, offset, length)
            except FileNotFoundError:
                return b""
            except OSError as error:
                if error.errno in SHORTAGE_ERRNOS:
                    return None
                if error.errno != errno.EINVAL or not self._direct_flag:
                    raise
        self._direct_flag = 0
        return self.read(name, offset, length)

    def _read(self, path: Path, offset: int, length: int) -> bytes:
        descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC | self._direct_flag)
        try:
            no_cache: int | None = getattr(fcntl, "F_NOCACHE", None)
            if no_cache is not None:
                fcntl.fcntl(descriptor, no_cache, 1)
            pieces: list[bytes] = []
            end = offset + length
            while offset < end:
                skipped = offset % ALIGNMENT_BYTES
                start = offset - skipped
                wanted = min(PIECE_BYTES, end - start + -end % ALIGNMENT_BYTES)
                size = os.preadv(descriptor, [self._buffer[:wanted]], start)
                pieces.append(bytes(self._buffer[skipped : min(size, end - start)]))
                if size < wanted:
                    break
                offset = start + size
            return b"".join(pieces)
        finally:
            os.close(descriptor)
