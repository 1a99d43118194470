"""However the files are damaged, recovery returns only data that was actually written."""

import pytest

from amqbroker.errors import DiskError
from amqbroker.message import WRITTEN, Entry
from amqbroker.store.directory import read_directory
from amqbroker.store.format.mark import MARK_NAME
from amqbroker.store.format.records import (
    DELIVERIES,
    FILE_HEADER_BYTES,
    JOURNAL_MAGIC,
    REDELIVERED_RANGES,
    SETTLED_RANGES,
    SNAPSHOT_COPY_NAME,
    SNAPSHOT_MAGIC,
    SNAPSHOT_NAME,
    SNAPSHOT_NAMES,
    BlockWriter,
    file_header,
    header_crc,
    journal_name,
)
from amqbroker.store.journal.local_records import local_key
from amqbroker.store.recovery.inspect import inspect_directory
from amqbroker.store.recovery.replay import Recovered
from tests.support.store.fake_disk import FakeDisk
from tests.support.store.journal import SEED, Store, bodies, make_message
from tests.support.store.keys import flipped
from tests.support.store.replay import recover_from_bytes


def recover(disk: FakeDisk) -> Recovered:
    return read_directory(disk)


def test_an_empty_directory_recovers_an_empty_state() -> None:
    recovered = recover_from_bytes(None, [])
    assert recovered.messages == {}
    assert recovered.definitions == {}
    assert recovered.next_queue_id == 1
    assert not recovered.clean


def test_messages_are_recovered_in_index_order_with_their_metadata() -> None:
    disk = FakeDisk()
    store = Store(disk)
    entries = store.publish(b"a", 1, 2) + store.publish(b"b", 1)
    store.commit()
    store.publish(b"c", 1)
    store.settle(entries[1])
    store.commit()
    recovered = recover(disk)
    assert bodies(recovered) == {1: [b"a", b"b", b"c"]}
    first = recovered.messages[1][0]
    assert (first.queue_id, first.index, first.state, first.file) == (1, 0, WRITTEN, 1)
    assert first.message.address == b"\x00\x03key"
    assert first.message.header == b"header"
    assert first.message.persistent
    assert recovered.next_index == {1: 3, 2: 1}
    assert recovered.next_queue_id == 3
    assert recovered.live == {1: {1: 3}}


def test_a_fanout_is_recovered_as_one_shared_message() -> None:
    disk = FakeDisk()
    store = Store(disk)
    store.publish(b"a", 1, 2)
    store.commit()
    recovered = recover(disk)
    assert recovered.messages[1][0].message is recovered.messages[2][0].message


def test_replaced_and_deleted_definitions_are_listed_unless_they_are_local() -> None:
    disk = FakeDisk()
    store = Store(disk)
    for value in (b"1", b"1", b"2"):
        store.journal.define(b"a", value)
        store.journal.define(local_key("record"), value)
        store.commit()
    store.journal.undefine(b"a")
    store.commit()
    assert recover(disk).superseded_definitions == [(b"a", b"1"), (b"a", b"2")]


def test_the_last_record_of_each_definition_wins() -> None:
    disk = FakeDisk()
    store = Store(disk)
    store.journal.define(b"a", b"1")
    store.journal.define(b"b", b"1")
    store.commit()
    store.journal.define(b"a", b"2")
    store.journal.undefine(b"b")
    store.commit()
    assert recover(disk).definitions == {b"a": b"2"}


def test_a_tail_torn_at_any_byte_is_truncated_to_the_last_whole_block() -> None:
    disk = FakeDisk()
    store = Store(disk)
    ends = [FILE_HEADER_BYTES]
    for number in range(3):
        store.publish(b"%d" % number, 1)
        store.commit()
        ends.append(len(disk.content(journal_name(1))))
    data = disk.content(journal_name(1))
    for size in range(len(data) + 1):
        recovered = recover_from_bytes(None, [(1, data[:size])])
        whole = sum(end <= size for end in ends) - 1
        expected = [b"%d" % number for number in range(whole)]
        assert bodies(recovered).get(1, []) == expected, size
        assert recovered.problems == []
        torn = recovered.torn_tail
        if size in (0, *ends):
            assert torn is None, size
        else:
            assert torn is not None, size
            assert torn.file == journal_name(1)
            assert torn.offset == (ends[whole] if whole >= 0 else 0)


