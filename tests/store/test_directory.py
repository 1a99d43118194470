"""The file operations that startup and journal batches perform on the data directory."""

import pytest

from amqbroker.errors import DiskError, DiskFullError
from amqbroker.message import Entry
from amqbroker.store.directory import DAMAGED_SUFFIX, open_directory, read_directory
from amqbroker.store.format.mark import MARK_NAME, MARK_NEW_NAME, read_mark
from amqbroker.store.format.records import (
    FILE_HEADER_BYTES,
    SNAPSHOT_NAMES,
    SNAPSHOT_NEW_NAME,
    journal_name,
)
from amqbroker.store.format.segment_file import SegmentWriter, segment_name
from amqbroker.store.pinned_disk import PinnedDisk
from amqbroker.store.recovery.inspect import inspect_directory
from amqbroker.store.recovery.salvage import NEEDS_REPAIR_NAME
from tests.support.store.fake_disk import FakeDisk, FakeFile
from tests.support.store.journal import SEED, Store, bodies, commit, make_message, take


def filled() -> FakeDisk:
    """Return a disk with two messages in journal file 1."""
    disk = FakeDisk()
    store = Store(disk)
    store.publish(b"a", 1)
    store.commit()
    store.publish(b"b", 1)
    store.commit()
    return disk


def test_each_startup_begins_a_new_journal_file() -> None:
    disk = filled()
    store = Store(disk)
    assert disk.names() == [journal_name(1), journal_name(2), MARK_NAME]
    assert len(disk.content(journal_name(2))) == FILE_HEADER_BYTES
    store.publish(b"c", 1)
    store.commit()
    disk.crash()
    assert bodies(Store(disk).recovered) == {1: [b"a", b"b", b"c"]}


@pytest.mark.parametrize("kept_changes", range(16))
def test_a_crash_during_file_deletion_resurrects_no_settled_message(kept_changes: int) -> None:
    """Journal file 2 settles the message in file 1, so file 1 must be deleted first."""
    disk = FakeDisk()
    store = Store(disk)
    store.publish(b"a", 1)
    store.commit()
    store = Store(disk)
    store.settle(*store.recovered.messages[1])
    first = disk.content(journal_name(1))
    store.journal.stop([])
    store.commit()
    disk.crash()
    disk.put(journal_name(1), first)  # a crash can undo the file's deletion
    again = Store(disk)
    again.journal.define(b"key", b"value")
    batch = take(again.journal)
    assert batch.deletable_files == [1, 2]
    again.files.write(batch)
    disk.crash(kept_changes=kept_changes)
    recovered = Store(disk).recovered
    assert recovered.messages == {}
    assert recovered.problems == []


def test_empty_journal_files_of_earlier_runs_are_deleted() -> None:
    disk = filled()
    for number in (2, 3, 4):
        Store(disk)
        assert disk.names() == [journal_name(1), journal_name(number), MARK_NAME]


def repaired(disk: FakeDisk) -> Store:
    """Start, replace the files of a damaged journal as a node does, and start again."""
    store = Store(disk)
    assert store.recovered.has_journal_damage()
    store.journal.rewrite([each for line in store.recovered.messages.values() for each in line])
    store.commit()
    return Store(disk)


def test_a_torn_tail_is_truncated_and_reported_only_once() -> None:
    disk = filled()
    data = disk.content(journal_name(1))
    disk.put(journal_name(1), data[:-1])
    store = Store(disk)
    torn = store.recovered.torn_tail
    assert torn is not None
    assert disk.content(journal_name(1)) == data[: torn.offset]
    assert bodies(store.recovered) == {1: [b"a"]}
    again = repaired(disk)
    assert again.recovered.torn_tail is None
    assert again.recovered.problems == []
    assert bodies(again.recovered) == {1: [b"a"]}


@pytest.mark.parametrize(
    "size", [0, 1, FILE_HEADER_BYTES - 1, FILE_HEADER_BYTES, FILE_HEADER_BYTES + 5]
)
def test_a_journal_file_torn_before_its_first_block_is_deleted(size: int) -> None:
    disk = filled()
    store = Store(disk)
    mark = disk.content(MARK_NAME)
    store.publish(b"c", 1)
    store.commit()
    disk.put(journal_name(2), disk.content(journal_name(2))[:size])
    disk.put(MARK_NAME, mark)
    store = Store(disk)
    assert disk.names() == [journal_name(1), journal_name(3), MARK_NAME]
    assert store.recovered.problems == []
    assert bodies(store.recovered) == {1: [b"a", b"b"]}


