"""Encoding and decoding of segment files, which hold the backlog of one queue.

The format is specified in docs/internals/formats/segments.md.

Indexes increase within a segment, and each block is used or discarded as a whole. The valid length
of a segment is recorded in the journal, not in the file (see store/segments/backlog.py). Any bytes
beyond it belong to a write that was never confirmed.
"""

from functools import partial
from typing import Final, final

from librt.strings import (
    BytesWriter,
    read_i16_be,
    read_i32_be,
    read_i64_be,
    write_i16_be,
    write_i32_be,
    write_i64_be,
)
from mypy_extensions import i16, i32, i64

from amqbroker.message import PENDING, WRITTEN, Entry, Message
from amqbroker.store.encryption.keyring import TAMPERED_BLOCK, FileCipher
from amqbroker.store.format.blocks import DAMAGED_HEADER, DAMAGED_RECORDS, INCOMPLETE_BLOCK
from amqbroker.store.format.checksum import crc32
from amqbroker.store.format.records import (
    BLOCK_CRCS_BYTES,
    LARGE_BODY_BYTES,
    as_i16,
    as_i32,
    encode_block,
    file_header,
    header_crc,
    total_size,
)
from amqbroker.store.format.split_block import SPLIT_BYTES_MIN, detached_body, split

SEGMENT_MAGIC: Final = b"AMQBSEGM"
SEGMENT_MARKER: Final = b"segb"
SEGMENTS_DIRECTORY: Final = "queues"
SEGMENT_SUFFIX: Final = ".seg"
SEGMENT_BLOCK_HEADER_BYTES: Final = 36
# Size of a record's fixed fields. The short form omits the address and header lengths.
RECORD_FIXED_BYTES: Final = 30
SHORT_RECORD_FIXED_BYTES: Final = 24
RECORD_LENGTHS_BYTES: Final = RECORD_FIXED_BYTES - SHORT_RECORD_FIXED_BYTES

FLAG_DURABLE: Final = 1
FLAG_REDELIVERED: Final = 2
FLAG_PERSISTENT: Final = 4
FLAG_SAME_HEADER: Final = 8

# Bit layout of the 64-bit field at offset 16 of a record: delivery count, flags and body length.
DELIVERIES_SHIFT: Final = 48
FLAGS_SHIFT: Final = 32
FLAGS_MASK: Final = 0xFFFF
BODY_MASK: Final = 0x7FFF_FFFF

# Size at which a segment block is closed. Blocks are small because one flipped bit loses a whole
# block, and because small blocks stay in the CPU cache.
SEGMENT_BLOCK_BYTES: Final = 32 * 1024


def segment_name(queue_id: int, number: int) -> str:
    """Return a segment's path relative to the data directory."""
    return f"{SEGMENTS_DIRECTORY}/{queue_id}-{number}{SEGMENT_SUFFIX}"


def segment_header(queue_id: int, seed: bytes) -> bytes:
    return file_header(SEGMENT_MAGIC, queue_id, seed)


def segment_crc(queue_id: int, seed: bytes) -> int:
    """Return the initial value of the CRCs in a segment's block headers."""
    return header_crc(segment_header(queue_id, seed))


def find_body_in_block(head: bytes, size: int) -> int:
    """Like `find_last_body`, if the `size` bytes are exactly one plain block, or else 0."""
    if len(head) < SEGMENT_BLOCK_HEADER_BYTES or not head.startswith(SEGMENT_MARKER):
        return 0
    if SEGMENT_BLOCK_HEADER_BYTES + i64(read_i32_be(head, 4)) != size:
        return 0
    return find_last_body(head, size, SEGMENT_BLOCK_HEADER_BYTES)


def find_last_body(head: bytes, size: int, start: int = 0) -> int:
    """Return the offset of the last body in records that end at `size`, or 0 if it does not begin
    within `head`. The records may be damaged.
    """
    at: i64 = start
    while at + RECORD_FIXED_BYTES <= len(head):
        rest = read_i64_be(head, at + 16)
        at += SHORT_RECORD_FIXED_BYTES
        if rest >> FLAGS_SHIFT & FLAG_SAME_HEADER == 0:
            lengths = i64(read_i16_be(head, at)) + i64(read_i32_be(head, at + 2))
            at += RECORD_LENGTHS_BYTES + max(lengths, 0)
        if at + (rest & BODY_MASK) == size and at <= len(head):
            return at
        at += rest & BODY_MASK
    return 0