def test_a_definition_is_recovered_atomically_from_a_torn_tail() -> None:
    disk = FakeDisk()
    store = Store(disk)
    store.journal.define(b"key", b"1")
    store.commit()
    data = disk.content(journal_name(1))
    # Definitions are written twice.
    length = (len(data) - FILE_HEADER_BYTES) // 2
    for size in range(len(data) + 1):
        recovered = recover_from_bytes(None, [(1, data[:size])])
        assert recovered.problems == []
        is_there = size >= FILE_HEADER_BYTES + length
        assert recovered.definitions == ({b"key": b"1"} if is_there else {})


def test_trailing_zeros_are_treated_as_a_torn_tail() -> None:
    disk = FakeDisk()
    store = Store(disk)
    store.publish(b"a", 1)
    store.commit()
    size = len(disk.content(journal_name(1)))
    recovered = recover_from_bytes(None, [(1, disk.content(journal_name(1)) + bytes(5000))])
    assert bodies(recovered) == {1: [b"a"]}
    assert recovered.torn_tail is not None
    assert recovered.torn_tail.offset == size
    assert "the last 5000 bytes are cut off" in recovered.torn_tail.description


def build_folder() -> FakeDisk:
    """Return a disk with two journal files of several blocks each.

    An older journal file has been deleted, and its definitions are in a snapshot.
    """
    disk = FakeDisk()
    store = Store(disk, file_bytes_max=400)
    store.journal.define(b"queue", b"durable")
    early = store.publish(b"early", 1)
    store.commit()
    while store.commit() is not None or len(disk.names()) == 2:
        store.settle(*early)
        early = store.publish(b"passing", 1)
        if journal_name(1) not in disk.names():
            break
    for number in range(8):
        store.publish(b"stays %d" % number, 1, 2)
        store.commit()
    return disk


@pytest.mark.long
def test_any_flipped_bit_is_reported_and_never_served() -> None:
    disk = build_folder()
    disk.delete(SNAPSHOT_COPY_NAME)
    names = disk.names()
    assert names[0] == SNAPSHOT_NAME
    assert len(names) >= 3
    sound = bodies(recover(disk))
    assert sum(map(len, sound.values())) >= 16
    for name in names:
        original = disk.content(name)
        for position in range(len(original)):
            damaged = bytearray(original)
            damaged[position] ^= 1 << position % 8
            disk.put(name, bytes(damaged))
            if name == SNAPSHOT_NAME:
                with pytest.raises(DiskError, match=r"^definitions, offset [0-9]+: "):
                    recover(disk)
                continue
            recovered = recover(disk)
            reports = [*recovered.problems]
            if recovered.torn_tail is not None:
                reports.append(recovered.torn_tail)
            at = [report.offset for report in reports if report.file == name]
            assert at, (name, position)
            assert min(at) <= position
            for queue_id, found in bodies(recovered).items():
                assert set(found) <= set(sound[queue_id]) | {b"passing"}, (name, position)
        disk.put(name, original)


def test_blocks_after_a_damaged_one_are_recovered() -> None:
    disk = FakeDisk()
    store = Store(disk)
    ends = []
    for body in (b"first", b"second", b"third"):
        store.publish(body, 1)
        store.commit()
        ends.append(len(disk.content(journal_name(1))))
    data = bytearray(disk.content(journal_name(1)))
    data[ends[1] - 1] ^= 1
    recovered = recover_from_bytes(None, [(1, bytes(data))])
    assert bodies(recovered) == {1: [b"first", b"third"]}
    assert [str(problem) for problem in recovered.problems] == [
        f"journal-000000000001, offset {ends[0]}: the records of a block are damaged",
        f"journal-000000000001, offset {ends[1]}: blocks 2 to 2 are missing before this one",
    ]
    assert recovered.torn_tail is None