def test_an_entirely_unreadable_last_file_is_kept_as_damaged() -> None:
    disk = filled()
    data = b"?" * 100
    disk.put(journal_name(2), data)
    store = Store(disk)
    assert store.recovered.torn_tail is not None
    assert disk.names() == [
        journal_name(1),
        journal_name(2) + ".damaged",
        journal_name(3),
        MARK_NAME,
    ]
    assert disk.content(journal_name(2) + ".damaged") == data


def test_a_damaged_middle_file_is_kept_and_reported_until_it_is_repaired() -> None:
    disk = filled()
    disk.put(journal_name(2), b"?" * 100)
    disk.put(journal_name(3), b"")
    assert [problem.file for problem in Store(disk).recovered.problems] == [journal_name(2)]
    assert repaired(disk).recovered.problems == []
    assert disk.content(journal_name(2) + ".damaged") == b"?" * 100


def test_a_partial_snapshot_is_deleted_at_startup() -> None:
    disk = filled()
    disk.put(SNAPSHOT_NEW_NAME, b"half")
    Store(disk)
    assert SNAPSHOT_NEW_NAME not in disk.names()


def test_a_missing_newest_journal_file_is_reported() -> None:
    disk = filled()
    store = Store(disk)
    store.publish(b"c", 1)
    store.commit()
    disk.delete(journal_name(2))
    expected = [
        "journal.last, offset 0: journal-000000000002 was the newest file and is missing: data "
        "is lost"
    ]
    assert [str(problem) for problem in inspect_directory(disk).problems] == expected
    recovered = Store(disk).recovered
    assert [str(problem) for problem in recovered.problems] == expected
    assert bodies(recovered) == {1: [b"a", b"b"]}
    # The missing file's name is not reused, so the file can still be restored.
    assert disk.names() == [journal_name(1), journal_name(3), MARK_NAME, NEEDS_REPAIR_NAME]
    assert repaired(disk).recovered.problems == []


def test_the_loss_of_the_only_journal_file_is_reported() -> None:
    disk = filled()
    disk.delete(journal_name(1))
    assert [str(problem) for problem in Store(disk).recovered.problems] == [
        "journal.last, offset 0: journal-000000000001 was the newest file and is missing: data "
        "is lost"
    ]


@pytest.mark.parametrize("stops", [False, True])
@pytest.mark.parametrize("gone", [2, 3])
def test_missing_oldest_journal_files_are_reported(gone: int, stops: bool) -> None:
    """Files that the broker itself deleted are not reported."""
    disk = FakeDisk()
    store = Store(disk, file_bytes_max=200)
    store.settle(*store.publish(bytes(200), 1))
    (first,) = store.publish(bytes(200), 1)
    store.commit()
    for _ in range(4):
        store.publish(bytes(200), 1)
        store.commit()
    store.settle(first)
    if stops:
        store.journal.stop([])
    store.commit()
    assert disk.names()[:4] == [*SNAPSHOT_NAMES, journal_name(2), journal_name(3)]
    disk.crash(kept_changes=~0)
    assert Store(disk, file_bytes_max=200).recovered.problems == []
    for number in range(2, gone + 1):
        disk.delete(journal_name(number))
    expected = [
        "journal.last, offset 0: journal-000000000002 was the oldest file and is missing: data "
        "is lost"
    ]
    assert [str(problem) for problem in inspect_directory(disk).problems] == expected
    assert [str(problem) for problem in Store(disk).recovered.problems] == expected
    assert repaired(disk).recovered.problems == []