@final
class SegmentWriter:
    """An encoder that packs entries into segment blocks. One instance serves all segments.

    Call `begin`, then `add` in index order, then `take`.
    """

    def __init__(self) -> None:
        # The first message index of each block encoded since `begin`.
        self.block_first_indexes: list[int] = []
        self.block_offsets: list[int] = []
        self.size: i64 = 0  # total size of the blocks closed since `begin`
        self.durable_count: i64 = 0  # number of durable messages since `begin`
        # Total size of the message bodies added since `begin`.
        self.body_bytes: i64 = 0
        self.durable_body_bytes: i64 = 0
        # Earliest expiry time of the messages added since `begin`, or 0 if no message expires.
        self.expires_from: i64 = 0
        # Latest expiry time of the messages added since `begin`, or 0 if any never expires.
        self.expires_until: i64 = 0
        self._file_crc = 0
        self._cipher: FileCipher | None = None
        self._records = BytesWriter()  # the tail of the open block; `_parts` has its earlier data
        self._parts: list[bytes] = []
        self._record_count: i64 = 0
        self._first_index: i64 = 0
        self._last_index: i64 = 0
        # Address and header of the previous record.
        self._previous_address = b""
        self._previous_header = b""
        self._block_chunks: list[bytes] = []

    def begin(self, file_crc: int, cipher: FileCipher | None = None) -> None:
        """Start encoding entries. `file_crc` is the header CRC of the segment to append to."""
        assert not self._block_chunks, "the previous entries were not taken"
        self._file_crc = file_crc
        self._cipher = cipher
        self.block_first_indexes = []
        self.block_offsets = []
        self.size = 0
        self.durable_count = 0
        self.body_bytes = 0
        self.durable_body_bytes = 0
        self.expires_from = 0
        self.expires_until = -1

    def add(self, entry: Entry) -> None:
        """Encode one entry. It is flagged as durable if its state is PENDING or WRITTEN."""
        writer = self._records
        message = entry.message
        address = message.address
        header = message.header
        body = message.body
        state = entry.state
        flags: i64 = 0
        if state in (WRITTEN, PENDING):
            flags = FLAG_DURABLE
            self.durable_count += 1
            self.durable_body_bytes += len(body)
        self.body_bytes += len(body)
        self._record_expiry(entry.expires_at)
        if entry.redelivered:
            flags |= FLAG_REDELIVERED
        if message.persistent:
            flags |= FLAG_PERSISTENT
        if self._record_count == 0:
            self._first_index = entry.index
        elif header == self._previous_header and address == self._previous_address:
            flags |= FLAG_SAME_HEADER
        self._record_count += 1
        self._last_index = entry.index
        write_i64_be(writer, entry.index)
        write_i64_be(writer, entry.expires_at)
        write_i64_be(
            writer,
            i64(as_i16(entry.deliveries)) << DELIVERIES_SHIFT | flags << FLAGS_SHIFT | len(body),
        )
        if flags & FLAG_SAME_HEADER == 0:
            write_i16_be(writer, i16(len(address)))
            write_i32_be(writer, i32(len(header)))
            writer.write(address)
            writer.write(header)
            self._previous_address = address
            self._previous_header = header
        if len(body) < LARGE_BODY_BYTES:
            writer.write(body)
            if len(writer) >= SEGMENT_BLOCK_BYTES:
                self._close_block()
        else:
            self._close_part()
            self._parts.append(body)
            self._close_block()

    def _record_expiry(self, expires_at: i64) -> None:
        if expires_at == 0:
            self.expires_until = 0
            return
        if self.expires_from == 0 or expires_at < self.expires_from:
            self.expires_from = expires_at
        if self.expires_until != 0 and expires_at > self.expires_until:
            self.expires_until = expires_at

    def take(self) -> list[bytes]:
        """Return the blocks encoded since `begin`, as chunks to write in order."""
        if self._record_count:
            self._close_block()
        blocks = self._block_chunks
        self._block_chunks = []
        return blocks

    def _close_part(self) -> None:
        self._parts.append(self._records.getvalue())
        self._records.truncate(0)

    def _close_block(self) -> None:
        if len(self._records):
            self._close_part()
        fields = BytesWriter()
        write_i32_be(fields, i32(self._record_count))
        write_i64_be(fields, self._first_index)
        write_i64_be(fields, self._last_index)
        chunks = encode_block(
            SEGMENT_MARKER, fields.getvalue(), self._parts, self._file_crc, self._cipher
        )
        self._block_chunks.extend(chunks)
        self.block_first_indexes.append(self._first_index)
        self.block_offsets.append(self.size)
        self.size += total_size(chunks)
        self._parts = []
        self._record_count = 0


