"""The expected contents of the snapshot and the definitions, and the progress of a repair.

All live contents of the journal files, the snapshot and the mark are also in memory. A running node
therefore repairs any of these files by replacing all of them (see `Journal.replace_files`).
"""

from typing import final

from mypy_extensions import i64

from amqbroker.store.format.checksum import crc32
from amqbroker.store.format.records import total_size
from amqbroker.store.journal.batch import Batch
from amqbroker.store.journal.local_records import LOCAL_KIND


@final
class JournalHealth:
    """The state of the journal's files, as of the last batch that was written."""

    def __init__(self, snapshot_sequence: i64, snapshot_size: i64) -> None:
        # The last block that the snapshot covers, and the snapshot's size, or 0 if there is none.
        self.snapshot_sequence: i64 = snapshot_sequence
        self.snapshot_size: i64 = snapshot_size
        # False if a full disk has left one of the snapshot's two files missing or out of date.
        self.has_both_snapshots = True
        # The distance that batches keep between the two copies of a definition change.
        self.definition_gap_bytes: i64 = 0
        # The last journal file that a repair must delete, or 0 if no repair is in progress.
        self.last_suspect_file: i64 = 0
        # Whether a repair has yet to write its snapshot.
        self.needs_snapshot = False
        # The XOR of the checksums of all definitions that are not node-local. It tells a cluster
        # node after damage whether it still has them all.
        self.definitions_checksum = 0

    def record_definition(self, key: bytes, before: bytes | None, after: bytes | None) -> None:
        """Account for a changed definition. None stands for one that does not exist."""
        for value in (before, after):
            if value is not None and key[:1] != LOCAL_KIND:
                self.definitions_checksum ^= crc32(value, crc32(key))

    def is_repairing(self) -> bool:
        return self.last_suspect_file != 0

    def begin_repair(self, current_file: i64) -> None:
        """Distrust the snapshot, and the journal files up to `current_file`."""
        self.last_suspect_file = current_file
        self.needs_snapshot = True

    def record_write(self, batch: Batch) -> None:
        """Account for a batch that has been written."""
        if batch.snapshot is not None:
            self.snapshot_sequence = batch.sequence
            self.snapshot_size = total_size(batch.snapshot)
            self.has_both_snapshots = not batch.lacks_snapshot_copy
            if batch.file_number > self.last_suspect_file:
                self.needs_snapshot = False
        if self.last_suspect_file in batch.deletable_files:
            self.last_suspect_file = 0
