"""Conversion of a stopped node's data to another key, or between plain and encrypted.

The copy has the same files, blocks and records as the original, so it recovers to the same state.
Encryption changes the size of every block, so the sizes in SEGMENT records are corrected. Crash
leftovers are omitted: torn writes, unreferenced segments, and data beyond a segment's valid part.
"""

from array import array
from bisect import bisect_right
from collections.abc import Iterator
from typing import NoReturn, final, override

from amqbroker.errors import DiskError
from amqbroker.store.directory import read_directory
from amqbroker.store.disk import Disk, write_and_close
from amqbroker.store.encryption.keyring import OVERHEAD_BYTES, Keyring, file_cipher
from amqbroker.store.format.blocks import BlockReader
from amqbroker.store.format.file_format import FileFormat
from amqbroker.store.format.mark import MARK_NAME, Mark
from amqbroker.store.format.records import (
    BLOCK_CRCS_BYTES,
    BLOCK_FIELDS_OFFSET,
    BLOCK_HEADER_BYTES,
    BLOCK_MARKER,
    FILE_HEADER_BYTES,
    JOURNAL_MAGIC,
    SEED_BYTES,
    SEGMENT_SEED_OFFSET,
    SEGMENT_SIZE_OFFSET,
    SNAPSHOT_MAGIC,
    SNAPSHOT_NAMES,
    RecordVisitor,
    SegmentRecord,
    encode_block,
    header_crc,
    journal_name,
    read_file_header,
    read_records,
    snapshot_label,
)
from amqbroker.store.format.segment_file import (
    SEGMENT_BLOCK_HEADER_BYTES,
    SEGMENT_MARKER,
    SEGMENTS_DIRECTORY,
    segment_header,
    segment_name,
)
from amqbroker.store.recovery.replay import Problem
from amqbroker.store.segments.segment import Segment, describe_truncation


@final
class _SegmentRecords(RecordVisitor):
    """A visitor that collects a block's SEGMENT records and their offsets."""

    def __init__(self) -> None:
        self.records: list[SegmentRecord] = []
        self.offsets: list[int] = []

    @override
    def on_segment(self, record: SegmentRecord) -> None:
        self.records.append(record)

    @override
    def on_segment_offset(self, offset: int) -> None:
        self.offsets.append(offset)