@final
class SegmentReader:
    """A cursor over part of a segment. Loop over `next_block()`, and within it `next_record()`.

    `data` was read at file offset `base`, and the segment is valid up to `end`. When `next_block`
    returns False, the next read must start at `offset` and cover at least `needed_bytes`. `offset`
    equals `end` if nothing remains. `data` may be a split block (split_block.py).

    Damaged regions are skipped and listed in `problems` as (offset, description). `searching` is
    set if the search for an intact block must continue in the next read.

    A block that fails authentication is not skipped, nor is a damaged one if `stops_at_damage` is
    set. The cursor stays before such a block, and describes it in `stop_reason`.
    """

    def __init__(
        self,
        data: bytes,
        base: i64,
        end: i64,
        file_crc: int,
        searching: bool = False,
        cipher: FileCipher | None = None,
        stops_at_damage: bool = False,
    ) -> None:
        self._data = data
        self._view = memoryview(data)
        self._stops_at_damage = stops_at_damage
        self._cipher = cipher
        self._plaintext = data  # the buffer that contains the current block's records
        # The continuation of `_plaintext`, if the current block is split.
        self._detached_body = detached_body(data)
        self._size: i64 = len(data) + len(self._detached_body)
        self.stop_reason = ""
        self._base_offset: i64 = base
        self._end_offset: i64 = end
        self._file_crc = file_crc
        self._next_block_offset: i64 = 0  # offset of the next block in `data`
        self._block_end: i64 = 0
        self._next_record_offset: i64 = 0
        # Address and header of the previous record, shared by messages that repeat them.
        self._previous_address = b""
        self._previous_header = b""
        self.is_searching_for_block = searching
        self.problems: list[tuple[int, str]] = []
        self.offset: i64 = base
        self.needed_bytes: i64 = 0
        # The records with these indexes count as durable, whatever their flags.
        self.durable_first: i64 = 0
        self.durable_last: i64 = -1
        # Header fields of the current block.
        self.count: i64 = 0
        self.first: i64 = -1
        self.last: i64 = -1
        # Fields of the record that `next_record` last decoded.
        self.index: i64 = 0
        self.expires_at: i64 = 0
        self.flags: i64 = 0
        self.deliveries: i64 = 0

    def next_block(self) -> bool:
        """Advance to the next intact block. Return False if `data` contains no more."""
        data = self._data
        size = self._size
        while True:
            at = self._next_block_offset
            self.offset = self._base_offset + at
            if self.offset >= self._end_offset:
                self.offset = self._end_offset
                return False
            if at + SEGMENT_BLOCK_HEADER_BYTES > len(data):
                return self._request_more_data(SEGMENT_BLOCK_HEADER_BYTES)
            if not self._header_is_valid(at):
                if self._stops_at_damage and not self.is_searching_for_block:
                    return self._stop(DAMAGED_HEADER)
                if not self._find_header(at):
                    return False
                continue
            self.is_searching_for_block = False
            start = at + SEGMENT_BLOCK_HEADER_BYTES
            end = start + i64(read_i32_be(data, at + 4))
            if end > size:
                return self._request_more_data(end - at)
            crc = crc32(self._view[start:end])
            if end > len(data):
                crc = crc32(self._detached_body, crc)
            is_intact = read_i32_be(data, at + 28) == as_i32(crc)
            if is_intact and not self._open_block(start, end):
                return self._stop(TAMPERED_BLOCK)
            if not is_intact and self._stops_at_damage:
                return self._stop(DAMAGED_RECORDS)
            self._next_block_offset = end
            self.offset = self._base_offset + end
            self.count = i64(read_i32_be(data, at + 8))
            self.first = read_i64_be(data, at + 12)
            self.last = read_i64_be(data, at + 20)
            if is_intact:
                return True
            description = f"a block of {self.count} messages is damaged"
            self.problems.append((self._base_offset + at, description))

    def _stop(self, reason: str) -> bool:
        self.stop_reason = reason
        return False

    def _open_block(self, start: i64, end: i64) -> bool:
        """Prepare to decode the block's records. Return False if it fails authentication."""
        if self._cipher is None:
            self._next_record_offset = start
            self._block_end = end
            return True
        header = self._data[start - SEGMENT_BLOCK_HEADER_BYTES : start - BLOCK_CRCS_BYTES]
        if end - start < SPLIT_BYTES_MIN:
            records = self._cipher.decrypt(header, self._view[start:end])
            self._detached_body = b""
        else:
            decrypt = partial(self._cipher.decrypt, header, self._view[start:end])
            records = split(decrypt, find_last_body) or None
            self._detached_body = detached_body(records or b"")
        if records is None:
            return False
        self._plaintext = records
        self._next_record_offset = 0
        self._block_end = len(records) + len(self._detached_body)
        return True

    def findings(self) -> list[tuple[int, str]]:
        """Return `problems`, and the block at which the cursor has stopped if there is one."""
        if self.stop_reason:
            return [*self.problems, (self.offset, self.stop_reason)]
        return self.problems

    def remaining_records(self) -> bytes:
        """Return the current block's records that `next_record` has not decoded yet."""
        records = self._plaintext[self._next_record_offset : self._block_end]
        return records + self._detached_body if records else records

    def block_contains(self, text: bytes) -> bool:
        """Return whether `text` occurs in the current block's records, without decoding them."""
        at = self._plaintext.find(text, self._next_record_offset, self._block_end)
        return at >= 0 or self._detached_body.find(text) >= 0

    def headers(self) -> list[bytes]:
        """Return the content headers of the current block without consecutive repetitions, which is
        much faster than decoding the block. Call it before the block's first `next_record`.
        """
        data = self._plaintext
        at = self._next_record_offset
        headers: list[bytes] = []
        while at < self._block_end:
            rest = read_i64_be(data, at + 16)
            at += SHORT_RECORD_FIXED_BYTES
            if rest >> FLAGS_SHIFT & FLAG_SAME_HEADER == 0:
                header_at = at + RECORD_LENGTHS_BYTES + i64(read_i16_be(data, at))
                at = header_at + i64(read_i32_be(data, at + 2))
                headers.append(data[header_at:at])
            at += rest & BODY_MASK
        return headers

    def next_record(self) -> Message | None:
        """Decode the next record and return its message, or None at the end of the block."""
        at = self._next_record_offset
        if at >= self._block_end:
            return None
        data = self._plaintext
        self.index = read_i64_be(data, at)
        self.expires_at = read_i64_be(data, at + 8)
        rest = read_i64_be(data, at + 16)
        flags = rest >> FLAGS_SHIFT & FLAGS_MASK
        is_implied = self.durable_first <= self.index <= self.durable_last
        self.flags = flags | FLAG_DURABLE if is_implied else flags
        self.deliveries = rest >> DELIVERIES_SHIFT
        body_at = at + SHORT_RECORD_FIXED_BYTES
        if flags & FLAG_SAME_HEADER == 0:
            body_at = self._read_address(data, at)
        end = body_at + (rest & BODY_MASK)
        assert end <= self._block_end, (self._base_offset + at, end, self._block_end)
        self._next_record_offset = end
        return Message(
            0,
            self._previous_address,
            0,
            self._previous_header,
            data[body_at:end] if end <= len(data) else self._detached_body,
            flags & FLAG_PERSISTENT != 0,
        )

    def _read_address(self, data: bytes, at: i64) -> i64:
        """Decode the address and header of the record at `at`, and return its body's offset."""
        header_at = at + RECORD_FIXED_BYTES + i64(read_i16_be(data, at + SHORT_RECORD_FIXED_BYTES))
        body_at = header_at + i64(read_i32_be(data, at + SHORT_RECORD_FIXED_BYTES + 2))
        self._previous_address = data[at + RECORD_FIXED_BYTES : header_at]
        self._previous_header = data[header_at:body_at]
        return body_at

    def _request_more_data(self, needed_bytes: i64) -> bool:
        """Handle a block that extends beyond `data`: request more, or report it as truncated."""
        if self.offset + needed_bytes > self._end_offset:
            if not self.is_searching_for_block:
                self.problems.append((self.offset, INCOMPLETE_BLOCK))
            self.offset = self._end_offset
        self.needed_bytes = needed_bytes
        return False

    def _find_header(self, at: i64) -> bool:
        """Search for the next block header after damage. Return False if `data` contains none."""
        if not self.is_searching_for_block:
            self.problems.append((self._base_offset + at, DAMAGED_HEADER))
            self.is_searching_for_block = True
        found: i64 = self._data.find(SEGMENT_MARKER, at + 1)
        while found >= 0:
            if found + SEGMENT_BLOCK_HEADER_BYTES > len(self._data) or self._header_is_valid(found):
                self._next_block_offset = found
                return True
            found = self._data.find(SEGMENT_MARKER, found + 1)
        self._next_block_offset = max(at + 1, len(self._data) - len(SEGMENT_MARKER) + 1)
        self.offset = min(self._base_offset + self._next_block_offset, self._end_offset)
        self.needed_bytes = SEGMENT_BLOCK_HEADER_BYTES
        return False

    def _header_is_valid(self, at: i64) -> bool:
        data = self._data
        if data[at : at + 4] != SEGMENT_MARKER:
            return False
        crc = crc32(data[at : at + SEGMENT_BLOCK_HEADER_BYTES - 4], self._file_crc)
        return read_i32_be(data, at + SEGMENT_BLOCK_HEADER_BYTES - 4) == as_i32(crc)
