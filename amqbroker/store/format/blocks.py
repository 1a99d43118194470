"""Iteration over the blocks of a journal file or snapshot, skipping damaged regions."""

from typing import Final, final

from librt.strings import read_i32_be, read_i64_be
from mypy_extensions import i64

from amqbroker.store.encryption.keyring import OVERHEAD_BYTES, FileCipher
from amqbroker.store.format.checksum import crc32
from amqbroker.store.format.records import (
    BLOCK_CRCS_BYTES,
    BLOCK_HEADER_BYTES,
    BLOCK_MARKER,
    FILE_HEADER_BYTES,
    JOURNAL_MAGIC,
    SEED_OFFSET,
    FileHeader,
    as_i32,
    file_header,
    header_crc,
    journal_name,
    read_file_header,
)

# The problem description for a block that extends beyond the end of its file.
INCOMPLETE_BLOCK: Final = "a block is incomplete"
DAMAGED_HEADER: Final = "the header of a block is damaged"
DAMAGED_RECORDS: Final = "the records of a block are damaged"


def recover_header(data: bytes, number: int, trusted: list[bytes]) -> FileHeader | None:
    """Return a substitute for a journal file's damaged header, or None if no block validates one.

    Any block may validate one of the `trusted` headers. The remains of the damaged header may be
    predictable, so only the first block counts for them, which cannot be part of a message. They
    give a substitute without a seed.
    """
    last: i64 = len(data) - BLOCK_HEADER_BYTES
    if last < FILE_HEADER_BYTES:
        return None
    headers = {header_crc(header): header for header in trusted}
    at: i64 = data.find(BLOCK_MARKER, FILE_HEADER_BYTES)
    while 0 <= at <= last:
        for crc, header in headers.items():
            if _header_crc_matches(data, at, crc):
                return read_file_header(journal_name(number), header, JOURNAL_MAGIC)
        at = data.find(BLOCK_MARKER, at + 1)
    stored: i64 = i64(read_i32_be(data, FILE_HEADER_BYTES - 4))
    seed = data[SEED_OFFSET : FILE_HEADER_BYTES - 4]
    unflagged = header_crc(file_header(JOURNAL_MAGIC, number, seed))
    flagged = header_crc(file_header(JOURNAL_MAGIC, number, seed, seed[0]))
    for crc in (int(stored & 0xFFFF_FFFF), unflagged, flagged):
        if _header_crc_matches(data, FILE_HEADER_BYTES, crc):
            return FileHeader(number, crc)
    return None


def _header_crc_matches(data: bytes, offset: i64, file_crc: int) -> bool:
    crc = crc32(data[offset : offset + BLOCK_HEADER_BYTES - 4], file_crc)
    return read_i32_be(data, offset + BLOCK_HEADER_BYTES - 4) == as_i32(crc)


@final
class BlockReader:
    """A cursor over the intact blocks of a file.

    After `next()` returns True, the block's records lie in `plaintext` between `start` and `end`,
    and the next block begins at `offset`. Damaged regions are skipped and listed in `damage` as
    (offset, description). If no intact block follows a damaged region, its offset is stored in
    `tail_offset`, which is otherwise -1. In the last journal file, such a tail is usually a torn
    write.

    With a cipher, the whole file is decrypted at once, because recovery keeps offsets into it.
    `tampered` lists the offsets of the blocks that fail authentication. They appear to be empty.
    """

    def __init__(self, data: bytes, file_crc: int, cipher: FileCipher | None = None) -> None:
        self.tampered: list[int] = []
        self.plaintext = (
            data if cipher is None else _decrypt_file(data, file_crc, cipher, self.tampered)
        )
        self._overhead_bytes: i64 = 0 if cipher is None else OVERHEAD_BYTES
        self.start: i64 = 0
        self.end: i64 = 0
        self.sequence: i64 = 0
        self.damage: list[tuple[int, str]] = []
        self.tail_offset: i64 = -1
        self.tail_description = ""
        self._data = data
        self._file_crc = file_crc
        self.offset: i64 = FILE_HEADER_BYTES

    def next(self) -> bool:
        """Advance to the next intact block. Return False at the end of the file."""
        size: i64 = len(self._data)
        while self.offset < size:
            offset = self.offset
            if not self._header_is_valid(offset):
                description = DAMAGED_HEADER
                search_from = offset + 1
            else:
                search_from = offset + BLOCK_HEADER_BYTES + i64(read_i32_be(self._data, offset + 4))
                if search_from > size:
                    description = INCOMPLETE_BLOCK
                elif not self._records_are_intact(offset, search_from):
                    description = DAMAGED_RECORDS
                else:
                    self.sequence = read_i64_be(self._data, offset + 8)
                    self.start = offset + BLOCK_HEADER_BYTES
                    self.end = search_from - self._overhead_bytes
                    if offset in self.tampered:
                        self.end = self.start
                    self.offset = search_from
                    return True
            following = self._find_header(search_from)
            if following < 0:
                self.tail_offset = offset
                self.tail_description = description
                self.offset = size
            else:
                self.damage.append((offset, description))
                self.offset = following
        return False

    def tail_is_padding(self) -> bool:
        """Return whether the bytes after the last intact block are all zeros (unused padding)."""
        return self._data.count(0, self.tail_offset) == len(self._data) - self.tail_offset

    def _header_is_valid(self, offset: i64) -> bool:
        data = self._data
        if offset + BLOCK_HEADER_BYTES > len(data) or data[offset : offset + 4] != BLOCK_MARKER:
            return False
        if not _header_crc_matches(data, offset, self._file_crc):
            return False
        # Sequence numbers only increase, so reject a block that is not newer than the previous
        # block.
        return read_i32_be(data, offset + 4) >= 0 and read_i64_be(data, offset + 8) > self.sequence

    def _records_are_intact(self, offset: i64, end: i64) -> bool:
        crc = crc32(memoryview(self._data)[offset + BLOCK_HEADER_BYTES : end])
        return read_i32_be(self._data, offset + 16) == as_i32(crc)

    def _find_header(self, offset: i64) -> i64:
        """Return the offset of the first valid block header at or after `offset`, or -1."""
        found: i64 = self._data.find(BLOCK_MARKER, offset)
        while found >= 0:
            if self._header_is_valid(found):
                return found
            found = self._data.find(BLOCK_MARKER, found + 1)
        return -1


def _decrypt_file(data: bytes, file_crc: int, cipher: FileCipher, tampered: list[int]) -> bytes:
    """Return a buffer that has each intact block's records at the block's offset in `data`.

    The offsets of the blocks that fail authentication are appended to `tampered`.
    """
    pieces: list[bytes] = []
    size: i64 = 0
    reader = BlockReader(data, file_crc)
    while reader.next():
        offset = reader.start - BLOCK_HEADER_BYTES
        header = data[offset : reader.start - BLOCK_CRCS_BYTES]
        records = cipher.decrypt(header, memoryview(data)[reader.start : reader.end])
        if records is None:
            tampered.append(offset)
        else:
            pieces.append(bytes(reader.start - size))
            pieces.append(records)
            size = reader.start + len(records)
    return b"".join(pieces)
