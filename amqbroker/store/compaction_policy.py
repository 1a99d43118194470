"""The policy that selects a journal file for compaction.

Files are deleted oldest first and recovery reads all of them, so a few long-lived messages must not
be allowed to pin every later file.
"""

from __future__ import annotations

from typing import Final, final

from mypy_extensions import i64

from amqbroker.message import MESSAGE_OVERHEAD_BYTES
from amqbroker.store.in_flight import JournalFile

# The oldest file is compacted when there are more files than this, plus an allowance for the
# messages held in memory.
FILES_MAX: Final = 4
# The oldest file is compacted earlier if its live entries fill at most 1/16 of it.
SPARSE_DIVISOR: Final = 16


@final
class CompactionPolicy:
    """Decides when to compact the oldest file, at most once per file for each reason.

    The `files` arguments list all journal files, oldest first. At most 1/`sparse_divisor` of a file
    may be rewritten.
    """

    def __init__(self) -> None:
        self.sparse_divisor: i64 = SPARSE_DIVISOR
        self._last_excess: i64 = 0
        self._last_sparse: i64 = 0

    def sparse_bytes(self, file_bytes_max: i64) -> i64:
        """Return the largest total size, measured in memory, that may be rewritten from a file."""
        return file_bytes_max // self.sparse_divisor

    def select_excess(
        self, files: list[JournalFile], file_bytes_max: i64, resident_bytes: i64
    ) -> i64:
        """Return the oldest file's number if it has live entries and there are too many files.

        Otherwise return 0. `resident_bytes` is the size of the in-memory messages that may be live
        in the journal. The limit allows for twice that size. Without this allowance, their own
        files could exceed the limit and they would be rewritten forever.
        """
        oldest = files[0]
        files_max = FILES_MAX + 2 * resident_bytes // file_bytes_max
        if len(files) <= files_max or oldest.live == 0 or oldest.number == self._last_excess:
            return 0
        self._last_excess = oldest.number
        return self._last_excess

    def select_sparse(self, files: list[JournalFile], file_bytes_max: i64) -> i64:
        """Return the oldest file's number if it is no longer current and has few live entries.

        Otherwise return 0. Only the number of entries is checked, so they may still be large.
        """
        oldest = files[0]
        if len(files) < 2 or oldest.live == 0 or oldest.number == self._last_sparse:
            return 0
        if oldest.live * MESSAGE_OVERHEAD_BYTES > self.sparse_bytes(file_bytes_max):
            return 0
        self._last_sparse = oldest.number
        return self._last_sparse