@final
class Conversion:
    """A copy of the data in `source`. A keyring of None means an unencrypted directory.

    The source's files are only read. Every step raises DiskError for a missing key or damage.
    """

    def __init__(
        self,
        source: Disk,
        source_keyring: Keyring | None,
        target_keyring: Keyring | None,
        seed: bytes,
    ) -> None:
        """Recover the source's state. `seed` must be random."""
        self._source = source
        self._source_keyring = source_keyring
        self._recovered = recovered = read_directory(source, source_keyring)
        if recovered.problems:
            _refuse(recovered.problems[0])
        self._format = FileFormat(seed, recovered.features, target_keyring)
        self._segments = [each for line in recovered.segments.values() for each in line]
        # The offsets in the source at which the blocks of each copied segment end, by name.
        self._block_ends: dict[str, array[int]] = {}
        self._block_growth = _overhead(target_keyring) - _overhead(source_keyring)
        self.total_bytes = sum(file.size for file in recovered.files) + sum(
            segment.size for segment in self._segments
        )

    def write_to(self, target: Disk, suffix: str = "") -> Iterator[int]:
        """Write and sync the copy, with `suffix` on each name. Yield progress to `total_bytes`."""
        recovered = self._recovered
        target.make_directory(SEGMENTS_DIRECTORY)
        for segment in self._segments:
            write_file(target, segment.name + suffix, self._convert_segment(segment))
            yield segment.size
        for file in recovered.files:
            name = journal_name(file.number)
            chunks = self._convert_file(name, name, JOURNAL_MAGIC, file.number)
            write_file(target, name + suffix, chunks)
            yield file.size
        if recovered.snapshot_name:
            covered = recovered.snapshot_sequence
            label = snapshot_label(covered)
            chunks = self._convert_file(recovered.snapshot_name, label, SNAPSHOT_MAGIC, covered)
            for name in SNAPSHOT_NAMES:
                write_file(target, name + suffix, chunks)
        mark = Mark(
            recovered.marked_number,
            recovered.marked_sequence,
            recovered.marked_oldest_file,
            self._format.features,
        )
        write_file(target, MARK_NAME + suffix, [mark.encode()])
        target.sync_directory(SEGMENTS_DIRECTORY)
        target.sync_directory()

    def _convert_segment(self, segment: Segment) -> list[bytes]:
        data = self._source.read(segment.name)
        if len(data) < segment.size:
            _refuse(Problem(segment.name, len(data), describe_truncation(segment)))
        header = segment_header(segment.queue_id, self._format.seed)
        crc, cipher = header_crc(header), file_cipher(self._format.keyring, segment.name)
        chunks = [header]
        ends = self._block_ends[segment.name] = array("q")
        reader = segment.reader(data[FILE_HEADER_BYTES:], FILE_HEADER_BYTES, segment.size)
        start = FILE_HEADER_BYTES
        while reader.next_block():
            fields = _fields_of(data[start : start + SEGMENT_BLOCK_HEADER_BYTES])
            records = reader.remaining_records()
            chunks += encode_block(SEGMENT_MARKER, fields, [records], crc, cipher)
            start = reader.offset
            ends.append(start)
        if findings := reader.findings():
            _refuse(Problem(segment.name, *findings[0]))
        return chunks

    def _convert_file(self, name: str, label: str, magic: bytes, number: int) -> list[bytes]:
        """Convert a journal file or the snapshot, which recovery has found to be intact."""
        header = self._format.header(magic, number)
        crc, cipher = header_crc(header), file_cipher(self._format.keyring, label)
        chunks = [header]
        data = self._source.read(name)
        old_header = read_file_header(name, data, magic)
        if old_header is None:
            return chunks  # a crash interrupted the creation of the last file
        reader = BlockReader(data, old_header.crc, file_cipher(self._source_keyring, label))
        while reader.next():
            fields = _fields_of(data[reader.start - BLOCK_HEADER_BYTES : reader.start])
            records = self._correct_segment_records(reader.plaintext[reader.start : reader.end])
            chunks += encode_block(BLOCK_MARKER, fields, [records], crc, cipher)
        return chunks

    def _correct_segment_records(self, records: bytes) -> bytes:
        """Return a block's records with the seeds and sizes that the copied segments have."""
        found = _SegmentRecords()
        read_records(records, 0, len(records), found)
        corrected = bytearray(records)
        for record, offset in zip(found.records, found.offsets, strict=True):
            ends = self._block_ends.get(segment_name(record.queue_id, record.number), ())
            size = int(record.size) + self._block_growth * bisect_right(ends, record.size)
            seed_at, size_at = offset + SEGMENT_SEED_OFFSET, offset + SEGMENT_SIZE_OFFSET
            corrected[seed_at : seed_at + SEED_BYTES] = self._format.seed
            corrected[size_at : size_at + 8] = size.to_bytes(8, "big")
        return bytes(corrected)


def write_file(disk: Disk, name: str, chunks: list[bytes]) -> None:
    """Create and sync a file."""
    file = disk.create(name)
    write_and_close(file, chunks)


def _overhead(keyring: Keyring | None) -> int:
    return 0 if keyring is None else OVERHEAD_BYTES


def _fields_of(block_header: bytes) -> bytes:
    return block_header[BLOCK_FIELDS_OFFSET:-BLOCK_CRCS_BYTES]


def _refuse(problem: Problem) -> NoReturn:
    raise DiskError(f"{problem}. Damaged data is not converted: run `amqbroker journal verify`")
