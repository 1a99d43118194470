"""The unit of work that the journal passes to the I/O layer."""

from typing import TYPE_CHECKING, Final, final

from mypy_extensions import i64

if TYPE_CHECKING:
    from amqbroker.store.segments.outbox import SegmentWrite

# A batch up to this size may be written on the event loop, and may overwrite preallocated zeros.
SMALL_BATCH_BYTES: Final = 4096


@final
class Batch:
    """A group of file operations, which the I/O layer performs in this order:

    1. Write `segments`, and sync those that ask for it.
    2. Append `chunks` to journal file `file_number`, which is created first if `starts_file` is
       set. Sync the file if `sync` is set.
    3. Replace the definitions file with `snapshot`, if there is one.
    4. Delete the `deletable` journal files.
    5. Rename the damaged segments in `quarantined`, delete the segments in `unlinks`, and truncate
       those in `truncations`. Truncation deletes a large segment in steps.

    `sequence` is the sequence number of the last block. `is_last` marks the batch of a clean
    shutdown. `features` holds the directory's feature flags, for the mark. `may_block` means that
    no client would notice if the event loop waited for the write.
    """

    def __init__(
        self,
        file_number: i64,
        chunks: list[bytes],
        starts_file: bool,
        snapshot: list[bytes] | None,
        deletable: list[int],
    ) -> None:
        self.position: i64 = 0
        self.file_number: i64 = file_number
        self.chunks = chunks
        self.sync = False
        self.sequence: i64 = 0
        self.is_last = False
        self.may_block = False
        self.features = 0
        self.starts_file = starts_file
        self.snapshot = snapshot
        # Set by the I/O layer if the disk had no space for the second copy of `snapshot`.
        self.lacks_snapshot_copy = False
        # Set by the I/O layer if the write failed, and so did revoking the horizons' seal.
        self.leaves_seal = False
        # Whether the deletions must be durable, because a crash could bring a damaged file back.
        self.syncs_deletions = False
        # Increases while the batch is written. A dozen slow syncs must not look like a hung disk.
        self.finished_steps: i64 = 0
        self.deletable_files = deletable
        self.segments: list[SegmentWrite] = []
        self.unlinks: list[str] = []
        self.truncations: list[tuple[str, int]] = []
        self.quarantined: list[str] = []

    def only_appends(self) -> bool:
        """Return whether the batch appends to existing files and does nothing else."""
        for write in self.segments:
            if write.offset == 0:
                return False
        has_other_work = (
            self.deletable_files or self.unlinks or self.truncations or self.quarantined
        )
        return not (self.starts_file or self.snapshot is not None or has_other_work)

    def size(self) -> i64:
        """Return the approximate number of bytes to write."""
        size: i64 = 0
        for chunk in self.chunks:
            size += len(chunk)
        for write in self.segments:
            size += write.end - write.offset
        return size
