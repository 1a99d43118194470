"""Selection of the journal file to compact.

Rewriting entries to a newer journal file. tests/core/resources/test_compaction.py covers the
policy.
"""

import pytest

from amqbroker.message import IN_SEGMENT, MESSAGE_OVERHEAD_BYTES, PENDING, SETTLED, WRITTEN, Entry
from amqbroker.store.format.records import BlockWriter
from amqbroker.store.journal import compaction
from amqbroker.store.journal.compaction import FILES_MAX, SPARSE_DIVISOR, CompactionPolicy
from amqbroker.store.journal.in_flight import InFlightBatch, JournalFile
from amqbroker.store.journal.journal import Journal
from amqbroker.store.journal.queue_log import QueueLog
from tests.support.store.fake_disk import FakeDisk
from tests.support.store.journal import Store, make_message

FILE_BYTES = 1_000_000
FEW = FILE_BYTES // SPARSE_DIVISOR // MESSAGE_OVERHEAD_BYTES


def files(*live: int) -> list[JournalFile]:
    """Return journal files with the given numbers of live entries."""
    found = []
    for number, count in enumerate(live, 1):
        file = JournalFile(number)
        file.live_count = count
        found.append(file)
    return found


def test_the_oldest_excess_file_is_selected_once() -> None:
    old = CompactionPolicy()
    assert old.select_excess_file(files(*[9] * FILES_MAX), FILE_BYTES, 0) == 0
    crowd = files(*[9] * (FILES_MAX + 1))
    assert old.select_excess_file(crowd, FILE_BYTES, FILE_BYTES // 2) == 0
    assert old.select_excess_file(crowd, FILE_BYTES, 0) == 1
    assert old.select_excess_file(crowd, FILE_BYTES, 0) == 0
    assert old.select_excess_file([*crowd[1:], *files(9)], FILE_BYTES, 0) == 2


def test_a_sparse_file_is_selected_once_it_is_no_longer_the_current_file() -> None:
    old = CompactionPolicy()
    assert old.select_sparse_file(files(FEW), FILE_BYTES) == 0
    assert old.select_sparse_file(files(FEW + 1, 9), FILE_BYTES) == 0
    assert old.select_sparse_file(files(0, 9), FILE_BYTES) == 0
    assert old.select_sparse_file(files(FEW, 9), FILE_BYTES) == 1
    assert old.select_sparse_file(files(FEW, 9), FILE_BYTES) == 0


def test_a_file_selected_as_sparse_can_later_be_selected_as_excess() -> None:
    old = CompactionPolicy()
    crowd = files(*[1] * (FILES_MAX + 1))
    assert old.select_sparse_file(crowd, FILE_BYTES) == 1
    assert old.select_excess_file(crowd, FILE_BYTES, 0) == 1


def test_all_excess_files_are_selected_together() -> None:
    policy, crowd = CompactionPolicy(), files(*[9] * (FILES_MAX + 3))
    assert policy.select_excess_file(crowd, FILE_BYTES, 0) == 3
    assert policy.select_excess_file(crowd[1:], FILE_BYTES, 0) == 0
    policy.reconsider_excess_files()
    assert policy.select_excess_file(crowd[1:], FILE_BYTES, 0) == 3


def entry(index: int, file: int, state: int = WRITTEN, size: int = 1) -> Entry:
    """Return an entry of queue 1."""
    found = Entry(make_message(bytes(size)), 1, index)
    found.state, found.file = state, file
    return found


def logs(live: dict[int, int]) -> dict[int, QueueLog]:
    """Return the log of queue 1, which has these numbers of live entries in each file."""
    return {1: QueueLog(Journal(), 1, 0, live)}


def test_the_entries_of_a_log_that_was_closed_are_not_rewritten() -> None:
    taken, writer = InFlightBatch(False, 0, 0, 0), BlockWriter(0)
    writer.begin(0)
    compaction.encode(writer, [entry(0, 1)], {}, 2, taken)
    # A cluster node can open the log again, if a snapshot of the definitions brings its queue back.
    compaction.encode(writer, [entry(0, 1)], logs({2: 1}), 2, taken)
    assert writer.is_empty()


def test_only_live_entries_in_older_journal_files_are_rewritten() -> None:
    taken, writer = InFlightBatch(False, 0, 0, 0), BlockWriter(0)
    writer.begin(0)
    entries = [
        entry(0, 1),
        entry(1, 2),
        entry(2, 1, SETTLED),
        entry(3, IN_SEGMENT),
        entry(4, 1, PENDING),
    ]
    compaction.encode(writer, entries, logs({1: 6}), 2, taken)
    assert entries == []
    assert [(each.entry.index, each.file, each.entry.file) for each in taken.rewritten_entries] == [
        (0, 1, 2)
    ]


@pytest.mark.parametrize(("queue_count", "fits"), [(1, True), (2, False)])
def test_one_batch_rewrites_fewer_entries_if_their_queues_alternate(queue_count, fits):
    taken, writer = InFlightBatch(False, 0, 0, 0), BlockWriter(0)
    writer.begin(0)
    count = compaction.REWRITE_BYTES // compaction.QUEUE_CHANGE_BYTES + 1
    entries = [entry(index, 1) for index in range(count)]
    for each in entries:
        each.queue_id += each.index % queue_count
    found = {number: QueueLog(Journal(), number, 0, {1: count}) for number in (1, 2)}
    compaction.encode(writer, entries, found, 2, taken)
    assert (len(taken.rewritten_entries) == count) is fits
    assert len(taken.rewritten_entries) + len(entries) == count


def test_one_batch_rewrites_at_most_four_mebibytes() -> None:
    taken, writer = InFlightBatch(False, 0, 0, 0), BlockWriter(0)
    writer.begin(0)
    entries = [entry(index, 1, size=1024 * 1024) for index in range(6)]
    compaction.encode(writer, entries, logs({1: 6}), 2, taken)
    assert len(taken.rewritten_entries) == 4
    assert [each.index for each in entries] == [4, 5]


def test_a_refused_rewrite_does_not_restore_entries_settled_meanwhile() -> None:
    store = Store(FakeDisk(), file_bytes_max=200)
    old = store.publish(b"a", 1) + store.publish(b"b", 1)
    store.publish(bytes(300), 2)
    store.commit()
    store.journal.rewrite(list(old))
    batch = store.journal.take_batch()
    assert batch is not None
    store.settle(old[0])
    store.journal.on_disk_full("no room")
    assert old[1].file == 1
    assert store.logs[1].live[1] == 1
    store.journal.retry(tries_all=True)
    store.commit()
    assert old[1].file == 2