@pytest.mark.parametrize("position", range(FILE_HEADER_BYTES))
def test_a_file_with_a_damaged_header_is_still_recovered(position: int) -> None:
    disk = FakeDisk()
    store = Store(disk)
    store.publish(b"a", 1)
    store.commit()
    data = bytearray(disk.content(journal_name(1)))
    data[position] ^= 0x10
    recovered = recover_from_bytes(None, [(1, bytes(data))])
    assert bodies(recovered) == {1: [b"a"]}
    assert [problem.offset for problem in recovered.problems] == [0]


def test_a_truncated_file_before_the_last_is_damage_and_not_a_torn_tail() -> None:
    disk = FakeDisk()
    store = Store(disk, file_bytes_max=40)
    store.publish(b"a", 1)
    store.commit()
    store.publish(b"b", 1)
    store.commit()
    name = journal_name(1)
    disk.put(name, disk.content(name)[:-1])
    recovered = recover(disk)
    assert bodies(recovered) == {1: [b"b"]}
    assert recovered.torn_tail is None
    assert recovered.problems[0].file == name
    assert recovered.problems[0].offset == FILE_HEADER_BYTES
    assert recovered.problems[0].description == "a block is incomplete"


def test_a_missing_journal_file_is_reported() -> None:
    disk = FakeDisk()
    store = Store(disk, file_bytes_max=40)
    for body in (b"a", b"b", b"c"):
        store.publish(body, 1)
        store.commit()
    data = [(number, disk.content(journal_name(number))) for number in (1, 3)]
    recovered = recover_from_bytes(None, data)
    assert bodies(recovered) == {1: [b"a", b"c"]}
    assert recovered.problems[0].file == journal_name(3)
    assert recovered.problems[0].description == "blocks 2 to 2 are missing before this one"


def covered_folder() -> FakeDisk:
    """Return a disk with messages in journal files 2 to 4, and a snapshot that covers them all."""
    disk = FakeDisk()
    store = Store(disk, file_bytes_max=40)
    (first,) = store.publish(b"a", 1)
    store.commit()
    for body in (b"b", b"c"):
        store.publish(body, 1)
        store.commit()
    store.settle(first)
    store.publish(b"d", 1)
    store.commit()
    assert disk.names() == [*SNAPSHOT_NAMES, *map(journal_name, (2, 3, 4)), MARK_NAME]
    return disk


def test_a_missing_file_is_reported_though_the_snapshot_covers_it() -> None:
    disk = covered_folder()
    disk.delete(journal_name(3))
    recovered = recover(disk)
    assert bodies(recovered) == {1: [b"b", b"d"]}
    assert [str(problem) for problem in recovered.problems] == [
        "journal-000000000004, offset 32: blocks 3 to 3 are missing before this one"
    ]
    assert [str(problem) for problem in inspect_directory(disk).problems] == [
        "journal-000000000004, offset 32: blocks 3 to 3 are missing before this one"
    ]


@pytest.mark.parametrize(
    ("numbers", "what"),
    [
        ((4,), "it covers blocks up to 4, but the journal files end with block 3: data is lost"),
        ((2, 3, 4), "it covers blocks up to 4, but there is no journal file: data is lost"),
    ],
)
def test_the_snapshot_reveals_that_the_newest_files_are_missing(
    numbers: tuple[int, ...], what: str
) -> None:
    disk = covered_folder()
    for number in numbers:
        disk.delete(journal_name(number))
    assert [str(problem) for problem in recover(disk).problems] == [
        f"definitions, offset 0: {what}"
    ]
    assert [str(problem) for problem in inspect_directory(disk).problems] == [
        f"definitions, offset 0: {what}"
    ]


def test_a_journal_file_copied_to_another_name_stops_the_startup() -> None:
    disk = covered_folder()
    disk.put(journal_name(7), disk.content(journal_name(3)))
    with pytest.raises(
        DiskError,
        match=r"^the header of journal-000000000007 identifies it as journal-000000000003",
    ):
        recover(disk)


