"""Pending segment operations for the next batch: writes, SEGMENT records and deletions.

Deleting a large file takes time, and a client may be waiting for the batch. Files are therefore
deleted incrementally, over several batches. The journal no longer references them, so after a crash
the next startup removes any remains.
"""

from itertools import islice
from typing import Final, final

from mypy_extensions import i64

from amqbroker.store.encryption.keyring import Keyring
from amqbroker.store.format.records import SegmentRecord
from amqbroker.store.format.segment_file import segment_name
from amqbroker.store.journal.batch import Batch
from amqbroker.store.segments.segment import Segment

# Size at which a segment is sealed. This is also the granularity at which disk space is freed.
SEGMENT_SIZE_MAX: Final = 16 * 1024 * 1024
SEGMENT_MESSAGES_MAX: Final = 65_536
# Number of bytes of segment files that a batch may delete while a client is waiting for it. The
# size of the batch's segment writes is added to this budget. Deleting takes about 0.2 ms per MiB.
DELETE_BUDGET_BYTES: Final = 512 * 1024
# Number of bytes of segment files that a batch may delete if no client is waiting for it.
IDLE_DELETE_BUDGET_BYTES: Final = 16 * 1024 * 1024
# Fixed cost of deleting a file, charged against the budget in addition to its size.
DELETE_OVERHEAD_BYTES: Final = 256 * 1024


@final
class SegmentWrite:
    """A pending append that extends a segment from `offset` to `end`. Offset 0 creates the file.

    `record` is the SEGMENT record for the same batch, or None if the data is all transient.
    """

    def __init__(self, segment: Segment, offset: i64) -> None:
        self.segment = segment
        self.name = segment.name
        self.offset: i64 = offset
        self.end: i64 = offset
        self.chunks: list[bytes] = []
        self.sync = False
        self.record: SegmentRecord | None = None

    def mark_readable(self) -> None:
        """Make the written data readable, up to the segment's current valid size."""
        segment = self.segment
        segment.readable_bytes = max(segment.readable_bytes, min(self.end, segment.size))


