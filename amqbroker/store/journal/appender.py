"""Appending to a journal file, with zero padding that makes small syncs cheaper.

Syncing a file that has grown also writes its new size and block allocation. To avoid that cost in a
run of small batches, one batch appends zeros after its data, and the following batches overwrite
them.

After a power failure, any subset of the overwritten sectors may have survived, not just a prefix.
So only one unsynced block is written into the padding at a time, and all earlier blocks are already
durable. Any other batch truncates the padding and then appends.
"""

from typing import Final, final

from mypy_extensions import i64

from amqbroker.store.disk import DiskFile
from amqbroker.store.format.records import total_size
from amqbroker.store.journal.batch import SMALL_BATCH_BYTES, Batch

# Number of consecutive small batches after which zero padding is appended to the journal file.
BATCHES_BEFORE_PADDING: Final = 2
# The same number once a file's padding has been discarded. Mixed traffic would discard most of it.
BATCHES_BEFORE_NEW_PADDING: Final = 512
PADDING_BYTES: Final = 64 * 1024


@final
class JournalAppender:
    """The open journal file and the state of its padding."""

    def __init__(self, file: DiskFile) -> None:
        self._file = file
        # Number of zero bytes after the last block.
        self._padding_bytes: i64 = 0
        # Sequence number of the last block written.
        self._sequence: i64 = -1
        self._small_batch_count: i64 = 0
        self._small_batches_min: i64 = BATCHES_BEFORE_PADDING

    def write(self, batch: Batch) -> i64:
        """Write the batch's blocks, sync them if required, and return their size in bytes."""
        size = total_size(batch.chunks)
        if size > 0:
            if not self._is_small(batch, size):
                self._small_batch_count = 0
                if self._padding_bytes > 0:
                    self._small_batches_min = BATCHES_BEFORE_NEW_PADDING
                self.truncate_padding()
                self._file.write(batch.chunks)
            elif size <= self._padding_bytes:
                self._file.write(batch.chunks)
                self._padding_bytes -= size
            elif self._small_batch_count < self._small_batches_min:
                self._small_batch_count += 1
                self._file.write(batch.chunks)
            else:
                self._padding_bytes = self._file.write_with_padding(batch.chunks, PADDING_BYTES)
            self._sequence = batch.sequence
        if batch.sync or batch.deletable_files:
            self._file.sync()
        return size

    def sync(self) -> None:
        """Block until all written blocks are durable."""
        self._file.sync()

    def truncate_padding(self) -> None:
        """Truncate the padding, so that the file ends with its last block."""
        if self._padding_bytes > 0:
            self._padding_bytes = 0
            self._file.truncate_padding()

    def close(self) -> None:
        self._file.close()

    def _is_small(self, batch: Batch, size: i64) -> bool:
        """Return whether the batch is one small synced block, and not the shutdown batch."""
        is_one_block = batch.sequence == self._sequence + 1
        return size <= SMALL_BATCH_BYTES and is_one_block and batch.sync and not batch.is_last
