"""The journal: batching, confirmation and the deletion of old files."""

import pytest

from amqbroker.message import PENDING, SETTLED, VOLATILE, WRITTEN, Entry
from amqbroker.store.format.records import (
    JOURNAL_MAGIC,
    file_header,
)
from amqbroker.store.journal.journal import PENDING_RANGES_MAX, Batch, Journal
from amqbroker.store.journal.queue_log import QueueLog
from tests.store.decoding import records_of
from tests.support.store.fake_disk import FakeDisk
from tests.support.store.journal import Store, bodies, make_message, take
from tests.support.store.replay import recover_from_bytes
from tests.support.store.segments import SegmentStore


def append(log: QueueLog, body: bytes = b"body") -> Entry:
    entry = Entry(make_message(body), log.queue_id, log.next_index)
    log.append(entry)
    return entry


def settle_all(log: QueueLog, entries: list[Entry]) -> None:
    for entry in entries:
        log.settle(entry)


def write(journal: Journal) -> Batch:
    batch = take(journal)
    journal.synced(batch.position)
    return batch


def test_publish_numbers_are_written_in_the_same_batch_as_their_messages() -> None:
    """A publish that is resent after a crash is therefore stored once."""
    disk = FakeDisk()
    store = Store(disk)
    store.publish(b"1", 1)
    store.journal.numbers.advance(1, 7, 3)
    store.commit()
    assert Store(disk).recovered.numbers == {1: {7: 3}}


def test_a_new_journal_has_nothing_to_write() -> None:
    journal = Journal()
    assert (journal.position, journal.synced_position, journal.pending_bytes) == (1, 0, 0)
    assert not journal.due(0.0)
    assert journal.deadline() is None
    assert journal.take_batch() is None
    assert journal.position == 1


def test_an_entry_is_durable_when_its_position_is_synced() -> None:
    journal = Journal()
    log = journal.open_queue(1)
    entry = Entry(make_message(), 1, 0)
    assert log.append(entry) == 1
    assert entry.state == PENDING
    assert journal.due(0.0)
    batch = take(journal)
    assert (batch.position, batch.file_number, batch.sync, batch.starts_file) == (1, 1, True, False)
    assert (entry.state, entry.file) == (WRITTEN, 1)
    assert (journal.position, journal.synced_position) == (2, 0)
    assert log.append(Entry(make_message(), 1, 1)) == 2
    journal.synced(1)
    assert journal.synced_position == 1


def test_only_one_batch_is_in_flight_at_a_time() -> None:
    journal = Journal()
    log = journal.open_queue(1)
    append(log)
    take(journal)
    append(log)
    assert not journal.due(0.0)
    with pytest.raises(AssertionError, match="batch 1 is being written"):
        journal.take_batch()
    with pytest.raises(AssertionError, match="batch 2 synced, 1 taken"):
        journal.synced(2)
    journal.synced(1)
    assert journal.due(0.0)


def test_a_fanout_writes_its_body_once() -> None:
    journal = Journal()
    message = make_message(b"x" * 1000)
    for queue_id in (1, 2, 3):
        journal.open_queue(queue_id).append(Entry(message, queue_id, 0))
    batch = take(journal)
    assert sum(map(len, batch.chunks)) < 1200
    assert [record[1] for record in records_of(batch)] == [1, 2, 3]


def test_an_entry_settled_before_its_batch_is_not_written() -> None:
    journal = Journal()
    log = journal.open_queue(1)
    settled = append(log, b"settled")
    stays = append(log, b"stays")
    log.settle(settled)
    assert settled.state == SETTLED
    batch = take(journal)
    assert [record[5] for record in records_of(batch)] == [b"stays"]
    assert stays.state == WRITTEN


def test_a_fully_settled_batch_is_confirmed_without_a_write() -> None:
    journal = Journal()
    log = journal.open_queue(1)
    log.settle(append(log))
    assert journal.due(0.0)
    assert journal.take_batch() is None
    assert (journal.synced_position, journal.position) == (1, 2)
    assert journal.pending_bytes == 0
    assert not journal.due(0.0)


def test_settlements_of_written_entries_are_recorded_as_ranges() -> None:
    journal = Journal()
    log = journal.open_queue(1)
    entries = [append(log) for _ in range(5)]
    write(journal)
    settle_all(log, [entries[0], entries[1], entries[3]])
    batch = take(journal)
    assert records_of(batch) == [("settled", 1, 0, 1), ("settled", 1, 3, 3)]
    assert not batch.sync


