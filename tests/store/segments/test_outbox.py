"""Pending segment operations, and the incremental deletion of obsolete files."""

from amqbroker.store.format.segment_file import segment_name
from amqbroker.store.journal.batch import Batch
from amqbroker.store.pinned_disk import PinnedDisk
from amqbroker.store.segments.outbox import DELETE_BUDGET_BYTES, IDLE_DELETE_BUDGET_BYTES
from tests.support.store.fake_disk import FakeDisk
from tests.support.store.segments import SegmentStore


def large_segment() -> tuple[SegmentStore, int]:
    """Return a store with a segment of about 24 MiB, and the segment's size."""
    store = SegmentStore(FakeDisk())
    entries = store.put(1, 2, 3)
    for entry in entries:
        entry.message.body = bytes(8 << 20)
    store.move(entries)
    store.commit()
    return store, len(store.disk.read(segment_name(1, 1)))


def next_batch(store: SegmentStore) -> Batch:
    """Commit and return the next batch, which must exist."""
    batch = store.commit()
    assert batch is not None
    return batch


def test_a_large_segment_is_deleted_in_bounded_steps() -> None:
    store, size = large_segment()
    store.log.close()
    store.journal.define(b"somebody", b"waits")
    batch = next_batch(store)
    assert (batch.sync, batch.unlinks, batch.truncations) == (True, [], [])
    store.journal.define(b"somebody", b"waits again")
    batch = next_batch(store)
    assert (batch.sync, batch.unlinks) == (True, [])
    assert batch.truncations == [(segment_name(1, 1), size - DELETE_BUDGET_BYTES)]
    assert len(store.disk.read(segment_name(1, 1))) == size - DELETE_BUDGET_BYTES
    # Without a pending sync, the larger idle budget applies.
    batch = next_batch(store)
    assert batch.truncations == [
        (segment_name(1, 1), size - DELETE_BUDGET_BYTES - IDLE_DELETE_BUDGET_BYTES)
    ]
    batch = next_batch(store)
    assert batch.unlinks == [segment_name(1, 1)]
    assert store.segments() == []
    assert store.commit() is None


def test_a_partly_deleted_segment_is_not_reported_as_damaged_after_a_crash() -> None:
    store, _ = large_segment()
    store.log.close()
    store.commit()
    assert store.segments() != []
    store.disk.crash()
    again = SegmentStore(store.disk)
    assert again.recovered.problems == []
    assert again.segments() == []


def test_a_file_pinned_by_a_backup_is_not_truncated() -> None:
    disk = FakeDisk()
    holding = PinnedDisk(disk)
    disk.create("file").write([b"1234"])
    holding.hold()
    holding.shorten("file", 2)
    assert disk.read("file") == b"1234"
    holding.release()
    holding.shorten("file", 2)
    assert disk.read("file") == b"12"


def test_the_deletion_budget_grows_with_the_bytes_that_a_batch_writes() -> None:
    store, size = large_segment()
    store.backlog.drop_unread()
    store.journal.define(b"somebody", b"waits")
    batch = next_batch(store)
    assert batch.truncations == []
    entries = store.put(4)
    entries[0].message.body = bytes(1 << 20)
    store.move(entries)
    store.journal.define(b"somebody", b"waits")
    batch = next_batch(store)
    written = sum(len(chunk) for write in batch.segments for chunk in write.chunks)
    assert written > 1 << 20
    assert batch.truncations == [(segment_name(1, 1), size - DELETE_BUDGET_BYTES - written)]


def test_small_segments_are_deleted_in_one_batch() -> None:
    store = SegmentStore(FakeDisk())
    for first in range(0, 12, 3):
        store.move(store.put(first, first + 1, first + 2))
    store.commit()
    assert len(store.segments()) == 4
    store.log.close()
    store.commit()
    assert store.segments() == []
