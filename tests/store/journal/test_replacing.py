"""Superseded entries stay on disk until their replacements are durable.

tests/core/test_hand_overs.py covers this with random operations on a whole node.
"""

import pytest

from amqbroker.message import IN_SEGMENT, REPLACED, SETTLED, Entry
from amqbroker.store.journal.journal import RELIEF_POSITION
from amqbroker.store.journal.replacing import in_segments, ranges_of
from tests.support.store.fake_disk import PLENTY, FakeDisk, leave_room
from tests.support.store.journal import Store, bodies, make_message, refuse, take
from tests.support.store.segments import SegmentStore


def replace(store: Store, *entries: Entry) -> None:
    """Settle `entries` as superseded by the messages appended since the last commit.

    The entries stay on disk until those messages are durable.
    """
    store.journal.begin_replacing()
    store.settle(*entries)
    store.journal.end_replacing()


def relieve(store: Store) -> None:
    """Write a relief batch: one that contains only the records that free disk space."""
    store.journal.due(100.0)
    assert store.journal.due(200.0)
    batch = take(store.journal)
    assert batch.position == RELIEF_POSITION
    store.files.write(batch)
    store.journal.synced(RELIEF_POSITION)


def test_ranges_of_groups_entry_indexes_by_queue() -> None:
    entries = [Entry(make_message(), queue, index) for queue, index in ((1, 3), (2, 0), (1, 2))]
    assert ranges_of(entries) == {1: [(2, 3)], 2: [(0, 0)]}
    entries[1].file = IN_SEGMENT
    assert in_segments(entries) == [entries[1]]


def test_ranges_of_joins_runs_and_keeps_gaps():
    entries = [Entry(make_message(), 1, index) for index in (5, 6, 7, 1, 2, 9, 4)]
    assert ranges_of(entries) == {1: [(1, 2), (4, 7), (9, 9)]}


def test_a_superseded_entry_is_settled_in_the_batch_of_its_replacement() -> None:
    disk = FakeDisk()
    store = Store(disk)
    (old,) = store.publish(b"old", 1)
    store.commit()
    store.publish(b"new", 2)
    replace(store, old)
    assert old.state == REPLACED
    store.commit()
    disk.crash()
    assert bodies(Store(disk).recovered) == {2: [b"new"]}


def test_an_unwritten_entry_is_settled_at_once_when_superseded() -> None:
    store = Store(FakeDisk())
    (old,) = store.publish(b"old", 1)
    replace(store, old)
    assert old.state == SETTLED
    assert store.journal.replaced == []


def test_a_space_freeing_batch_does_not_settle_a_superseded_entry() -> None:
    disk = FakeDisk()
    store = Store(disk)
    old, done = store.publish(b"old", 1) + store.publish(b"done", 1)
    store.commit()
    store.publish(b"new", 2)
    replace(store, old)
    refuse(store)
    store.settle(done)
    leave_room(disk, 100)
    relieve(store)
    disk.crash()
    leave_room(disk, PLENTY)
    assert bodies(Store(disk).recovered) == {1: [b"old"]}


def test_a_small_superseded_entry_does_not_block_file_deletion() -> None:
    """The superseded entry is copied to a newer journal file, so the old file can be deleted."""
    disk = FakeDisk()
    store = Store(disk, file_bytes_max=1000)
    (old,) = store.publish(b"old", 1)
    large = store.publish(bytes(2000), 2)
    store.commit()
    store.publish(bytes(3000), 3)
    replace(store, old)
    refuse(store, 500)
    store.settle(*large)
    relieve(store)
    store.journal.retry(tries_all=False)
    assert disk.free_bytes() > 2000
    leave_room(disk, PLENTY)
    store.journal.retry(tries_all=True)
    store.commit()
    assert store.journal.files_by_number[old.file].live_count == 1  # the replacement
    disk.crash()
    assert list(bodies(Store(disk).recovered)) == [3]


def test_a_large_superseded_entry_is_not_rewritten_on_a_full_disk() -> None:
    disk = FakeDisk()
    store = Store(disk, file_bytes_max=1000)
    (old,) = store.publish(bytes(300_000), 1)
    done = store.publish(b"done", 2)
    store.commit()
    store.publish(bytes(3000), 3)
    replace(store, old)
    refuse(store, 2000)
    store.settle(*done)
    relieve(store)
    disk.crash()
    leave_room(disk, PLENTY)
    assert list(bodies(Store(disk).recovered)) == [1]


def test_a_superseded_entry_stays_in_its_file_if_its_rewrite_is_refused() -> None:
    disk = FakeDisk()
    store = Store(disk, file_bytes_max=1000)
    (old,) = store.publish(b"old", 1)
    store.settle(*store.publish(bytes(2000), 2))
    store.publish(bytes(2000), 2)
    store.commit()
    first = old.file
    store.journal.rewrite([old])
    batch = take(store.journal)
    store.publish(b"new", 3)
    replace(store, old)
    assert old.file > first
    assert batch.starts_file
    store.journal.on_disk_full("no room")
    assert old.file == first
    assert store.journal.files_by_number[first].live_count == 2


@pytest.mark.parametrize("is_deleted", [False, True])
def test_deleting_a_queue_releases_its_superseded_entries(is_deleted: bool) -> None:
    disk = FakeDisk()
    store = Store(disk)
    (old,) = store.publish(b"old", 1)
    store.commit()
    store.publish(b"new", 2)
    replace(store, old)
    store.logs[1].close()
    assert old.state == REPLACED
    if not is_deleted:
        store.commit()
    else:
        batch = take(store.journal)
        store.logs[2].close()
        store.files.write(batch)
        store.journal.synced(batch.position)
    assert all(file.live_count <= 1 for file in store.journal.files_by_number.values())


def test_a_superseded_entrys_segment_is_kept_until_its_replacement_is_durable() -> None:
    disk = FakeDisk()
    store = SegmentStore(disk)
    store.move(store.publish(b"old", 1))
    store.commit()
    (old,) = store.read_all()
    assert old.file == IN_SEGMENT
    store.publish(b"new", 2)
    replace(store, old)
    assert store.journal.replaced_ranges(1) == [(0, 0)]
    assert store.journal.replaced_ranges(2) == []
    refuse(store)
    assert len(store.logs[1].backlog.segments) == 1
    leave_room(disk, PLENTY)
    store.journal.retry(tries_all=True)
    store.commit()
    assert store.journal.replaced_ranges(1) == []
    assert store.logs[1].backlog.segments == []
    disk.crash()
    assert bodies(Store(disk).recovered) == {2: [b"new"]}


def test_a_snapshot_records_the_settlement_of_a_superseded_segment_entry() -> None:
    disk = FakeDisk()
    store = SegmentStore(disk, file_bytes_max=200)
    store.move(store.publish(b"old", 1))
    gone = store.publish(bytes(300), 3)
    store.commit()
    old = store.read_all()[0]
    store.settle(*gone)
    store.publish(b"new", 2)
    replace(store, old)
    batch = store.commit()
    assert batch is not None
    assert batch.snapshot is not None
    disk.crash()
    recovered = Store(disk).recovered
    assert bodies(recovered) == {2: [b"new"]}
    assert [segment.live() for segment in recovered.segments.get(1, [])] in ([], [0])


def test_a_failed_journal_does_not_retain_superseded_entries() -> None:
    store = Store(FakeDisk())
    (old,) = store.publish(b"old", 1)
    store.commit()
    store.journal.failed("broken")
    replace(store, old)
    assert store.journal.replaced == []