def test_settled_ranges_are_merged_in_any_order() -> None:
    journal = Journal()
    log = journal.open_queue(1)
    entries = [append(log) for _ in range(8)]
    write(journal)
    settle_all(log, [entries[index] for index in (7, 1, 0, 3, 2, 6)])
    assert records_of(take(journal)) == [("settled", 1, 0, 3), ("settled", 1, 6, 7)]


def test_settling_an_entry_twice_writes_one_record() -> None:
    journal = Journal()
    log = journal.open_queue(1)
    entry = append(log)
    write(journal)
    log.settle(entry)
    log.settle(entry)
    assert records_of(take(journal)) == [("settled", 1, 0, 0)]


def test_settling_an_entry_that_was_never_appended_writes_nothing() -> None:
    journal = Journal()
    log = journal.open_queue(1)
    entry = Entry(make_message(), 1, 0)
    log.settle(entry)
    assert entry.state == VOLATILE
    assert journal.take_batch() is None


def test_a_batch_of_only_settlements_is_delayed() -> None:
    journal = Journal(settle_delay_s=0.05)
    log = journal.open_queue(1)
    entry = append(log)
    write(journal)
    log.settle(entry)
    assert journal.deadline() is None  # the delay starts at the next call of `due`
    assert not journal.due(10.0)
    assert journal.deadline() == pytest.approx(10.05)
    assert not journal.due(10.04)
    assert journal.due(10.06)
    write(journal)
    assert journal.deadline() is None
    assert not journal.due(10.07)


def test_many_settled_ranges_are_written_without_delay() -> None:
    journal = Journal()
    log = journal.open_queue(1)
    entries = [append(log) for _ in range(2 * PENDING_RANGES_MAX)]
    write(journal)
    settle_all(log, entries[0 : 2 * PENDING_RANGES_MAX - 2 : 2])
    assert not journal.due(0.0)
    log.settle(entries[-1])
    assert journal.due(0.0)


def test_delayed_settlements_do_not_delay_a_confirm() -> None:
    journal = Journal()
    log = journal.open_queue(1)
    written = append(log)
    write(journal)
    log.settle(written)
    log.settle(append(log))
    assert journal.due(0.0)
    assert journal.take_batch() is None
    assert journal.synced_position == 2
    assert not journal.due(0.01)
    assert journal.due(1.0)
    assert records_of(take(journal)) == [("settled", 1, 0, 0)]


def test_pending_settlements_join_the_next_batch_of_messages() -> None:
    journal = Journal()
    log = journal.open_queue(1)
    written = append(log)
    write(journal)
    log.settle(written)
    append(log)
    batch = take(journal)
    assert [record[0] for record in records_of(batch)] == ["message", "settled"]
    assert batch.sync


def test_definitions_precede_messages_in_a_batch() -> None:
    journal = Journal()
    log = journal.open_queue(1)
    append(log)
    assert journal.define(b"a", b"1") == 1
    assert journal.undefine(b"b") == 1
    batch = take(journal)
    definitions = ["define", "undefine"]
    assert [record[0] for record in records_of(batch)] == [*definitions, *definitions, "message"]
    assert batch.sync


def test_pending_bytes_counts_waiting_and_in_flight_data() -> None:
    journal = Journal()
    log = journal.open_queue(1)
    append(log, bytes(1000))
    first = journal.pending_bytes
    assert 1000 < first < 1200
    batch = take(journal)
    assert journal.pending_bytes == first
    append(log, bytes(500))
    journal.synced(batch.position)
    assert 500 < journal.pending_bytes < 700
    write(journal)
    assert journal.pending_bytes == 0


def test_a_broken_journal_never_confirms() -> None:
    journal = Journal()
    log = journal.open_queue(1)
    written = append(log)
    write(journal)
    lost = append(log)
    take(journal)
    append(log)
    journal.failed("no space")
    assert journal.broken
    assert journal.failure == "no space"
    assert journal.synced_position == 1
    late = Entry(make_message(), 1, 3)
    assert log.append(late) > journal.synced_position
    assert journal.define(b"a", b"1") > journal.synced_position
    settle_all(log, [written, lost, late])
    assert not journal.due(1e9)
    assert journal.deadline() is None
    assert journal.take_batch() is None
    assert journal.synced_position == 1
    assert journal.pending_bytes == 0


