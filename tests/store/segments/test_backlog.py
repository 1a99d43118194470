"""A queue's segments: writing, reading, settling, deletion and recovery."""

import pytest

from amqbroker.errors import DiskFullError
from amqbroker.message import PENDING, SETTLED, Entry
from amqbroker.store.directory import DAMAGED_SUFFIX, open_directory
from amqbroker.store.format.records import FILE_HEADER_BYTES, SEGMENT, SNAPSHOT_NAME
from amqbroker.store.format.segment_file import segment_name
from amqbroker.store.pinned_disk import PinnedDisk
from amqbroker.store.recovery.inspect import inspect_directory
from amqbroker.store.segments.segment import Segment
from tests.support.store.fake_disk import FakeDisk
from tests.support.store.journal import SEED, Store, take
from tests.support.store.segments import WRITER, SegmentStore, bodies_of, damage


def test_an_entry_paged_out_before_its_batch_is_written_only_to_the_segment() -> None:
    store = SegmentStore(FakeDisk())
    entries = store.put(1, 2)
    assert entries[0].state == PENDING
    store.move(entries)
    assert entries[0].state == SETTLED
    store.commit()
    first_record = store.disk.content("journal-000000000001")[56]
    assert first_record == SEGMENT
    store.disk.crash()
    again = SegmentStore(store.disk)
    assert again.recovered.messages == {}
    assert bodies_of(again.read_all()) == [1, 2]


def test_segment_appends_between_two_batches_are_coalesced_into_one_write() -> None:
    """Every separate write would need its own fsync."""
    store = SegmentStore(FakeDisk())
    store.move(store.put(1))
    store.move(store.put(2, transient=True))
    store.move(store.put(3))
    assert len(store.journal.segments.records) == 1
    batch = store.commit()
    assert batch is not None
    assert [(write.name, write.sync) for write in batch.segments] == [(segment_name(1, 1), True)]
    store.disk.crash()
    assert bodies_of(SegmentStore(store.disk).read_all()) == [1, 3]


def test_an_append_during_a_batch_is_readable_only_after_the_next_batch() -> None:
    store = SegmentStore(FakeDisk())
    store.move(store.put(1))
    batch = store.journal.take_batch()
    assert batch is not None
    store.move(store.put(2))
    store.files.write(batch)
    store.journal.synced(batch.position)
    assert bodies_of(store.read_all()) == [1]
    store.commit()
    assert bodies_of(store.read_all()) == [2]


def test_paged_out_entries_leave_the_pending_journal_batch() -> None:
    store = SegmentStore(FakeDisk())
    stay = store.put(1)
    store.move(store.put(2, 3))
    assert store.journal.appended == stay
    before = store.journal.pending_bytes
    batch = store.journal.take_batch()
    assert batch is not None
    assert 0 < store.journal.encoded_bytes() * 3 == before


def test_unwritten_segment_data_is_read_from_memory_after_a_disk_failure() -> None:
    store = SegmentStore(FakeDisk())
    store.move(store.put(1))
    assert store.journal.take_batch() is not None
    store.move(store.put(2))
    store.journal.failed("it is broken")
    outbox = store.journal.segments
    size = store.backlog.segments[0].size
    data = outbox.read_unwritten(segment_name(1, 1), 0, size)
    assert data is not None
    store.disk.create(segment_name(1, 1)).write([data])
    assert bodies_of(store.read_all()) == [1, 2]


def test_segment_data_is_not_readable_until_it_is_synced() -> None:
    store = SegmentStore(FakeDisk())
    store.move(store.put(1))
    assert store.backlog.unread == 1
    batch = store.journal.take_batch()
    assert batch is not None
    assert store.backlog.next_read(100) is None
    store.files.write(batch)
    store.journal.synced(batch.position)
    assert bodies_of(store.read()) == [1]


def test_segments_are_sealed_and_read_in_order() -> None:
    store = SegmentStore(FakeDisk())
    for first in range(0, 20, 2):
        store.move(store.put(first, first + 1))
        store.commit()
    assert len(store.segments()) == 5
    assert store.backlog.unread == 20
    assert bodies_of(store.read_all()) == list(range(20))
    assert store.backlog.unread == 0


def test_a_read_smaller_than_a_block_is_repeated_with_the_full_size() -> None:
    store = SegmentStore(FakeDisk())
    store.move(store.put(1, 2))
    store.commit()
    assert store.read(10) == []
    assert store.backlog.unread == 2
    assert store.read(10) == []
    assert bodies_of(store.read(10)) == [1, 2]


