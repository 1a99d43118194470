"""The files of the spool. The methods that block are meant for worker threads.

Receivers share the files, so that few descriptors are needed. A file is only appended to, and is
closed, which deletes it, when no `Extent` refers to it any more. Each file has a random key that
exists only in memory. That keeps plaintext off the disk, and detects corruption.
"""

import errno
import os
import tempfile
import weakref
from collections.abc import Callable
from typing import Final, NamedTuple, final

from amqbroker.server.resources.file_limit import HTTP, is_unreserved
from amqbroker.store.encryption.keyring import KEY_BYTES
from amqbroker.wire.outbox import Piece

# A file of this size gets no further output.
FILE_BYTES: Final = 32 * 1024 * 1024
# The files take at most this fraction of the disk space that is not reserved.
SPACE_DIVISOR: Final = 4
# The journal keeps this fraction of the free space below `disk.free_limit`, and this minimum.
JOURNAL_DIVISOR: Final = 2
JOURNAL_BYTES_MIN: Final = 256 * 1024 * 1024
LENT_BYTES_MAX: Final = 1024 * 1024 * 1024
CHUNKS_PER_WRITE: Final = 32
NONCE_BYTES: Final = 12


@final
class SpoolFile:
    """One unlinked file. `close` is called with its descriptor, in any thread."""

    def __init__(self, directory: str, close: Callable[[int], None]) -> None:
        with tempfile.TemporaryFile(dir=directory) as file:
            if not is_unreserved(file.fileno(), HTTP):
                raise OSError(errno.EMFILE, "the broker is short of file descriptors")
            self._descriptor = os.dup(file.fileno())
        weakref.finalize(self, close, self._descriptor)
        # Most brokers never spool, and need not load the library behind this module.
        from amqbroker.server.encryption.aes import AesKey

        self._key = AesKey(os.urandom(KEY_BYTES))
        # It never decreases, because an offset is the nonce of its chunk.
        self.size = 0

    def append(self, chunks: list[list[Piece]]) -> list[Extent]:
        """Write chunks, and return where each one is. Raises OSError.

        Another thread may empty a chunk that is no longer needed.
        """
        extents = []
        for first in range(0, len(chunks), CHUNKS_PER_WRITE):
            start, sealed = self.size, []
            for pieces in chunks[first : first + CHUNKS_PER_WRITE]:
                nonce = self.size.to_bytes(NONCE_BYTES)
                sealed.append(self._key.encrypt(nonce, b"".join(pieces[:]), b""))
                extents.append(Extent(self, self.size, len(sealed[-1])))
                self.size += len(sealed[-1])
            if os.pwritev(self._descriptor, sealed, start) < self.size - start:
                raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        return extents

    def read(self, offset: int, length: int) -> bytes:
        """Return one chunk. Raises OSError."""
        sealed = memoryview(os.pread(self._descriptor, length, offset))
        data = self._key.decrypt(offset.to_bytes(NONCE_BYTES), sealed, b"")
        if data is None:
            raise OSError(errno.EIO, "the disk has returned corrupt data")
        return data


class Extent(NamedTuple):
    """The place of one chunk."""

    file: SpoolFile
    offset: int
    length: int


@final
class SpoolFiles:
    """The open files in one directory. Only one thread at a time may write."""

    def __init__(self, directory: str, close: Callable[[int], None]) -> None:
        self._directory = directory
        self._close = close
        self._files: list[weakref.ref[SpoolFile]] = []

    def open_files(self) -> list[SpoolFile]:
        return [file for each in self._files if (file := each()) is not None]

    def write(
        self, chunks: list[list[Piece]], reserved_bytes: int, lendable_bytes: int = 0
    ) -> list[Extent]:
        """Write chunks, and return where each one is. Raises OSError.

        `reserved_bytes` of the disk stay free, except for some of the `lendable_bytes` in them.
        """
        files, status = self.open_files(), os.statvfs(self._directory)
        size = sum(len(piece) for pieces in chunks for piece in pieces)
        used = sum(each.size for each in files)
        spare = status.f_bavail * status.f_frsize + used - reserved_bytes
        lendable_bytes += min(spare, 0)
        lent = lendable_bytes - max(lendable_bytes // JOURNAL_DIVISOR, JOURNAL_BYTES_MIN)
        if used + size > max(spare, 0) // SPACE_DIVISOR + min(max(lent, 0), LENT_BYTES_MAX):
            raise OSError(errno.ENOSPC, "too little disk space is free (see disk.free_limit)")
        file = next((each for each in files if each.size < FILE_BYTES), None)
        if file is None:
            file = SpoolFile(self._directory, self._close)
            self._files = [weakref.ref(each) for each in (*files, file)]
        return file.append(chunks)
