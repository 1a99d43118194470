"""Checks of a stored file against its checksums, one piece at a time.

The checks neither decode nor decrypt records, and keep no data, so a block may be of any size. They
stop at the first problem.
"""

from typing import Final, final, override

from librt.strings import read_i32_be
from mypy_extensions import i64

from amqbroker.errors import DiskError
from amqbroker.store.format.blocks import DAMAGED_HEADER, DAMAGED_RECORDS, INCOMPLETE_BLOCK
from amqbroker.store.format.checksum import crc32
from amqbroker.store.format.mark import MARK_NAME, read_mark
from amqbroker.store.format.records import (
    BLOCK_CRCS_BYTES,
    BLOCK_HEADER_BYTES,
    FILE_HEADER_BYTES,
    as_i32,
    read_file_header,
)
from amqbroker.store.format.segment_file import SEGMENT_BLOCK_HEADER_BYTES, SEGMENT_MAGIC

DAMAGED_FILE: Final = "the file is damaged"
DAMAGED_FILE_HEADER: Final = "the file header is damaged"
# The number of bytes to read from a file that is checked in one piece.
SMALL_FILE_BYTES: Final = 4096


class FileCheck:
    """The progress of checking one file.

    Read `next_length` bytes at `offset` and pass them to `check`, until `is_done` is set. After a
    problem, `offset` is the start of the damaged part, so the check can be repeated from there.
    """

    def __init__(self, name: str) -> None:
        self.name = name
        self.offset: i64 = 0
        self.block_count: i64 = 0
        self.is_done = False

    def next_length(self, length_max: i64) -> i64:
        """Return the length of the next read. `length_max` must be at least 100."""
        return SMALL_FILE_BYTES

    def check(self, data: bytes, length: i64) -> str:
        """Check the result of reading `length` bytes. Return the problem, or "" if none."""
        raise NotImplementedError


@final
class MarkCheck(FileCheck):
    """A check of the mark, as a running node writes it."""

    def __init__(self) -> None:
        super().__init__(MARK_NAME)

    @override
    def check(self, data: bytes, length: i64) -> str:
        try:
            self.is_done = len(data) == 2 * FILE_HEADER_BYTES and read_mark(data) is not None
        except DiskError as error:
            return str(error)
        return "" if self.is_done else _describe_small_file(data)


@final
class TextCheck(FileCheck):
    """A check of a file that must contain `text`, apart from surrounding white space."""

    def __init__(self, name: str, text: str) -> None:
        super().__init__(name)
        self._content = text.encode()

    @override
    def check(self, data: bytes, length: i64) -> str:
        self.is_done = data.strip() == self._content
        return "" if self.is_done else _describe_small_file(data)


@final
class BlockFileCheck(FileCheck):
    """A check of the first `size` bytes of a journal file, a snapshot or a segment.

    `magic` and `number` are the expected fields of the file header. If `is_final` is set, no data
    may follow. `file_crc` is the expected CRC of the file header, or -1 if it is unknown.
    """

    def __init__(
        self, name: str, magic: bytes, number: i64, size: i64, is_final: bool, file_crc: int = -1
    ) -> None:
        super().__init__(name)
        self.size: i64 = size
        self._magic = magic
        self._number: i64 = number
        self._is_final = is_final
        self._file_crc = file_crc
        is_segment = magic == SEGMENT_MAGIC
        self._header_bytes: i64 = SEGMENT_BLOCK_HEADER_BYTES if is_segment else BLOCK_HEADER_BYTES
        # The block that is being checked. If its records span several reads, `_remaining_bytes` of
        # them have not been read yet, and `_crc` covers the others.
        self._block_offset: i64 = 0
        self._remaining_bytes: i64 = 0
        self._crc = 0
        self._expected_crc: i64 = 0

    @override
    def next_length(self, length_max: i64) -> i64:
        return min(length_max, self.size - self.offset + (1 if self._is_final else 0))

    @override
    def check(self, data: bytes, length: i64) -> str:
        end: i64 = self.offset + len(data)
        if end < min(self.offset + length, self.size):
            if end == 0:
                return _describe_small_file(data)
            return f"the file is truncated or missing: expected {self.size} bytes"
        if end > self.size:
            return f"the file is too long: expected {self.size} bytes"
        problem = self._check_file_header(data) if self.offset == 0 else ""
        problem = problem or self._check_blocks(data)
        if not problem and end == self.size and (self._remaining_bytes > 0 or self.offset < end):
            problem = INCOMPLETE_BLOCK
        if problem:
            self.offset = self._block_offset
            self._remaining_bytes = 0
        # A final file is done only when a read has shown that nothing follows.
        is_end_known = len(data) < length or not self._is_final
        self.is_done = not problem and self.offset == self.size and is_end_known
        return problem

    def _check_file_header(self, data: bytes) -> str:
        try:
            header = read_file_header(self.name, data, self._magic)
        except DiskError as error:
            return str(error)
        if header is None:
            return DAMAGED_FILE_HEADER
        if header.number != self._number or self._file_crc not in (-1, header.crc):
            return "the file has been replaced by another"
        self._file_crc = header.crc
        return ""

    def _check_blocks(self, data: bytes) -> str:
        """Check the blocks in `data`, and advance `offset` up to an incomplete block header."""
        view = memoryview(data)
        base = self.offset
        size: i64 = len(data)
        header_bytes = self._header_bytes
        at: i64 = FILE_HEADER_BYTES if base == 0 else 0
        while at < size:
            if self._remaining_bytes == 0:
                self._block_offset = base + at
                start = at + header_bytes
                if start > size:
                    break
                # The header's CRC also covers its marker and the length of the records.
                header_crc = crc32(data[at : start - 4], self._file_crc)
                self._remaining_bytes = i64(read_i32_be(data, at + 4))
                if read_i32_be(data, start - 4) != as_i32(header_crc) or self._remaining_bytes < 0:
                    return DAMAGED_HEADER
                self._expected_crc = i64(read_i32_be(data, start - BLOCK_CRCS_BYTES))
                self._crc = 0
                self.block_count += 1
                at = start
            end = min(size, at + self._remaining_bytes)
            self._crc = crc32(view[at:end], self._crc)
            self._remaining_bytes -= end - at
            if self._remaining_bytes == 0 and i64(as_i32(self._crc)) != self._expected_crc:
                return DAMAGED_RECORDS
            at = end
        self.offset = base + at
        return ""


def _describe_small_file(data: bytes) -> str:
    return DAMAGED_FILE if data else "the file is missing or empty"