def test_journal_files_from_two_directories_stop_the_startup() -> None:
    disk = covered_folder()
    disk.put(journal_name(5), file_header(JOURNAL_MAGIC, 5, SEED) + _one_block(2))
    with pytest.raises(
        DiskError, match=r"^journal-000000000005 has block 2, but an earlier file has block 4: "
    ):
        recover(disk)


def _one_block(sequence: int) -> bytes:
    writer = BlockWriter(sequence - 1)
    writer.begin(header_crc(file_header(JOURNAL_MAGIC, 5, SEED)))
    writer.message(Entry(make_message(b"other"), 1, 0))
    return b"".join(writer.take())


def test_a_missing_snapshot_stops_the_startup() -> None:
    disk = build_folder()
    for name in SNAPSHOT_NAMES:
        disk.delete(name)
    with pytest.raises(DiskError, match="'definitions' covers blocks up to 0 only: definitions"):
        recover(disk)


def test_a_damaged_first_block_is_skipped_but_does_not_excuse_a_missing_snapshot() -> None:
    disk = FakeDisk()
    for _ in range(10):
        store = Store(disk)
        for body in (b"a", b"b"):
            store.publish(body, 1)
            store.commit()
    first, last = [
        (each, flipped(disk.content(journal_name(each)), FILE_HEADER_BYTES + 30))
        for each in (1, 10)
    ]
    assert bodies(recover_from_bytes(None, [first])) == {1: [b"b"]}
    with pytest.raises(
        DiskError,
        match=r"journal-000000000010, offset 32: the records of a block are damaged\. The first "
        "intact block is 20, but the file 'definitions' covers blocks up to 0 only",
    ):
        recover_from_bytes(None, [last])


def test_an_incomplete_snapshot_stops_the_startup() -> None:
    header = file_header(SNAPSHOT_MAGIC, 5, SEED)
    writer = BlockWriter(0)
    writer.begin(header_crc(header))
    writer.define(b"key", b"value")
    with pytest.raises(DiskError, match=r"definitions, offset \d+: the end is missing"):
        recover_from_bytes(header + b"".join(writer.take()), [])


def test_definitions_that_the_snapshot_covers_are_not_replayed() -> None:
    disk = FakeDisk()
    store = Store(disk)
    store.journal.define(b"gone", b"1")
    store.commit()
    size = len(disk.content(journal_name(1)))
    store.journal.undefine(b"gone")
    store.commit()
    data = bytearray(disk.content(journal_name(1)))
    data[size] ^= 1  # damage the UNDEFINE block, which the snapshot covers
    header = file_header(SNAPSHOT_MAGIC, 2, SEED)
    writer = BlockWriter(0)
    writer.begin(header_crc(header))
    writer.end()
    recovered = recover_from_bytes(header + b"".join(writer.take()), [(1, bytes(data))])
    assert recovered.definitions == {}


def test_records_that_cannot_be_read_are_reported() -> None:
    header = file_header(JOURNAL_MAGIC, 1, SEED)
    writer = BlockWriter(0)
    writer.begin(header_crc(header))
    writer.message(Entry(make_message(b"a"), 1, 0))
    writer._begin_record(77)
    writer.message(Entry(make_message(b"b"), 1, 1))
    recovered = recover_from_bytes(None, [(1, header + b"".join(writer.take()))])
    assert bodies(recovered) == {1: [b"a"]}
    assert recovered.problems[0].description == "a record of unknown kind 77"


