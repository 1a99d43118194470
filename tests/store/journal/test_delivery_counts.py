"""Delivery counts persist through the journal, snapshots and segments."""

import random
import struct

from amqbroker.message import IN_SEGMENT, WRITTEN, Entry
from amqbroker.store.format.segment_file import SegmentWriter
from amqbroker.store.journal.delivery_counts import PAGE_INDEXES, DeliveryCounts
from amqbroker.store.journal.journal import SETTLE_DELAY_S
from amqbroker.store.segments.backlog import Backlog
from amqbroker.store.segments.outbox import SegmentOutbox
from tests.support.store.fake_disk import FakeDisk
from tests.support.store.journal import Store, make_message


def written(index: int, deliveries: int, file: int = 1) -> Entry:
    """Return an entry in the `WRITTEN` state."""
    entry = Entry(make_message(b"m"), 1, index)
    entry.state = WRITTEN
    entry.file = file
    entry.deliveries = deliveries
    return entry


def test_only_the_latest_delivery_count_is_recorded_in_a_batch() -> None:
    counts = DeliveryCounts({})
    assert counts.record(written(4, 1))
    assert not counts.record(written(7, 3))
    assert not counts.record(written(4, 2))
    assert counts.take() == {4: 2, 7: 3}
    assert counts.take() == {}
    assert counts.record(written(4, 3))


def test_delivery_counts_are_cached_only_for_messages_in_segments() -> None:
    backlog = Backlog(1, SegmentOutbox(bytes(8)))
    counts = DeliveryCounts({99: 5})
    counts.record(written(1, 2))
    counts.record(written(2, 3, IN_SEGMENT))
    assert (
        counts.current_count(1, 1),
        counts.current_count(2, 1),
        counts.current_count(2, 4),
        counts.current_count(99, 0),
    ) == (1, 3, 4, 5)
    # The backlog has no segments, so the counts are discarded.
    assert list(counts.for_snapshot(backlog)) == []
    assert counts.current_count(2, 1) == 1


def test_recovery_restores_the_highest_delivery_count() -> None:
    disk = FakeDisk()
    store = Store(disk)
    entries = [*store.publish(b"a", 1), *store.publish(b"b", 1), *store.publish(b"c", 1)]
    store.commit()
    for count in (1, 2):
        entries[1].deliveries = count
        store.logs[1].record_requeue(entries[1])
        store.commit()
    entries[2].deliveries = 40_000
    store.logs[1].record_requeue(entries[2])
    store.journal.rewrite([entries[2]])
    store.commit()
    found = Store(disk).recovered.messages[1]
    assert [entry.deliveries for entry in found] == [0, 2, 40_000]


def test_a_batch_of_only_delivery_counts_is_delayed_and_not_synced() -> None:
    store = Store(FakeDisk())
    (entry,) = store.publish(b"a", 1)
    store.commit()
    entry.deliveries = 1
    store.logs[1].record_requeue(entry)
    journal = store.journal
    assert not journal.due(10.0)
    assert journal.deadline() == 10.0 + SETTLE_DELAY_S
    assert journal.due(11.0)
    batch = store.commit()
    assert batch is not None
    assert not batch.sync


def test_unwritten_or_deleted_messages_need_no_delivery_count_record() -> None:
    store = Store(FakeDisk())
    (pending,) = store.publish(b"a", 1)
    pending.deliveries = 3
    store.logs[1].record_requeue(pending)
    store.commit()
    assert Store(store.disk).recovered.messages[1][0].deliveries == 3
    store.logs[1].record_requeue(pending)
    store.logs[1].close()
    store.logs[1].record_requeue(pending)
    assert store.commit() is None


def test_a_snapshot_keeps_the_delivery_counts_of_messages_in_segments() -> None:
    """The counts survive the deletion of the journal file that recorded them."""
    disk = FakeDisk()
    store = Store(disk, file_bytes_max=100)
    log = store.logs[1]
    entries = [*store.publish(b"a", 1), *store.publish(b"b", 1)]
    store.commit()
    log.backlog.append(SegmentWriter(), list(entries))
    log.moved_to_segment(list(entries))
    store.commit()
    for entry in entries:
        entry.state = WRITTEN
        entry.file = IN_SEGMENT
        entry.deliveries = 4
        log.record_requeue(entry)
    for _ in range(3):
        store.settle(*store.publish(bytes(100), 2))
        store.commit()
        fresh = store.publish(bytes(100), 2)
        store.commit()
        store.settle(*fresh)
        store.commit()
    assert disk.list_names().count("journal-000000000001") == 0
    recovered = Store(disk).recovered
    assert recovered.deliveries[1] == {0: 4, 1: 4}
    log.settle(entries[0])
    store.commit()
    assert log.counts.for_snapshot(log.backlog) == [struct.pack(">qq", 1, 4)]
    assert log.counts.indexes_in_segments() == [1]


def test_a_snapshot_reuses_the_encoded_pages_of_unsettled_messages() -> None:
    backlog = Backlog(1, SegmentOutbox(bytes(8)))
    total = 20 * PAGE_INDEXES
    backlog.append(SegmentWriter(), [written(index, 0) for index in range(total)])
    counts = DeliveryCounts(dict.fromkeys(range(3 * total), 2))
    before = list(counts.pages.values())
    pages = counts.for_snapshot(backlog)
    assert len(pages) == 20
    assert all(page is earlier for page, earlier in zip(pages, before, strict=False))
    assert counts.indexes_in_segments() == list(range(total))


def test_a_snapshot_has_the_latest_count_of_exactly_the_unsettled_messages() -> None:
    chance = random.Random(1)
    backlog = Backlog(1, SegmentOutbox(bytes(8)))
    stored = {*range(10, 200), *range(230, 600)}
    for part in (range(10, 200), range(230, 300), range(300, 600)):
        backlog.append(SegmentWriter(), [written(index, 0) for index in part])
        backlog.seal()
    counts, expected = DeliveryCounts({}), {}
    for _ in range(20):
        for index in chance.sample(range(700), 100):
            expected[index] = chance.randrange(1, 50_000)
            counts.record(written(index, expected[index], IN_SEGMENT))
        first = chance.randrange(700)
        last = first + chance.choice((0, 1, 40))
        backlog.settle([(first, last)])
        stored -= set(range(first, last + 1))
        expected = {index: count for index, count in expected.items() if index in stored}
        pairs = struct.iter_unpack(">qq", b"".join(counts.for_snapshot(backlog)))
        assert sorted(pairs) == sorted(expected.items())
        assert all(counts.current_count(i, 0) == expected.get(i, 0) for i in range(700))