def test_a_backlog_allows_only_one_outstanding_read() -> None:
    store = SegmentStore(FakeDisk())
    store.move(store.put(1))
    store.commit()
    assert store.backlog.next_read(100) is not None
    assert store.backlog.next_read(100) is None


def test_a_segment_is_deleted_when_all_its_messages_are_settled() -> None:
    store = SegmentStore(FakeDisk())
    store.move(store.put(1, 2, 3))
    store.move(store.put(4))
    store.commit()
    entries = store.read_all()
    store.settle(*entries[:2])
    store.commit()
    assert len(store.segments()) == 2
    store.settle(entries[2])
    batch = store.commit()
    assert batch is not None
    assert batch.sync
    assert store.segments() == [segment_name(1, 2)]
    store.settle(entries[3])
    store.commit()
    assert store.segments() == []


def test_settled_messages_in_a_segment_are_not_recovered() -> None:
    store = SegmentStore(FakeDisk())
    store.move(store.put(1, 2, 3, 4))
    store.commit()
    entries = store.read_all()
    store.settle(entries[1])
    store.journal.define(b"so that", b"it is synced")
    store.commit()
    store.disk.crash()
    again = SegmentStore(store.disk)
    assert again.backlog.unread == 3
    assert bodies_of(again.read_all()) == [1, 3, 4]


def test_transient_messages_in_a_durable_segment_are_not_recovered() -> None:
    store = SegmentStore(FakeDisk())
    entries = store.put(1) + store.put(2, transient=True) + store.put(3)
    store.move(entries)
    store.commit()
    assert bodies_of(store.read_all()) == [1, 2, 3]
    store.disk.crash()
    again = SegmentStore(store.disk)
    assert again.backlog.unread == 2
    assert bodies_of(again.read_all()) == [1, 3]


def test_a_crash_may_truncate_a_segments_transient_tail_without_damage() -> None:
    disk = FakeDisk()
    store = SegmentStore(disk, file_bytes_max=300)
    store.move(store.put(0))
    store.commit()
    size = len(disk.content(segment_name(1, 1)))
    store.move(store.put(1, transient=True))
    store.commit()
    assert len(disk.content(segment_name(1, 1))) > size
    for _ in range(8):
        other = store.publish(bytes(100), 2)
        store.commit()
        store.settle(*other)
    store.commit()
    assert SNAPSHOT_NAME in disk.names()
    disk.crash()
    assert len(disk.content(segment_name(1, 1))) == size
    again = SegmentStore(disk)
    assert again.recovered.problems == []
    assert [entry.message.body for entry in again.read()] == [b"0"]


def test_a_transient_segment_is_neither_synced_nor_journaled() -> None:
    store = SegmentStore(FakeDisk())
    store.move(store.put(1, 2, transient=True))
    batch = store.commit()
    assert batch is not None
    assert (batch.sync, batch.chunks) == (False, [])
    assert len(store.segments()) == 1
    store.files.close()
    assert SegmentStore(store.disk).segments() == []


def test_a_transient_segment_is_deleted_as_soon_as_it_is_read() -> None:
    store = SegmentStore(FakeDisk())
    store.move(store.put(1, 2, transient=True))
    store.commit()
    assert len(store.read_all()) == 2
    store.commit()
    assert store.segments() == []


def test_drop_unread_removes_only_the_unread_messages() -> None:
    """The unread messages are in three segments: one being read, a later one, an unwritten one."""
    store = SegmentStore(FakeDisk())
    for first in range(0, 8, 2):
        store.move(store.put(first, first + 1))
    store.commit()
    taken = store.read(120)
    assert bodies_of(taken) == [0, 1]
    store.move(store.put(9))
    store.backlog.drop_unread()
    assert store.backlog.unread == 0
    store.commit()
    store.commit()
    assert len(store.segments()) == 1
    store.journal.define(b"so that", b"it is synced")
    store.commit()
    store.disk.crash()
    again = SegmentStore(store.disk)
    assert bodies_of(again.read_all()) == [0, 1]
    assert again.recovered.problems == []


def test_a_new_segment_is_started_after_a_purge() -> None:
    store = SegmentStore(FakeDisk())
    store.move(store.put(1))
    store.commit()
    store.backlog.drop_unread()
    store.move(store.put(2))
    store.commit()
    store.commit()
    assert store.segments() == [segment_name(1, 2)]
    assert bodies_of(store.read_all()) == [2]


