"""A batch refused by a full disk is rolled back, while records that free space are still written.

test_journal_model.py covers this with random operations, and tests/core/resources/test_full_disk.py
with a whole node.
"""

import pytest

from amqbroker.errors import DiskError, DiskFullError
from amqbroker.message import PENDING, WRITTEN, Entry
from amqbroker.store.format.segment_file import SegmentWriter
from amqbroker.store.journal.in_flight import InFlightBatch, JournalFile, RewrittenEntry
from amqbroker.store.journal.journal import RELIEF_POSITION
from amqbroker.store.reserve import RESERVE_BYTES, RESERVE_NAME
from tests.store.decoding import records_of
from tests.support.store.fake_disk import PLENTY, FakeDisk, leave_room
from tests.support.store.journal import SEED, Store, bodies, make_message, refuse, take


def test_in_flight_batch_objects_store_their_fields() -> None:
    taken = InFlightBatch(False, 7, 3, 100)
    assert (taken.is_relief, taken.sequence, taken.first_uncovered_file, taken.file_bytes) == (
        False,
        7,
        3,
        100,
    )
    entry = Entry(make_message(), 1, 0)
    assert (RewrittenEntry(entry, 2).entry, RewrittenEntry(entry, 2).file) == (entry, 2)
    assert JournalFile(5).live_count == 0


def test_a_refused_batch_is_written_once_space_is_freed() -> None:
    disk = FakeDisk()
    store = Store(disk)
    (entry,) = store.publish(b"a", 1)
    position = store.journal.position
    store.journal.define(b"key", b"value")
    refuse(store, 50)
    assert [entry.state] == [PENDING]
    assert store.journal.synced_position < position
    store.publish(b"b", 1)
    leave_room(disk, PLENTY)
    store.journal.retry(tries_all=True)
    store.commit()
    assert [entry.state] == [WRITTEN]
    assert not store.journal.is_disk_full()
    assert store.journal.synced_position >= position
    assert store.journal.pending_bytes == 0
    disk.crash()
    recovered = Store(disk).recovered
    assert bodies(recovered) == {1: [b"a", b"b"]}
    assert recovered.definitions == {b"key": b"value"}
    assert recovered.problems == []
    assert recovered.torn_tail is None


def test_a_message_settled_before_the_retry_is_not_written() -> None:
    disk = FakeDisk()
    store = Store(disk)
    entries = store.publish(b"a", 1) + store.publish(b"b", 1)
    refuse(store)
    store.settle(entries[0])
    leave_room(disk, PLENTY)
    store.journal.retry(tries_all=True)
    store.commit()
    assert b"\x00a" not in disk.content("journal-000000000001")
    disk.crash()
    assert bodies(Store(disk).recovered) == {1: [b"b"]}


def test_records_that_free_space_are_written_before_the_refused_batch() -> None:
    disk = FakeDisk()
    store = Store(disk, file_bytes_max=1000)
    old = store.publish(bytes(2000), 1)
    store.commit()
    young = store.publish(bytes(2000), 2)
    store.commit()
    store.publish(bytes(1000), 3)
    refuse(store, 900)
    store.settle(*old, *young)
    names = disk.names()
    assert store.journal.due(1.0) or store.journal.due(2.0)
    batch = take(store.journal)
    assert batch.position == RELIEF_POSITION
    assert batch.deletable_files
    synced = store.journal.synced_position
    store.files.write(batch)
    store.journal.synced(RELIEF_POSITION)
    assert store.journal.synced_position == synced
    assert len({*disk.names()} - {"definitions.copy"}) <= len(names)
    assert disk.free_bytes() > 1500
    store.journal.retry(tries_all=True)
    store.commit()
    disk.crash()
    leave_room(disk, PLENTY)
    assert list(bodies(Store(disk).recovered)) == [3]


def test_a_refused_page_out_is_counted_once_in_needed_disk_bytes() -> None:
    store = Store(FakeDisk())
    entries = store.publish(bytes(10_000), 1)
    store.logs[1].backlog.append(SegmentWriter(), [*entries])
    store.logs[1].moved_to_segment(entries)
    refuse(store)
    assert 10_000 < store.journal.needed_disk_bytes() < 11_000