def test_a_message_that_was_rewritten_and_then_settled_is_not_recovered() -> None:
    """The file with its first copy may still exist."""
    entry = Entry(make_message(b"a"), 1, 0)
    writer = BlockWriter(0)
    header = file_header(JOURNAL_MAGIC, 1, SEED)
    writer.begin(header_crc(header))
    writer.message(entry)
    first = header + b"".join(writer.take())
    header = file_header(JOURNAL_MAGIC, 2, SEED)
    writer.begin(header_crc(header))
    writer.message(entry)
    assert bodies(
        recover_from_bytes(None, [(1, first), (2, header + b"".join(writer.take()))])
    ) == {1: [b"a"]}
    writer = BlockWriter(1)
    writer.begin(header_crc(header))
    writer.message(entry)
    writer.ranges(SETTLED_RANGES, 1, [(0, 0)])
    assert (
        bodies(recover_from_bytes(None, [(1, first), (2, header + b"".join(writer.take()))])) == {}
    )


def test_a_huge_settled_range_is_applied_without_iterating_over_it() -> None:
    header = file_header(JOURNAL_MAGIC, 1, SEED)
    writer = BlockWriter(0)
    writer.begin(header_crc(header))
    for index in (0, 5, 2**40):
        writer.message(Entry(make_message(b"%d" % index), 1, index))
    writer.ranges(SETTLED_RANGES, 1, [(1, 2**40 - 1)])
    recovered = recover_from_bytes(None, [(1, header + b"".join(writer.take()))])
    assert bodies(recovered) == {1: [b"0", b"%d" % 2**40]}


def test_the_next_index_accounts_for_settled_messages() -> None:
    disk = FakeDisk()
    store = Store(disk)
    entries = store.publish(b"a", 1) + store.publish(b"b", 1)
    store.commit()
    store.settle(*entries)
    store.commit()
    recovered = recover(disk)
    assert recovered.messages == {}
    assert recovered.next_index == {1: 2}


@pytest.mark.parametrize("kind", [REDELIVERED_RANGES, DELIVERIES])
def test_the_next_index_accounts_for_indexes_seen_only_in_delivery_records(kind: int) -> None:
    """A transient message leaves no other record, and its index must not be reused."""
    header = file_header(JOURNAL_MAGIC, 1, SEED)
    writer = BlockWriter(0)
    writer.begin(header_crc(header))
    writer.message(Entry(make_message(b"a"), 1, 0))
    writer.ranges(kind, 1, [(0, 0), (4, 4)])
    recovered = recover_from_bytes(None, [(1, header + b"".join(writer.take()))])
    assert recovered.next_index == {1: 5}


def test_all_messages_are_marked_redelivered_after_a_crash() -> None:
    disk = FakeDisk()
    store = Store(disk)
    store.publish(b"a", 1)
    store.publish(b"b", 1)
    store.commit()
    recovered = recover(disk)
    assert not recovered.clean
    assert [entry.redelivered for entry in recovered.messages[1]] == [True, True]


def test_only_delivered_messages_are_marked_redelivered_after_a_clean_stop() -> None:
    disk = FakeDisk()
    store = Store(disk)
    entries = store.publish(b"a", 1) + store.publish(b"b", 1) + store.publish(b"c", 1)
    store.commit()
    entries[1].redelivered = True
    store.journal.stop([entries[1]])
    store.commit()
    recovered = recover(disk)
    assert recovered.clean
    assert [entry.redelivered for entry in recovered.messages[1]] == [False, True, False]


def test_a_write_after_a_clean_stop_clears_the_clean_flag() -> None:
    disk = FakeDisk()
    store = Store(disk)
    store.journal.stop([])
    store.commit()
    store.publish(b"a", 1)
    assert store.journal.take_batch() is None
    assert recover(disk).clean
    # The journals of earlier releases can continue after the record.
    store.journal.is_stopping = store.journal._has_ended = False
    store.commit()
    assert not recover(disk).clean


def test_a_startup_after_a_clean_stop_clears_the_clean_flag() -> None:
    disk = FakeDisk()
    store = Store(disk)
    store.publish(b"a", 1)
    store.journal.stop([])
    store.commit()
    again = Store(disk)
    assert [entry.redelivered for entry in again.recovered.messages[1]] == [False]
    disk.crash()
    assert [entry.redelivered for entry in recover(disk).messages[1]] == [True]