def test_a_purge_invalidates_an_outstanding_read() -> None:
    store = SegmentStore(FakeDisk())
    store.move(store.put(1))
    store.commit()
    piece = store.backlog.next_read(100)
    assert piece is not None
    store.backlog.drop_unread()
    assert piece.generation != store.backlog.generation


def test_deleting_a_queue_deletes_its_segments() -> None:
    store = SegmentStore(FakeDisk())
    store.move(store.put(1, 2, 3, 4))
    store.commit()
    store.log.close()
    store.journal.undefine(b"queue")
    store.commit()
    store.commit()
    assert store.segments() == []


def test_segments_of_an_undefined_queue_are_deleted_at_startup() -> None:
    disk = FakeDisk()
    store = SegmentStore(disk)
    store.publish(b"keeps the journal file", 2)
    store.move(store.put(1, 2))
    store.commit()
    disk.crash()
    again = Store(disk, queue_ids=(2,))
    assert again.journal.drop_unopened_queues() == 2
    again.commit()
    assert [name for name in disk.names() if name.startswith("queues/")] == []
    # They are not reported as missing, although a remaining journal file refers to them.
    disk.crash(kept_changes=~0)
    assert Store(disk, queue_ids=(2,)).recovered.problems == []


def test_rereading_evicted_transient_messages_loses_no_durable_message() -> None:
    """The transient messages were evicted while their segment held no durable message."""
    store = SegmentStore(FakeDisk())
    for number in (1, 2):
        store.move(store.put(number, transient=True))
        store.commit()
    (first,) = store.read(100)
    assert store.backlog.evict([first]) == []
    store.move(store.put(3))
    store.commit()
    assert len(store.segments()) == 1
    assert bodies_of(store.read(100)) == [1]
    assert store.backlog.segments[0].live() == 1
    assert bodies_of(store.read_all()) == [2, 3]
    assert store.backlog.segments[0].live() == 1
    store.journal.stop([])
    store.commit()
    assert inspect_directory(store.disk).problems == []
    assert bodies_of(SegmentStore(store.disk).read_all()) == [3]


def test_a_snapshot_records_segments_and_their_settled_ranges() -> None:
    disk = FakeDisk()
    store = SegmentStore(disk, file_bytes_max=300)
    store.move(store.put(1, 2, 3, 4, 5))
    store.commit()
    entries = store.read_all()
    store.settle(entries[0], entries[3])
    for _ in range(8):
        other = store.publish(bytes(100), 2)
        store.commit()
        store.settle(*other)
    store.commit()
    assert "journal-000000000001" not in disk.names()
    disk.crash()
    again = SegmentStore(disk)
    assert bodies_of(again.read_all()) == [2, 3, 5]


def test_segment_numbers_are_not_reused_after_a_restart() -> None:
    """The journal may still have records about the deleted segment."""
    store = SegmentStore(FakeDisk())
    store.move(store.put(1))
    store.commit()
    store.settle(*store.read_all())
    store.commit()
    store.files.close()
    again = SegmentStore(store.disk)
    assert again.recovered.segments == {}
    again.move(again.put(2))
    again.commit()
    assert again.segments() == [segment_name(1, 2)]
    again.disk.crash()
    assert bodies_of(SegmentStore(again.disk).read_all()) == [2]


def test_a_recovered_segment_is_never_appended_to() -> None:
    store = SegmentStore(FakeDisk())
    store.move(store.put(1))
    store.commit()
    store.files.close()
    again = SegmentStore(store.disk)
    size = len(again.disk.content(segment_name(1, 1)))
    again.move(again.put(2))
    again.commit()
    assert len(again.disk.content(segment_name(1, 1))) == size
    assert bodies_of(again.read_all()) == [1, 2]


def test_segment_bytes_beyond_the_journaled_size_are_ignored() -> None:
    store = SegmentStore(FakeDisk())
    store.move(store.put(1))
    store.commit()
    name = segment_name(1, 1)
    store.disk.put(name, store.disk.content(name) + b"half a write")
    store.files.close()
    again = SegmentStore(store.disk)
    assert bodies_of(again.read_all()) == [1]
    assert again.problems == []


