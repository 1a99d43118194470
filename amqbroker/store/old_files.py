"""Chooses the journal file that is to be emptied, so that it can go.

Files go oldest first, and a start reads them all: what waits long must not keep those of others.
"""

from __future__ import annotations

from typing import Final, final

from mypy_extensions import i64

from amqbroker.message import MESSAGE_OVERHEAD_BYTES
from amqbroker.store.in_flight import JournalFile

# With more files than this, and those of what is in memory, the oldest one is to be emptied.
FILES_MAX: Final = 4
# Before that, if no more than this part of a file lives in it.
SPARSE_SHARE: Final = 16


@final
class OldFiles:
    """Names the oldest file, once for each reason. `files` are all of them, the oldest first.

    Of each file one part in `share` may be written once more.
    """

    def __init__(self) -> None:
        self.share: i64 = SPARSE_SHARE
        self._crowded: i64 = 0
        self._sparse: i64 = 0

    def sparse_bytes(self, file_bytes_max: i64) -> i64:
        """The size of that part in bytes, as it counts in memory."""
        return file_bytes_max // self.share

    def crowded(self, files: list[JournalFile], file_bytes_max: i64, held_bytes: i64) -> i64:
        """The oldest file, if there are too many and it has entries; else 0.

        `held_bytes` is what the messages take that may live in the journal. They are allowed twice
        their place: were their own files too many, they would be written anew without end.
        """
        oldest = files[0]
        files_max = FILES_MAX + 2 * held_bytes // file_bytes_max
        if len(files) <= files_max or oldest.live == 0 or oldest.number == self._crowded:
            return 0
        self._crowded = oldest.number
        return self._crowded

    def sparse(self, files: list[JournalFile], file_bytes_max: i64) -> i64:
        """The oldest file, if hardly any entries live in it and another one was begun; else 0. They
        may still be large."""
        oldest = files[0]
        if len(files) < 2 or oldest.live == 0 or oldest.number == self._sparse:
            return 0
        if oldest.live * MESSAGE_OVERHEAD_BYTES > self.sparse_bytes(file_bytes_max):
            return 0
        self._sparse = oldest.number
        return self._sparse