def test_a_full_journal_file_rolls_over_to_the_next() -> None:
    journal = Journal(file_bytes_max=100)
    log = journal.open_queue(1)
    append(log, bytes(100))
    assert not write(journal).starts_file
    append(log, b"next")
    batch = write(journal)
    assert batch.starts_file
    assert batch.file_number == 2
    assert batch.chunks[0] == file_header(JOURNAL_MAGIC, 2, bytes(8))
    assert [record[5] for record in records_of(batch)] == [b"next"]
    assert batch.deletable_files == []
    assert batch.snapshot is None


def test_the_first_batch_of_a_file_is_synced_even_with_only_settlements() -> None:
    journal = Journal(file_bytes_max=100)
    log = journal.open_queue(1)
    entry = append(log, bytes(100))
    append(log)
    write(journal)
    log.settle(entry)
    batch = write(journal)
    assert batch.starts_file
    assert batch.sync


def test_fully_settled_files_are_deleted_oldest_first() -> None:
    journal = Journal(file_bytes_max=100)
    log = journal.open_queue(1)
    entries = []
    for _ in range(3):
        entries.append(append(log, bytes(100)))
        write(journal)
    log.settle(entries[1])
    assert write(journal).deletable_files == []  # file 1 has a live entry, so file 2 stays too
    log.settle(entries[0])
    batch = write(journal)
    assert batch.deletable_files == [1, 2]
    assert batch.snapshot is not None


def test_the_current_journal_file_is_never_deleted() -> None:
    journal = Journal()
    log = journal.open_queue(1)
    settle_all(log, [append(log) for _ in range(3)])
    entry = append(log)
    write(journal)
    log.settle(entry)
    assert write(journal).deletable_files == []


def test_a_snapshot_contains_the_definitions_and_the_next_ids() -> None:
    journal = Journal(file_bytes_max=100)
    journal.define(b"kept", b"1")
    journal.define(b"gone", b"1")
    journal.undefine(b"gone")
    log = journal.open_queue(5)
    entry = append(log, bytes(100))
    write(journal)
    log.settle(entry)
    batch = write(journal)
    assert batch.deletable_files == [1]
    assert batch.sync  # the snapshot covers this batch
    recovered = recover_from_bytes(b"".join(batch.snapshot), [])
    assert recovered.definitions == {b"kept": b"1"}
    assert recovered.next_index == {5: 1}
    assert recovered.next_queue_id == 6
    assert recovered.snapshot_sequence == 3
    assert recovered.sequence == 3


def test_a_batch_that_writes_a_snapshot_is_synced() -> None:
    journal = Journal(file_bytes_max=140)
    log = journal.open_queue(1)
    entry = append(log, bytes(100))
    write(journal)
    append(log)
    write(journal)
    log.settle(entry)
    batch = write(journal)
    assert not batch.starts_file
    assert batch.snapshot is not None
    assert batch.sync


def test_a_queue_id_is_not_reused_after_its_files_are_deleted() -> None:
    journal = Journal(file_bytes_max=100)
    log = journal.open_queue(7)
    append(log, bytes(100))
    write(journal)
    log.close()
    journal.undefine(b"queue 7")
    assert recover_from_bytes(b"".join(write(journal).snapshot), []).next_queue_id == 8


def test_a_snapshot_is_written_only_to_delete_files_not_yet_covered() -> None:
    journal = Journal(file_bytes_max=100)
    log = journal.open_queue(1)
    stays = append(log, bytes(100))
    write(journal)  # file 1
    goes = append(log, bytes(100))
    write(journal)  # file 2
    log.settle(stays)
    batch = write(journal)  # file 3
    assert (batch.deletable_files, batch.snapshot is None) == ([1], False)
    assert batch.sync
    assert batch.starts_file
    log.settle(goes)
    batch = write(journal)
    assert (batch.deletable_files, batch.snapshot is None) == ([2], True)


def test_deleting_a_queue_makes_its_journal_files_deletable() -> None:
    journal = Journal(file_bytes_max=100)
    log = journal.open_queue(1)
    delivered = append(log, bytes(100))
    write(journal)
    append(log, bytes(100))
    write(journal)
    waiting = append(log)
    log.settle(delivered)
    log.close()
    journal.undefine(b"queue 1")
    log.settle(waiting)
    batch = write(journal)
    assert batch.deletable_files == [1, 2]
    assert journal.take_batch() is None


def test_settlements_after_a_queue_is_deleted_write_nothing() -> None:
    journal = Journal()
    log = journal.open_queue(1)
    entries = [append(log) for _ in range(3)]
    write(journal)
    log.close()
    settle_all(log, entries)
    assert not journal.due(1e9)
    assert journal.take_batch() is None