def test_a_clean_stop_marks_only_delivered_segment_messages_as_redelivered() -> None:
    store = SegmentStore(FakeDisk())
    store.move(store.put(1, 2, 3, 4))
    store.commit()
    entries = store.read_all()
    entries[2].redelivered = True
    store.journal.stop([entries[2]])
    store.commit()
    store.files.close()
    again = SegmentStore(store.disk)
    assert again.backlog.redelivered.items() == [(2, 2)]
    again.journal.stop([])
    again.commit()
    again.files.close()
    assert SegmentStore(again.disk).backlog.redelivered.items() == [(2, 2)]


def test_a_crash_marks_all_segment_messages_as_redelivered() -> None:
    store = SegmentStore(FakeDisk())
    store.move(store.put(1, 2, 3))
    store.move(store.put(4))
    store.commit()
    store.disk.crash()
    assert SegmentStore(store.disk).backlog.redelivered.items() == [(0, 3)]


def test_a_damaged_block_is_skipped_and_its_segment_is_kept_as_damaged() -> None:
    store = SegmentStore(FakeDisk())
    store.move(store.put(1, 2))
    store.move(store.put(3))
    store.move(store.put(4))
    store.commit()
    damage(store, 1, FILE_HEADER_BYTES + 40)
    entries = store.read()
    assert bodies_of(entries) == [3]
    assert store.problems == [(FILE_HEADER_BYTES, "a block of 2 messages is damaged")]
    assert store.lost == 2
    entries += store.read()
    assert store.lost == 0
    assert store.backlog.unread == 0
    store.settle(*entries)
    store.commit()
    store.commit()
    assert store.segments() == [segment_name(1, 1) + DAMAGED_SUFFIX]
    store.disk.crash()
    again = SegmentStore(store.disk)
    assert again.recovered.segments == {}
    assert again.segments() == [segment_name(1, 1) + DAMAGED_SUFFIX]


def test_a_failed_segment_read_is_skipped() -> None:
    store = SegmentStore(FakeDisk())
    store.move(store.put(1, 2, 3))
    store.move(store.put(4))
    store.commit()
    assert store.backlog.next_read(1 << 20) is not None
    assert store.backlog.read_failed() == 3
    assert bodies_of(store.read_all()) == [4]
    assert store.backlog.unread == 0


def test_a_truncated_segment_is_reported_when_read() -> None:
    store = SegmentStore(FakeDisk())
    store.move(store.put(1, 2))
    store.move(store.put(3))
    store.commit()
    name = segment_name(1, 1)
    store.disk.put(name, store.disk.content(name)[:-10])
    assert bodies_of(store.read_all()) == [1, 2]
    assert store.lost == 1
    assert store.problems[-1][1] == "the file ends unexpectedly"


def test_an_unreferenced_segment_without_a_header_is_set_aside_if_the_journal_is_damaged() -> None:
    store = SegmentStore(FakeDisk())
    store.journal.define(b"k", b"v")
    store.commit()
    store.move(store.put(1, 2))
    store.commit()
    store.journal.define(b"k", b"w")
    store.commit()
    journal = "journal-000000000001"
    data = bytearray(store.disk.content(journal))
    data[data.rindex(b"\x0b" + (1).to_bytes(8, "big")) + 3] ^= 1  # in the SEGMENT record
    store.disk.put(journal, bytes(data))
    damage(store, 1, 0)
    store.files.close()
    again = SegmentStore(store.disk)
    assert again.recovered.problems
    assert again.segments() == [segment_name(1, 1) + DAMAGED_SUFFIX]


def test_a_segment_counts_its_unsettled_messages() -> None:
    segment = Segment(1, 1, bytes(8), 10)
    segment.count = 5
    segment.settled.add(10, 12)
    assert segment.live() == 2
    segment.invalidate()
    assert segment.live() == 0


def put_expiring(store: SegmentStore, *deadlines: int) -> list[Entry]:
    """Append messages with the given deadlines, and move them to a segment."""
    entries = store.put(*range(len(deadlines)))
    for entry, deadline in zip(entries, deadlines, strict=True):
        entry.expires_at = deadline
    store.move(entries)
    return entries


def test_the_bytes_of_unread_bodies_are_counted() -> None:
    store = SegmentStore(FakeDisk())
    store.move(store.put(1, 22, 333))
    store.move(store.put(4444, transient=True))
    store.commit()
    assert store.backlog.unread_bytes == 10
    store.read()
    assert store.backlog.unread_bytes == 4
    store.read()
    assert store.backlog.unread_bytes == 0


