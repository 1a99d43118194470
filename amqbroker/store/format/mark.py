"""The mark (`journal.last`), which records the journal files and the block that must exist.

Without it, recovery could not notice that the first or last journal file is missing, and would
mistake damage at the end of the journal for a torn write.

The file consists of two file headers (see records.py) with the magic "AMQBLAST". The first holds
the number of the last journal file, and the second the number of the oldest. The seed field of both
holds the block's sequence number, whose highest byte is free for the directory's feature flags.
"""

from typing import Final, final

from librt.strings import BytesWriter, read_i64_be, write_i64_be
from mypy_extensions import i64

from amqbroker.store.format.records import (
    FILE_HEADER_BYTES,
    SEED_OFFSET,
    file_header,
    read_file_header,
)

MARK_MAGIC: Final = b"AMQBLAST"
MARK_NAME: Final = "journal.last"
MARK_NEW_NAME: Final = "journal.last.new"
SEQUENCE_MASK: Final = (1 << 56) - 1


@final
class Mark:
    """The contents of `journal.last`, which states how much of the journal is known to be synced.

    `number` is the newest journal file, and `sequence` the last synced block. `oldest` is the
    oldest journal file that must exist, or 0 if unknown.
    """

    def __init__(self, number: i64, sequence: i64, oldest: i64, features: int = 0) -> None:
        self.number: i64 = number
        self.sequence: i64 = sequence
        self.oldest_file: i64 = oldest
        self.features = features

    def encode(self) -> bytes:
        writer = BytesWriter()
        write_i64_be(writer, self.sequence)
        sequence = writer.getvalue()
        last = file_header(MARK_MAGIC, self.number, sequence, self.features)
        return last + file_header(MARK_MAGIC, self.oldest_file, sequence, self.features)


def read_mark(data: bytes) -> Mark | None:
    """Decode the contents of `journal.last`, or return None if they are damaged.

    Raise DiskError if the format version is unsupported.
    """
    last = read_file_header(MARK_NAME, data, MARK_MAGIC)
    if last is None:
        return None
    sequence = read_i64_be(data, SEED_OFFSET) & SEQUENCE_MASK
    if len(data) == FILE_HEADER_BYTES and not last.features:
        return Mark(last.number, sequence, 0)  # older format with a single header
    oldest = read_file_header(MARK_NAME, data[FILE_HEADER_BYTES:], MARK_MAGIC)
    if oldest is None or len(data) != 2 * FILE_HEADER_BYTES:
        return None
    return Mark(last.number, sequence, oldest.number, last.features)