@final
class SegmentOutbox:
    """The segment operations of all queues that are waiting for the next batch."""

    def __init__(self, seed: bytes, keyring: Keyring | None = None) -> None:
        self.seed = seed
        self.keyring = keyring
        self.size_max: i64 = SEGMENT_SIZE_MAX
        self.messages_max: i64 = SEGMENT_MESSAGES_MAX
        # The segments of all queues, by name, except those that are being removed.
        self.in_use: dict[str, Segment] = {}
        self.writes: list[SegmentWrite] = []
        # The pending writes that can still be extended, by segment name.
        self._open_writes: dict[str, SegmentWrite] = {}
        self.records: list[SegmentRecord] = []
        # Files to delete, in order, with their remaining sizes.
        self.unlinks: dict[str, int] = {}
        # Number of files in `unlinks` that were already scheduled when the last batch was taken.
        self._older_unlink_count: i64 = 0
        self.quarantined: list[str] = []
        # Segments of deleted queues that are still being read, by name.
        self._pinned_segments: dict[str, Segment] = {}
        # Names of segments whose messages were superseded. Their files must stay until the
        # replacement messages are on disk.
        self.replaced_segments: dict[str, bool] = {}
        self._replaced_in_last_batch: dict[str, bool] = {}
        # Failed writes, by segment name. Reads use this in-memory data until it is written to disk.
        self.failed_writes: dict[str, list[SegmentWrite]] = {}

    def has_work(self) -> bool:
        """Return whether any operation is pending."""
        return bool(self.writes or self.records or self.unlinks or self.quarantined)

    def write(self, segment: Segment, offset: i64, chunks: list[bytes], added_from: i64) -> None:
        """Schedule an append to a segment whose previous size was `offset`.

        `added_from` is the first appended index, or -1 if all the messages are transient. Appends
        to the same segment between two batches are combined into one write and one sync.
        """
        write = self._open_writes.get(segment.name)
        if write is None:
            write = SegmentWrite(segment, offset)
            self.in_use[segment.name] = segment
            self._open_writes[segment.name] = write
            self.writes.append(write)
        write.chunks.extend(chunks)
        write.end = segment.size
        if added_from < 0:
            return
        write.sync = True
        if write.record is None:
            write.record = segment.to_record(added_from)
            self.records.append(write.record)
        else:
            segment.update_record(write.record)

    def sync(self, segment: Segment) -> None:
        """Schedule a sync of a closed segment, and a record of its current state."""
        if segment.name not in self._open_writes:
            self.write(segment, segment.size, [], -1)
        self._open_writes[segment.name].sync = True
        self.records.append(segment.to_record(segment.first))

    def unlink(self, segment: Segment) -> None:
        """Schedule a segment for deletion."""
        if segment.name not in self._pinned_segments:
            self.unlinks[segment.name] = segment.size
        self._invalidate(segment)

    def pin(self, segment: Segment) -> None:
        """Keep a segment's file until `unpin` is called, even if its queue is deleted.

        The journal does not reference segments of deleted queues, so a restart removes the file.
        """
        self._pinned_segments[segment.name] = segment

    def unpin(self, segment: Segment) -> None:
        """Delete the file of a pinned segment. Repeated calls do nothing."""
        if self._pinned_segments.pop(segment.name, None) is not None:
            self.unlink(segment)

    def quarantine(self, segment: Segment) -> None:
        """Schedule a damaged segment to be renamed instead of deleted."""
        self.quarantined.append(segment.name)
        self._invalidate(segment)

    def _invalidate(self, segment: Segment) -> None:
        """Record the segment as invalid, so that recovery does not look for its file."""
        if self.in_use.get(segment.name) is segment:
            del self.in_use[segment.name]
        if segment.count > 0:
            segment.invalidate()
            self.records.append(segment.to_record(segment.last + 1))

    def pending_bytes(self) -> int:
        """Return the total size of the pending writes."""
        return sum(len(chunk) for write in self.writes for chunk in write.chunks)

    def fill_batch(self, batch: Batch, is_awaited: bool) -> None:
        """Move the pending writes and renames, and a limited number of deletions, to `batch`."""
        batch.segments = self.writes
        batch.quarantined = self.quarantined
        self.writes = []
        self._open_writes = {}
        self.quarantined = []
        self._replaced_in_last_batch = self.replaced_segments
        self.replaced_segments = {}
        if self.unlinks:
            self._add_deletions(batch, is_awaited)

    def _add_deletions(self, batch: Batch, is_awaited: bool) -> None:
        budget: i64 = DELETE_BUDGET_BYTES if is_awaited else IDLE_DELETE_BUDGET_BYTES
        for write in batch.segments:
            for chunk in write.chunks:
                budget += len(chunk)
        count: i64 = self._older_unlink_count if is_awaited else len(self.unlinks)
        for name, size in list(islice(self.unlinks.items(), count)):
            if size > budget:
                if budget > 0:
                    # The file exceeds the budget, so truncate it now and finish in later batches.
                    self.unlinks[name] = size - budget
                    batch.truncations.append((name, int(size - budget)))
                break
            budget -= size + DELETE_OVERHEAD_BYTES
            batch.unlinks.append(name)
        for name in batch.unlinks:
            del self.unlinks[name]
        self._older_unlink_count = len(self.unlinks)

    def roll_back(self, batch: Batch) -> None:
        """Make the operations of a failed batch pending again, ahead of newer operations.

        The restored deletions are given size 0, so that they fit in the next batch's deletion
        budget.
        """
        self.writes = batch.segments + self.writes
        self.unlinks = {**dict.fromkeys(batch.unlinks, 0), **self.unlinks}
        self.quarantined = batch.quarantined + self.quarantined
        self.replaced_segments = {**self._replaced_in_last_batch, **self.replaced_segments}
        self.serve_from_memory()

    def serve_from_memory(self) -> None:
        """Make the data of pending writes readable from memory after a failed disk write."""
        self.failed_writes = {}
        for write in self.writes:
            # Join the chunks once here instead of on every read.
            write.chunks = [b"".join(write.chunks)]
            self.failed_writes.setdefault(write.name, []).append(write)
            write.mark_readable()

    def read_length(self, name: str, offset: i64, length: i64) -> i64:
        """Return `length`, reduced so that the read does not span written and unwritten data."""
        writes = self.failed_writes.get(name)
        if writes is None or offset >= writes[0].offset:
            return length
        return min(length, writes[0].offset - offset)

    def read_unwritten(self, name: str, offset: i64, length: i64) -> bytes | None:
        """Read a byte range from the in-memory data of failed writes, or return None if on disk."""
        writes = self.failed_writes.get(name)
        if writes is None or offset < writes[0].offset:
            return None
        chunks = [chunk for write in writes for chunk in write.chunks]
        start = offset - writes[0].offset
        return b"".join(chunks)[start : start + length]

    def unwritten_segments(self) -> dict[str, bool]:
        """Return the segments that have pending writes or are waiting for replacement messages."""
        return {**self.replaced_segments, **{write.name: True for write in self.writes}}

    def has_unwritten(self) -> bool:
        """Return whether any segment has pending writes or is waiting for replacement messages."""
        return bool(self.writes or self.replaced_segments)

    def can_unlink(self) -> bool:
        """Return whether a file can be removed without first writing any segment data."""
        return any(
            name not in self.replaced_segments for name in [*self.unlinks, *self.quarantined]
        )

    def fill_relief_batch(self, batch: Batch) -> None:
        """Move the file removals that need no prior write into `batch`. Call `prune` first."""
        unwritten = self.unwritten_segments()
        batch.unlinks = [name for name in self.unlinks if name not in unwritten]
        batch.quarantined = [name for name in self.quarantined if name not in unwritten]
        self.unlinks = {name: size for name, size in self.unlinks.items() if name in unwritten}
        self.quarantined = [name for name in self.quarantined if name in unwritten]
        self._older_unlink_count = 0
        self._replaced_in_last_batch = {}

    def prune(self) -> list[SegmentRecord]:
        """Cancel pending writes to segments that are about to be removed.

        Return the SEGMENT records of the cancelled writes. The messages in these writes have all
        left their queue.
        """
        removed = dict.fromkeys([*self.unlinks, *self.quarantined], True)
        is_new: dict[str, bool] = {}
        for write in self.writes:
            if write.name in removed and write.name not in self.replaced_segments:
                is_new.setdefault(write.name, write.offset == 0)
        if not is_new:
            return []
        pruned: list[SegmentRecord] = []
        kept: list[SegmentRecord] = []
        for record in self.records:
            name = segment_name(record.queue_id, record.number)
            if name not in is_new:
                kept.append(record)
            elif record.added_from <= record.last:
                pruned.append(record)
            elif not is_new[name]:
                kept.append(record)
        self.records = kept
        self.writes = [write for write in self.writes if write.name not in is_new]
        for name in is_new:
            self.failed_writes.pop(name, None)
            self._open_writes.pop(name, None)
        return pruned