def test_entries_of_a_queue_deleted_before_their_batch_pin_no_file() -> None:
    journal = Journal(file_bytes_max=100)
    log = journal.open_queue(1)
    append(log, bytes(100))
    log.close()
    write(journal)
    journal.define(b"a", b"1")
    assert write(journal).deletable_files == [1]


def test_a_recovered_queue_continues_its_indexes_and_settles_old_entries() -> None:
    disk = FakeDisk()
    store = Store(disk)
    store.publish(b"a", 1)
    store.publish(b"b", 1)
    store.commit()
    again = Store(disk)
    log = again.logs[1]
    assert log.next_index == 2
    assert again.journal.next_queue_id == 4
    again.settle(*again.recovered.messages[1])
    batch = again.commit()
    assert batch is not None
    assert batch.deletable_files == [1]
    assert bodies(Store(disk).recovered) == {}


def test_recovered_messages_of_unopened_queues_are_dropped() -> None:
    disk = FakeDisk()
    store = Store(disk)
    store.journal.open_queue(9)
    log = store.journal.open_queue(8)
    append(log)
    append(log)
    store.publish(b"claimed", 1)
    store.commit()
    recovered = Store(disk, queue_ids=(1, 2, 3))
    assert recovered.journal.drop_unopened_queues() == 2
    assert recovered.journal.drop_unopened_queues() == 0
    recovered.settle(*recovered.recovered.messages[1])
    batch = recovered.commit()
    assert batch is not None
    assert batch.deletable_files == [1]


def test_a_clean_stop_writes_a_final_synced_batch() -> None:
    journal = Journal()
    log = journal.open_queue(1)
    entries = [append(log) for _ in range(4)]
    write(journal)
    log.settle(entries[0])
    for entry in entries:
        entry.redelivered = True
    assert journal.stop(entries) == 2
    assert journal.due(0.0)
    batch = take(journal)
    assert batch.sync
    assert records_of(batch) == [
        ("settled", 1, 0, 0),
        ("redelivered", 1, 1, 3),
        ("stopped",),
    ]
    journal.synced(2)
    assert not journal.due(0.0)


def test_a_queue_log_cannot_be_opened_twice() -> None:
    journal = Journal()
    journal.open_queue(1)
    with pytest.raises(AssertionError, match="queue 1 is open"):
        journal.open_queue(1)


def test_an_index_is_not_reused_after_all_files_of_its_queue_are_deleted() -> None:
    disk = FakeDisk()
    store = Store(disk, file_bytes_max=100)
    store.settle(*store.publish(b"never written", 1))
    old = store.publish(bytes(100), 1)
    store.commit()
    store.settle(*old)
    store.publish(bytes(100), 2)
    batch = store.commit()
    assert batch is not None
    assert batch.deletable_files == [1]
    assert Store(disk).logs[1].next_index == 2


def test_settlements_skipped_by_a_segment_only_batch_are_written_later() -> None:
    """A batch that only writes transient messages to a segment writes nothing to the journal."""
    disk = FakeDisk()
    store = SegmentStore(disk)
    (old,) = store.publish(b"old", 2)
    store.commit()
    store.settle(old, *store.publish(b"never written", 2))
    store.move(store.put(1, transient=True))
    batch = store.commit()
    assert batch is not None
    assert batch.chunks == []
    assert not store.journal.due(1.0)
    assert store.journal.due(2.0)
    store.commit()
    assert not any(bodies(Store(disk).recovered).values())


def test_a_remote_definition_change_is_delayed_until_the_next_batch() -> None:
    journal = Journal(settle_delay_s=0.05)
    journal.begin_remote_changes()
    journal.define(b"first", b"1")
    journal.end_remote_changes()
    assert not journal.due(10.0)
    # It does not advance the barrier position.
    assert journal.barrier_position() == journal.synced_position
    assert journal.deadline() == pytest.approx(10.05)
    assert journal.due(10.06)
    journal.define(b"second", b"2")
    assert journal.due(10.0)
    assert journal.barrier_position() == journal.position
    write(journal)
    assert not journal.due(11.0)
    assert journal.deadline() is None


def test_only_the_committed_changes_of_definitions_are_forgotten_in_one_pass() -> None:
    class Positions(dict):
        pass_count = 0

        def __iter__(self):
            self.pass_count += 1
            return super().__iter__()

    journal = Store(FakeDisk()).journal
    journal.change_positions = Positions({b"a": 1, b"b": 2, b"c": 2, b"d": 3})
    journal.forget_committed_changes(2)
    assert journal.change_positions.pass_count == 1
    assert list(journal.change_positions) == [b"d"]