def test_a_settlement_that_waits_for_its_segment_is_written_once() -> None:
    disk = FakeDisk()
    store = Store(disk)
    journal, log = store.journal, store.logs[1]
    entries = store.publish(b"a", 1) + store.publish(b"b", 1)
    store.commit()
    log.backlog.append(SegmentWriter(), [*entries])
    log.moved_to_segment(entries)
    refuse(store)
    log.settle_ranges([(0, 0)])
    journal.due(1.0)
    assert journal.due(2.0)
    store.commit()
    leave_room(disk, PLENTY)
    journal.retry(tries_all=True)
    found = []
    for _ in range(2):
        store.publish(b"new", 2)
        batch = take(journal)
        found.append(records_of(batch, SEED))
        journal.synced(batch.position)
    assert ("settled", 1, 0, 0) in found[0]
    assert [record[0] for record in found[1]] == ["message"]


def test_a_refused_space_freeing_batch_waits_for_the_next_retry() -> None:
    disk = FakeDisk()
    store = Store(disk)
    entries = store.publish(b"a", 1)
    store.commit()
    store.publish(b"b", 1)
    refuse(store)
    store.settle(*entries)
    store.journal.due(1.0)
    assert store.journal.due(2.0)
    refuse(store)
    assert not store.journal.due(3.0)
    assert store.journal.deadline() is None
    store.journal.retry(tries_all=False)
    assert store.journal.due(4.0)


@pytest.mark.parametrize("is_settled", [False, True])
def test_segments_are_deleted_while_a_new_journal_file_does_not_fit(is_settled: bool) -> None:
    """Deleting a segment needs no space. The previous journal file is kept, even if it is empty."""
    disk = FakeDisk()
    store = Store(disk, file_bytes_max=420 if is_settled else 300)
    log = store.logs[1]
    transient = Entry(make_message(), 1, log.next_index)
    log.next_index += 1
    log.backlog.append(SegmentWriter(), [transient])
    old = store.publish(bytes(300), 2)
    store.commit()
    if is_settled:
        store.settle(*old)
        store.commit()
    store.publish(bytes(300), 3)
    refuse(store, 100)
    assert store.disk.names() == ["journal-000000000001", "journal.last", "queues/1-1.seg"]
    log.backlog.drop_unread()
    assert store.journal.due(3.0)
    batch = take(store.journal)
    assert batch.position == RELIEF_POSITION
    assert batch.chunks == []
    store.files.write(batch)
    store.journal.synced(RELIEF_POSITION)
    assert store.disk.names() == ["journal-000000000001", "journal.last"]
    store.journal.retry(tries_all=True)
    refuse(store, 100)
    leave_room(disk, PLENTY)
    store.journal.retry(tries_all=True)
    store.commit()
    disk.crash()
    recovered = Store(disk).recovered
    assert recovered.problems == []
    assert list(bodies(recovered)) == [3] if is_settled else [2, 3]


def test_a_stop_on_a_full_disk_fails_instead_of_waiting() -> None:
    store = Store(FakeDisk())
    store.publish(b"a", 1)
    store.journal.stop([])
    refuse(store)
    assert store.journal.broken
    assert store.journal.failure == "no room"


@pytest.mark.parametrize("room", range(0, 1500, 37))
def test_a_refused_batch_is_fully_rolled_back_at_any_amount_of_free_space(room: int) -> None:
    """The retry then writes all of it."""
    disk = FakeDisk()
    store = Store(disk, file_bytes_max=300)
    first = store.publish(bytes(400), 1)
    store.commit()
    store.settle(*first)
    store.publish(b"second" * 100, 2)
    leave_room(disk, room)
    before = {name: len(disk.content(name)) for name in disk.names()}
    batch = take(store.journal)
    assert batch.starts_file
    assert batch.snapshot is not None
    try:
        store.files.write(batch)
    except DiskFullError:
        store.journal.on_disk_full("no room")
        assert {name: len(disk.content(name)) for name in disk.names()} == before
        leave_room(disk, PLENTY)
        store.journal.retry(tries_all=True)
        batch = take(store.journal)
        store.files.write(batch)
    else:
        assert room > 700
    store.journal.synced(batch.position)
    disk.crash()
    leave_room(disk, PLENTY)
    recovered = Store(disk).recovered
    assert bodies(recovered) == {2: [b"second" * 100]}
    assert recovered.problems == []