def test_recovery_estimates_the_bytes_of_a_partly_settled_segment() -> None:
    store = SegmentStore(FakeDisk())
    store.move(store.put(1, 2, 7777))
    store.move(store.put(88888, transient=True))
    store.move(store.put(999, 99))
    store.commit()
    store.settle(store.read()[0])
    store.commit()
    again = SegmentStore(store.disk)
    assert again.backlog.unread_bytes == 6 * 2 // 3 + 5
    assert bodies_of(again.read()) == [2, 7777]
    assert again.backlog.unread_bytes == 5
    again.read()
    assert again.backlog.unread_bytes == 0


def test_a_segment_records_its_earliest_and_latest_deadline() -> None:
    store = SegmentStore(FakeDisk())
    put_expiring(store, 70, 50, 60)
    put_expiring(store, 80, 0)
    put_expiring(store, 40)
    put_expiring(store, 0, 0)
    store.commit()
    again = SegmentStore(store.disk)
    for backlog in (store.backlog, again.backlog):
        found = [(each.expires_from, each.expires_until) for each in backlog.segments]
        assert found == [(50, 70), (40, 0), (0, 0)]


def test_the_next_segment_can_be_dropped_without_reading_it() -> None:
    store = SegmentStore(FakeDisk())
    store.move(store.put(1, 2, 3))
    store.move(store.put(4, 5, 6))
    store.commit()
    assert store.backlog.drop_next_segment() == 3
    assert (store.backlog.unread, store.backlog.unread_bytes) == (3, 3)
    store.commit()
    assert len(store.segments()) == 1
    assert bodies_of(SegmentStore(store.disk).read_all()) == [4, 5, 6]
    assert bodies_of(store.read_all()) == [4, 5, 6]


def test_the_rest_of_a_partly_read_segment_can_be_dropped() -> None:
    store = SegmentStore(FakeDisk())
    store.journal.segments.messages_max = 4
    store.move(store.put(1, 2))
    store.move(store.put(3, 4))
    store.move(store.put(5))
    store.commit()
    found: list[Entry] = []
    while not found:
        found = store.read(1)
    assert bodies_of(found) == [1, 2]
    piece = store.backlog.next_read(100)
    assert piece is not None
    assert store.backlog.drop_next_segment() == 2
    assert piece.generation != store.backlog.generation
    store.commit()
    assert bodies_of(SegmentStore(store.disk).read_all()) == [1, 2, 5]
    assert bodies_of(store.read_all()) == [5]
    store.settle(*found)
    store.commit()
    assert len(store.segments()) == 1


@pytest.mark.parametrize("holds", [False, True])
@pytest.mark.parametrize("room", range(0, 700, 20))
def test_a_crash_after_a_refused_batch_does_not_replay_its_records(room: int, holds: bool) -> None:
    """The refused batch started a journal file and moved a message to a segment.

    Its rollback deleted the file and truncated the segment, but the crash undoes the deletion.
    """
    disk = FakeDisk()
    holding = PinnedDisk(disk)
    store = SegmentStore(disk)
    _, store.journal, store.files = open_directory(holding, SEED, 100)
    store.logs = {queue_id: store.journal.open_queue(queue_id) for queue_id in (1, 2)}
    early = store.put(0)
    store.commit()
    store.move(early)
    gone = store.publish(b"gone" + bytes(100), 2)
    store.commit()
    moved = store.put(1)
    store.commit()
    store.settle(*gone)
    store.move(moved)
    store.publish(b"new", 2)
    disk.capacity_bytes += room - disk.free_bytes()
    if holds:
        holding.hold()
    batch = take(store.journal)
    assert batch.starts_file
    assert batch.snapshot is not None
    assert batch.segments
    try:
        store.files.write(batch)
    except DiskFullError:
        store.journal.on_disk_full("no room")
    disk.crash()
    disk.capacity_bytes = 1 << 40
    again = SegmentStore(disk)
    found = [entry.index for entry in again.recovered.messages.get(1, [])]
    assert again.recovered.problems == []
    assert len(found) + len(again.read_all()) == 2


def test_a_segment_of_unacked_messages_is_not_scheduled_for_reading() -> None:
    store = SegmentStore(FakeDisk())
    out = store.put(1, 2)
    store.move(store.put(3, 4))
    store.commit()
    (unread,) = store.backlog.segments
    store.backlog.insert_unacked(WRITER, out)
    assert len(store.backlog.segments) == 2
    assert store.backlog.unread_segments() == [unread]
