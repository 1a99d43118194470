"""One queue's pending journal records. test_journal.py covers how they are written."""

from amqbroker.message import PENDING, SETTLED, WRITTEN, Entry
from amqbroker.store.journal.journal import Journal
from amqbroker.store.journal.queue_log import QueueLog
from tests.support.store.journal import make_message, take


def append(log: QueueLog) -> Entry:
    """Append a new entry to the log."""
    entry = Entry(make_message(), log.queue_id, log.next_index)
    log.append(entry)
    return entry


def test_an_entry_settled_before_its_batch_leaves_no_record() -> None:
    journal = Journal()
    log = journal.open_queue(1)
    entry = append(log)
    assert entry.state == PENDING
    log.settle(entry)
    assert entry.state == SETTLED
    assert not log.has_ranges()
    assert journal.take_batch() is None


def test_consecutive_settled_indexes_form_one_range() -> None:
    journal = Journal()
    log = journal.open_queue(1)
    entries = [append(log) for _ in range(6)]
    journal.synced(take(journal).position)
    assert all(entry.state == WRITTEN for entry in entries)
    for place in (0, 1, 4, 2):
        log.settle(entries[place])
    assert log.has_ranges()
    assert log.take_ranges() == [(0, 2), (4, 4)]
    assert not log.has_ranges()


def test_put_back_removes_an_entry_from_its_files_live_count() -> None:
    journal = Journal()
    log = journal.open_queue(1)
    append(log)
    append(log)
    take(journal)
    assert log.live == {1: 2}
    log.put_back(1)
    assert log.live == {1: 1}
    log.put_back(1)
    assert log.live == {}
    assert log.take_appended(2) == 2