def test_deleted_journal_files_are_not_reported_missing_if_a_full_disk_refused_the_new_mark(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    disk = FakeDisk()
    store = Store(disk, file_bytes_max=200)
    entries = store.publish(bytes(200), 1)
    store.commit()
    for _ in range(3):
        store.publish(bytes(200), 1)
        store.commit()
    store.settle(*entries)
    create = disk.create

    def create_or_not(name: str) -> FakeFile:
        if name == MARK_NEW_NAME:
            raise DiskFullError(f"cannot create {name}")
        return create(name)

    with monkeypatch.context() as patch:
        patch.setattr(disk, "create", create_or_not)
        store.commit()
    assert journal_name(1) not in disk.names()
    assert MARK_NAME not in disk.names()
    disk.crash(kept_changes=~0)
    assert Store(disk).recovered.problems == []


def test_a_last_file_truncated_to_its_header_is_reported() -> None:
    disk = filled()
    store = Store(disk)
    store.publish(b"c", 1)
    store.commit()
    disk.put(journal_name(2), disk.content(journal_name(2))[:FILE_HEADER_BYTES])
    expected = [
        "journal.last, offset 0: blocks up to 3 were synced, but the journal files end with"
        " block 2: data is lost"
    ]
    assert [str(problem) for problem in inspect_directory(disk).problems] == expected
    assert [str(problem) for problem in Store(disk).recovered.problems] == expected


def test_truncation_at_a_block_boundary_is_detected_after_a_clean_stop() -> None:
    disk = filled()
    store = Store(disk)
    for body in (b"c", b"d"):
        store.publish(body, 1)
        store.commit()
    end = len(disk.content(journal_name(2)))
    store.journal.stop([])
    store.commit()
    assert read_directory(disk).clean
    disk.put(journal_name(2), disk.content(journal_name(2))[:end])
    recovered = read_directory(disk)
    assert [problem.file for problem in recovered.problems] == [MARK_NAME]
    assert not recovered.clean


def test_a_clean_stop_record_is_ignored_if_a_later_file_is_missing() -> None:
    disk = filled()
    store = Store(disk)
    store.journal.stop([])
    store.commit()
    store = Store(disk)
    assert store.recovered.clean
    store.publish(b"c", 1)
    store.commit()
    disk.delete(journal_name(3))
    recovered = Store(disk).recovered
    assert len(recovered.problems) == 1
    assert not recovered.clean


def test_damage_to_the_last_synced_block_is_reported_as_data_loss() -> None:
    disk = filled()
    store = Store(disk)
    for body in (b"c", b"d"):
        store.publish(body, 1)
        store.commit()
    data = bytearray(disk.content(journal_name(2)))
    data[-1] ^= 1
    disk.put(journal_name(2), bytes(data))
    assert len(inspect_directory(disk).problems) == 2
    # An earlier startup was interrupted while it copied the damaged file.
    disk.put(journal_name(2) + ".damaged", b"half")
    recovered = Store(disk).recovered
    assert bodies(recovered) == {1: [b"a", b"b", b"c"]}
    assert [str(problem) for problem in recovered.problems] == [
        "journal.last, offset 0: blocks up to 4 were synced, but the journal files end with"
        " block 3: data is lost"
    ]
    torn = recovered.torn_tail
    assert torn is not None
    assert torn.description.startswith("the records of a block are damaged; the last ")
    assert disk.content(journal_name(2) + ".damaged") == data
    assert repaired(disk).recovered.problems == []


def test_any_flipped_bit_in_synced_data_is_reported_as_damage() -> None:
    """It is not mistaken for a torn write."""
    disk = filled()
    store = Store(disk)
    for body in (b"c", b"d"):
        store.publish(body, 1)
        store.commit()
    content = disk.content(journal_name(2))
    for position in range(len(content)):
        data = bytearray(content)
        data[position] ^= 1 << position % 8
        disk.put(journal_name(2), bytes(data))
        assert read_directory(disk).problems, position


def test_losing_the_journal_mark_and_unsynced_data_is_not_reported_as_damage() -> None:
    disk = filled()
    store = Store(disk)
    for body in (b"c", b"d"):
        store.publish(body, 1)
        store.commit()
    before = disk.content(MARK_NAME)
    store.settle(store.recovered.messages[1][0])
    batch = store.commit()
    assert batch is not None
    assert not batch.sync
    assert disk.content(MARK_NAME) == before
    disk.crash(overwrites=False)
    assert disk.content(MARK_NAME) != before
    recovered = Store(disk).recovered
    assert recovered.problems == []
    assert bodies(recovered) == {1: [b"a", b"b", b"c", b"d"]}


def test_the_journal_mark_is_recreated_per_file_and_otherwise_overwritten() -> None:
    disk = filled()
    store = Store(disk)
    costs = []
    for _ in range(3):
        store.publish(b"c", 1)
        before = disk.calls
        store.commit()
        costs.append(disk.calls - before)
    assert costs[0] > costs[1] == costs[2] == 3


def test_the_journal_mark_update_can_be_deferred_past_a_batch() -> None:
    disk = filled()
    store = Store(disk)
    store.publish(b"c", 1)
    store.commit()
    before = disk.content(MARK_NAME)
    store.publish(b"d", 1)
    batch = take(store.journal)
    store.files.write(batch, update_mark=False)
    assert disk.content(MARK_NAME) == before
    store.files.mark()
    mark = read_mark(disk.content(MARK_NAME))
    assert mark is not None
    assert mark.sequence == batch.sequence


@pytest.mark.parametrize("size", [0, FILE_HEADER_BYTES - 1, FILE_HEADER_BYTES + 1, 63, 65])
def test_a_journal_mark_of_the_wrong_size_is_reported(size: int) -> None:
    disk = filled()
    disk.put(MARK_NAME, (disk.content(MARK_NAME) + b"?")[:size])
    expected = ["journal.last, offset 0: damaged, so missing journal files cannot be detected"]
    assert [str(problem) for problem in inspect_directory(disk).problems] == expected
    assert [str(problem) for problem in Store(disk).recovered.problems] == expected
    assert Store(disk).recovered.problems == []


def test_a_missing_journal_mark_is_not_reported() -> None:
    disk = filled()
    disk.delete(MARK_NAME)
    recovered = Store(disk).recovered
    assert recovered.problems == []
    assert bodies(recovered) == {1: [b"a", b"b"]}


def test_a_batch_succeeds_when_the_journal_mark_does_not_fit() -> None:
    disk = filled()
    store = Store(disk)
    store.publish(b"c", 1)
    batch = take(store.journal)
    used = disk.capacity_bytes - disk.free_bytes()
    disk.capacity_bytes = used + sum(map(len, batch.chunks)) + FILE_HEADER_BYTES - 1
    store.files.write(batch)
    store.journal.synced(batch.position)
    assert MARK_NEW_NAME in disk.names()
    disk.capacity_bytes *= 2
    store.publish(b"d", 1)
    store.commit()
    assert MARK_NEW_NAME not in disk.names()
    recovered = read_directory(disk)
    assert recovered.problems == []
    assert (recovered.marked_number, recovered.marked_sequence) == (2, 4)


def test_startup_leaves_unrelated_files_alone() -> None:
    disk = filled()
    disk.put("notes.txt", b"mine")
    Store(disk)
    assert disk.content("notes.txt") == b"mine"


def test_a_write_error_at_startup_raises_disk_error(monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(_file: FakeFile, _chunks: list[bytes]) -> None:
        raise DiskError(f"cannot write to {journal_name(1)}: Input/output error")

    monkeypatch.setattr(FakeFile, "write", fail)
    with pytest.raises(DiskError, match=f"cannot write to {journal_name(1)}: Input/output"):
        Store(FakeDisk())


def test_a_new_file_and_a_snapshot_replace_fully_settled_files() -> None:
    disk = FakeDisk()
    store = Store(disk, file_bytes_max=100)
    store.journal.define(b"a", b"1")
    passing = store.publish(bytes(100), 1)
    store.commit()
    store.settle(*passing)
    store.publish(b"stays", 1)
    store.commit()
    assert disk.names() == [*SNAPSHOT_NAMES, journal_name(2), MARK_NAME]
    disk.crash(kept_changes=255)
    recovered = Store(disk).recovered
    assert recovered.definitions == {b"a": b"1"}
    assert bodies(recovered) == {1: [b"stays"]}


def test_unsynced_settlements_are_synced_before_a_new_file_is_started() -> None:
    disk = FakeDisk()
    store = Store(disk, file_bytes_max=230)
    entries = store.publish(bytes(50), 1) + store.publish(b"stays", 1)
    store.commit()
    store.settle(entries[0])
    batch = store.commit()
    assert batch is not None
    assert not batch.sync
    store.publish(b"next file", 1)
    batch = store.commit()
    assert batch is not None
    assert batch.starts_file
    disk.crash()
    recovered = Store(disk).recovered
    assert bodies(recovered) == {1: [b"stays", b"next file"]}
    assert recovered.problems == []


def test_a_failed_write_is_not_retried() -> None:
    disk = FakeDisk()
    store = Store(disk)
    store.publish(b"a", 1)
    batch = take(store.journal)
    disk.fail_at_call = disk.calls + 1
    with pytest.raises(DiskError, match="Input/output error"):
        store.files.write(batch)
    disk.fail_at_call = 0
    with pytest.raises(DiskError, match="the journal has already failed: cannot write to journal-"):
        store.files.write(batch)
    disk.crash(kept_bytes=1000)
    recovered = Store(disk).recovered
    assert bodies(recovered) == {}
    assert recovered.torn_tail is not None


def test_messages_of_any_size_survive_a_crash() -> None:
    disk = FakeDisk()
    store = Store(disk)
    sizes = [0, 1, 1000, 65535, 65536, 65537, 262144, 1000000]
    for size in sizes:
        store.publish(b"%d" % (size % 10) * size, 1, 2)
    store.commit()
    disk.crash()
    recovered = Store(disk).recovered
    expected = [make_message(b"%d" % (size % 10) * size).body for size in sizes]
    assert bodies(recovered) == {1: expected, 2: expected}


def with_a_segment() -> FakeDisk:
    """A disk whose only segment holds two messages."""
    disk = FakeDisk()
    store = Store(disk)
    entries = store.publish(b"a", 1) + store.publish(b"b", 1)
    store.commit()
    store.logs[1].backlog.append(SegmentWriter(), entries)
    store.logs[1].moved_to_segment(entries)
    store.commit()
    return disk


def test_a_missing_segment_is_reported_at_startup() -> None:
    disk = with_a_segment()
    assert Store(disk).recovered.problems == []
    disk.delete(segment_name(1, 1))
    assert [str(problem) for problem in Store(disk).recovered.problems] == [
        "queues/1-1.seg, offset 0: missing, with 2 messages"
    ]


def test_a_truncated_segment_is_reported_at_startup() -> None:
    disk = with_a_segment()
    name = segment_name(1, 1)
    size = len(disk.content(name))
    disk.put(name, disk.content(name)[:-1])
    assert [str(problem) for problem in Store(disk).recovered.problems] == [
        f"queues/1-1.seg, offset {size - 1}: the file is truncated: expected {size} bytes"
    ]
    assert name in disk.names()


def test_appending_to_a_truncated_segment_fails() -> None:
    disk = FakeDisk()
    store = Store(disk)
    for body in (b"a", b"b"):
        entries = store.publish(body, 1)
        store.logs[1].backlog.append(SegmentWriter(), entries)
        store.logs[1].moved_to_segment(entries)
        if body == b"a":
            store.commit()
            disk.put(segment_name(1, 1), b"")
    with pytest.raises(DiskError, match=r"queues/1-1\.seg is truncated"):
        store.commit()


def damage_first_file(disk: FakeDisk) -> bytes:
    """Write three messages, flip a bit in the middle of the journal file, and return its bytes."""
    store = Store(disk)
    for body in (b"a", b"b", b"c"):
        store.publish(body, 1)
        store.commit()
    data = bytearray(disk.content(journal_name(1)))
    data[(FILE_HEADER_BYTES + len(data)) // 2] ^= 1
    disk.put(journal_name(1), bytes(data))
    return bytes(data)


@pytest.mark.parametrize("holds", [False, True])
def test_a_damaged_journal_file_is_renamed_instead_of_deleted(holds: bool) -> None:
    fake = FakeDisk()
    data = damage_first_file(fake)
    disk = PinnedDisk(fake)
    recovered, journal, files = open_directory(disk, SEED, 40)
    if holds:
        disk.hold()
    log = journal.open_queue(1)
    for entry in recovered.messages[1]:
        log.settle(entry)
    log.append(Entry(make_message(b"d"), 1, log.next_index))
    commit(journal, files)
    assert (journal_name(1) in fake.names()) == holds
    disk.release()
    assert journal_name(1) not in fake.names()
    assert fake.content(journal_name(1) + DAMAGED_SUFFIX) == data


def test_a_batch_that_a_snapshot_covers_is_not_rolled_back(monkeypatch: pytest.MonkeyPatch) -> None:
    """The disk fills up after the snapshot is written, when an obsolete damaged file is renamed."""
    disk = FakeDisk()
    damage_first_file(disk)
    recovered, journal, files = open_directory(disk, SEED, 40)
    log = journal.open_queue(1)
    for entry in recovered.messages[1]:
        log.settle(entry)
    log.append(Entry(make_message(b"d"), 1, log.next_index))
    journal.define(b"key", b"value")
    batch = take(journal)
    rename = disk.rename

    def rename_or_not(old: str, new: str) -> None:
        if new.endswith(DAMAGED_SUFFIX):
            raise DiskFullError(f"cannot rename {old}")
        rename(old, new)

    monkeypatch.setattr(disk, "rename", rename_or_not)
    with pytest.raises(DiskError, match="cannot rename") as caught:
        files.write(batch)
    assert not isinstance(caught.value, DiskFullError)
    disk.crash()
    after = Store(disk).recovered
    assert after.definitions == {b"key": b"value"}
    assert bodies(after) == {1: [b"d"]}