def test_a_failed_fsync_is_not_retried() -> None:
    disk = FakeDisk()
    store = Store(disk)
    store.publish(b"a", 1)
    batch = take(store.journal)
    disk.fail_at_call = disk.calls + 2
    with pytest.raises(DiskError, match="sync"):
        store.files.write(batch)
    disk.fail_at_call = 0
    with pytest.raises(DiskError, match="the journal has already failed") as caught:
        store.files.write(batch)
    assert not isinstance(caught.value, DiskFullError)


def test_a_failed_rollback_is_a_permanent_error() -> None:
    disk = FakeDisk()
    store = Store(disk)
    store.publish(bytes(500), 1)
    leave_room(disk, 100)
    disk.fail_at_call = disk.calls + 2
    with pytest.raises(DiskError, match="cannot truncate") as caught:
        store.files.write(take(store.journal))
    assert not isinstance(caught.value, DiskFullError)


# The reserve.


def test_the_reserve_file_is_released_on_a_full_disk_and_recreated_later() -> None:
    disk = FakeDisk(100 * RESERVE_BYTES)
    store = Store(disk)
    store.files.create_reserves()
    assert len(disk.content(RESERVE_NAME)) == RESERVE_BYTES
    store.publish(bytes(1000), 1)
    refuse(store)
    assert RESERVE_NAME not in disk.names()
    assert disk.free_bytes() == RESERVE_BYTES
    store.journal.retry(tries_all=True)
    store.commit()
    assert RESERVE_NAME not in disk.names()
    leave_room(disk, 100 * RESERVE_BYTES)
    store.publish(b"b", 1)
    store.commit()
    assert RESERVE_NAME in disk.names()


def test_a_small_disk_has_no_reserve_file() -> None:
    disk = FakeDisk(7 * RESERVE_BYTES)
    Store(disk).files.create_reserves()
    assert RESERVE_NAME not in disk.names()


@pytest.mark.parametrize("room", [0, 10])
def test_startup_on_a_full_disk_defers_creating_its_journal_file(room: int) -> None:
    disk = FakeDisk()
    store = Store(disk)
    store.publish(b"a", 1)
    store.journal.stop([])
    store.commit()
    leave_room(disk, room)
    store = Store(disk)
    assert store.recovered.clean
    store.publish(b"b", 1)
    refuse(store, room)
    for _ in range(2):
        # The message may have been delivered since the clean stop.
        store = Store(disk)
        assert not store.recovered.clean
        assert [entry.redelivered for entry in store.recovered.messages[1]] == [True]
        leave_room(disk, room)
    store.publish(b"c", 1)
    leave_room(disk, PLENTY)
    store.commit()
    disk.crash()
    recovered = Store(disk).recovered
    assert bodies(recovered) == {1: [b"a", b"c"]}
    assert recovered.problems == []


def test_startup_that_uses_the_reserve_file_still_detects_a_clean_stop() -> None:
    disk = FakeDisk(100 * RESERVE_BYTES)
    store = Store(disk)
    store.files.create_reserves()
    store.publish(b"a", 1)
    store.journal.stop([])
    store.commit()
    leave_room(disk, 0)
    recovered = Store(disk).recovered
    assert recovered.clean
    assert bodies(recovered) == {1: [b"a"]}


def test_startup_on_a_full_disk_releases_the_reserve_file() -> None:
    disk = FakeDisk(100 * RESERVE_BYTES)
    store = Store(disk)
    store.files.create_reserves()
    store.publish(b"a", 1)
    store.commit()
    disk.crash()
    leave_room(disk, 0)
    assert bodies(Store(disk).recovered) == {1: [b"a"]}
    assert RESERVE_NAME not in disk.names()
    leave_room(disk, 0)
    assert bodies(Store(disk).recovered) == {1: [b"a"]}


def test_delivery_counts_in_a_refused_batch_are_written_by_the_retry() -> None:
    disk = FakeDisk()
    store = Store(disk)
    (entry,) = store.publish(b"a", 1)
    store.commit()
    entry.deliveries = 3
    store.logs[1].record_requeue(entry)
    store.publish(b"b", 1)
    refuse(store)
    leave_room(disk, PLENTY)
    store.journal.retry(tries_all=True)
    store.commit()
    found = Store(disk).recovered.messages[1]
    assert [each.deliveries for each in found] == [3, 0]
