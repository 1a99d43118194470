"""Undo information for the batch that is being written.

If the disk is full, the batch's records return to the journal as if they had never been taken.
Entries that were settled in the meantime no longer need to be written.
"""

from typing import final

from mypy_extensions import i64, mypyc_attr

from amqbroker.message import Entry
from amqbroker.store.format.file_format import FileFormat
from amqbroker.store.format.records import SegmentRecord
from amqbroker.store.journal.batch import Batch
from amqbroker.store.journal.publish_numbers import PendingNumbers
from amqbroker.store.journal.queue_log import QueueLog
from amqbroker.store.journal.replacing import DependentDefinition


@final
class JournalFile:
    """A journal file and its number of live entries.

    `format` is None for the files of earlier runs. `size` is the number of bytes that are known to
    be written, without padding.
    """

    def __init__(self, number: i64) -> None:
        self.number: i64 = number
        self.live_count: i64 = 0
        self.size: i64 = 0
        self.format: FileFormat | None = None


@final
@mypyc_attr(acyclic=True)
class RewrittenEntry:
    """An entry that compaction rewrote, and the number of its previous journal file."""

    def __init__(self, entry: Entry, file: i64) -> None:
        self.entry = entry
        self.file: i64 = file


@final
class InFlightBatch:
    """The contents of the batch being written, kept so that it can be rolled back.

    `sequence`, `first_uncovered_file` and `file_bytes` are the journal's values from before the
    batch. A relief batch contains only records that free disk space, and does not advance the
    synced position.
    """

    def __init__(
        self, is_relief: bool, sequence: i64, first_uncovered_file: i64, file_bytes: i64
    ) -> None:
        self.is_relief = is_relief
        self.sequence: i64 = sequence
        self.first_uncovered_file: i64 = first_uncovered_file
        self.file_bytes: i64 = file_bytes
        # This batch's share of the journal's pending bytes.
        self.pending_bytes: i64 = 0
        # The portion of `pending_bytes` that is written to segments.
        self.moved_bytes: i64 = 0
        self.is_last = False
        self.is_atomic = False
        self.batch: Batch | None = None
        self.appended_entries: list[Entry] = []
        self.publish_numbers: PendingNumbers | None = None
        self.definitions: list[tuple[bytes, bytes | None]] = []
        self.dependent_definitions: dict[DependentDefinition, bytes] = {}
        self.rewritten_entries: list[RewrittenEntry] = []
        self.replaced_entries: list[Entry] = []
        self.segment_records: list[SegmentRecord] = []
        self.delivery_counts: list[tuple[QueueLog, dict[int, int]]] = []
        self.ranges: list[tuple[i64, list[tuple[int, int]]]] = []
        # Journal files that the batch deletes.
        self.deleted_files: list[JournalFile] = []
