"""Evicting messages from memory, whether or not they already have a copy in a segment."""

import pytest

from amqbroker.message import IN_SEGMENT, SETTLED, WRITTEN, Entry
from amqbroker.store.format.records import FILE_HEADER_BYTES
from amqbroker.store.segments import backlog
from amqbroker.store.segments.backlog import INDEX_MAX
from tests.support.interpreted import needs_interpreted
from tests.support.store.fake_disk import FakeDisk
from tests.support.store.segments import WRITER, SegmentStore, bodies_of, damage


def stored(*numbers: int) -> SegmentStore:
    """Return a store with the given messages in segments, one block each."""
    store = SegmentStore(FakeDisk())
    for number in numbers:
        store.move(store.put(number))
        store.commit()
    return store


def next_block(store: SegmentStore) -> list[Entry]:
    """Read only the messages of the next block."""
    while True:
        if found := store.read(1):
            return found


def test_evicted_messages_are_reread_before_the_unread_ones() -> None:
    store = stored(*range(12))
    entries = [next_block(store)[0] for _ in range(7)]
    assert store.backlog.evict([entries[2], entries[3], entries[6]]) == []
    assert store.backlog.unread == 5 + 3
    assert store.backlog.next_index == 2
    assert bodies_of(store.read_all()) == [2, 3, 6, 7, 8, 9, 10, 11]
    assert store.backlog.unread == 0
    assert store.backlog.unread_bytes == 0


def test_evicted_messages_survive_a_crash_and_settled_ones_do_not() -> None:
    store = stored(*range(6))
    entries = store.read_all()
    store.settle(entries[0], entries[4])
    assert store.backlog.evict(entries[1:3]) == []
    store.commit()
    store.disk.crash(kept_bytes=1 << 20)
    again = SegmentStore(store.disk)
    assert bodies_of(again.read_all()) == [1, 2, 3, 5]


def test_a_message_can_be_evicted_repeatedly() -> None:
    store = stored(1, 2, 3)
    for _ in range(3):
        entries = store.read_all()
        assert bodies_of(entries) == [1, 2, 3]
        assert store.backlog.evict(entries) == []
    entries = store.read_all()
    store.settle(*entries)
    store.commit()
    store.commit()
    assert store.segments() == []


def test_an_eviction_invalidates_an_outstanding_read() -> None:
    store = stored(1, 2)
    (entry,) = next_block(store)
    piece = store.backlog.next_read(1)
    assert piece is not None
    store.backlog.evict([entry])
    assert store.backlog.generation != piece.generation
    assert bodies_of(store.read_all()) == [1, 2]


def test_eviction_keeps_the_redelivered_flag() -> None:
    store = stored(1, 2)
    entries = store.read_all()
    entries[1].redelivered = True
    store.backlog.evict(entries)
    assert store.backlog.redelivered.items() == [(1, 1)]
    store.journal.stop([])
    store.commit()
    store.disk.crash()
    again = SegmentStore(store.disk)
    assert again.recovered.redelivered[1].items() == [(1, 1)]


def test_an_evicted_message_whose_block_is_damaged_is_skipped() -> None:
    store = stored(1, 2, 3)
    entries = store.read_all()
    store.backlog.evict(entries)
    damage(store, 1, FILE_HEADER_BYTES + 40)
    found = store.read_all()
    assert bodies_of(found) == [2, 3]
    assert store.backlog.unread == 0
    store.settle(*found)
    store.commit()
    store.commit()
    # The segment is kept as a damaged file.
    assert [name.endswith(".damaged") for name in store.segments()] == [True]


def test_dropping_evicted_messages_yields_the_ranges_to_settle() -> None:
    store = stored(*range(6))
    entries = store.read_all()
    store.backlog.evict([entries[1], entries[2], entries[4]])
    store.backlog.drop_unread()
    assert store.backlog.unread == 0
    assert store.backlog.dropped_ranges == [(1, 2), (4, 4)]
    store.log.settle_ranges(store.backlog.dropped_ranges)
    store.commit()
    store.commit()
    store.disk.crash(kept_bytes=1 << 20)
    again = SegmentStore(store.disk)
    assert bodies_of(again.read_all()) == [0, 3, 5]


def test_transient_messages_can_be_evicted_only_while_their_segment_exists() -> None:
    store = SegmentStore(FakeDisk())
    store.move(store.put(1, transient=True))
    store.move(store.put(2, transient=True))
    store.commit()
    first = next_block(store)
    assert store.backlog.evict(first) == []
    both = store.read_all()
    assert bodies_of(both) == [1, 2]
    assert store.backlog.evict(both) == both


def test_requeued_messages_get_a_new_segment_ahead_of_the_others() -> None:
    store = SegmentStore(FakeDisk())
    taken = store.put(0, 1, 2)
    store.commit()
    store.move(store.put(3, 4))
    store.commit()
    assert store.backlog.evict(taken) == taken
    assert store.backlog.next_stored_index(0) == 3
    store.backlog.insert(WRITER, list(taken))
    store.log.moved_to_segment(list(taken))
    assert store.backlog.next_read(100) is None
    store.commit()
    assert store.backlog.next_stored_index(0) == 0
    assert store.backlog.next_stored_index(5) == INDEX_MAX
    store.disk.crash()
    again = SegmentStore(store.disk)
    assert again.recovered.messages == {}
    assert [int(segment.number) for segment in again.backlog.segments] == [2, 1]
    entries = again.read_all()
    assert bodies_of(entries) == [0, 1, 2, 3, 4]
    assert {(entry.state, entry.file) for entry in entries} == {(WRITTEN, IN_SEGMENT)}
    assert bodies_of(store.read_all()) == [0, 1, 2, 3, 4]


def page_out_unacked(store: SegmentStore, *entries: Entry) -> None:
    """Move unacked entries to a segment of their own."""
    group = list(entries)
    holes = store.backlog.insert_unacked(WRITER, group)
    store.log.moved_to_segment(group)
    store.log.settle_ranges(holes)
    for entry in group:
        entry.state = WRITTEN if entry.state == SETTLED else entry.state
        entry.file = IN_SEGMENT


def test_paged_out_unacked_messages_are_read_only_after_a_requeue() -> None:
    store = SegmentStore(FakeDisk())
    taken = store.put(*range(5))
    store.move(store.put(5, 6))
    store.commit()
    page_out_unacked(store, *taken)
    assert store.backlog.unread == 2
    assert store.backlog.evict(taken[1:3]) == []
    # The segment is not written yet.
    assert store.read() == []
    store.commit()
    assert bodies_of(store.read_all()) == [1, 2, 5, 6]


def test_settling_the_messages_missing_from_a_segment_of_unacked_ones_loses_no_other_message() -> (
    None
):
    store = SegmentStore(FakeDisk())
    taken = store.put(*range(9))
    store.commit()
    store.settle(taken[1], taken[4])
    page_out_unacked(store, *[taken[place] for place in (0, 2, 3, 6, 8)])
    store.settle(taken[5], taken[7], taken[8])
    store.commit()
    (segment,) = store.backlog.segments
    assert segment.live() == 4
    store.disk.crash()
    again = SegmentStore(store.disk)
    assert again.backlog.unread == 4
    found = again.read_all()
    assert bodies_of(found) == [0, 2, 3, 6]
    assert again.lost == 0
    again.settle(*found)
    again.commit()
    again.commit()
    assert again.segments() == []


def test_durable_and_transient_messages_are_evicted_to_one_segment() -> None:
    store = SegmentStore(FakeDisk())
    taken = store.put(0) + store.put(1, transient=True) + store.put(2)
    page_out_unacked(store, *taken)
    store.commit()
    assert store.backlog.evict(taken) == []
    store.backlog.drop_unread()
    assert store.backlog.dropped_ranges == [(0, 0), (2, 2)]
    store.log.settle_ranges(store.backlog.dropped_ranges)
    store.commit()
    store.commit()
    assert store.segments() == []


def test_a_segment_is_kept_while_it_has_unacked_transient_messages() -> None:
    store = SegmentStore(FakeDisk())
    taken = store.put(0, 1, transient=True)
    page_out_unacked(store, *taken)
    store.commit()
    for entry in taken:
        store.backlog.adjust_unacked_transient(entry.index, 1)
    store.backlog.adjust_unacked_transient(0, -1)
    store.commit()
    assert len(store.segments()) == 1
    assert store.backlog.evict(taken[1:]) == []
    store.backlog.adjust_unacked_transient(1, -1)
    assert bodies_of(store.read_all()) == [1]
    store.commit()
    assert store.segments() == []


def test_reading_one_evicted_message_seeks_close_to_its_offset() -> None:
    store = SegmentStore(FakeDisk())
    taken = store.put(*range(5000))
    page_out_unacked(store, *taken)
    store.commit()
    assert store.backlog.evict([taken[4000]]) == []
    piece = store.backlog.next_read(1000)
    assert piece is not None
    assert piece.offset > 90_000
    store.backlog.cancel_read()
    assert bodies_of(store.read()) == [4000]
    assert store.backlog.unread == 0


def test_settling_the_index_gaps_in_a_segment_loses_no_message() -> None:
    """A leader settles such gaps when it compares a mirror's messages with its own."""
    store = SegmentStore(FakeDisk())
    entries = store.put(*range(7))
    for entry in (*entries[1:3], entries[5]):
        store.log.settle(entry)
    store.move([entries[0], entries[3]])
    store.move([entries[4]])
    store.move([entries[6]])
    store.commit()
    for _ in range(2):
        for gap in ((1, 2), (5, 5)):
            store.log.settle_ranges(store.backlog.stored_ranges(*gap))
            store.commit()
        assert store.backlog.live_ranges() == [(0, 0), (3, 4), (6, 6)]
        store = SegmentStore(store.disk)
    assert bodies_of(store.read_all()) == [0, 3, 4, 6]


@needs_interpreted
def test_the_holes_of_an_old_format_segment_are_found_by_scanning_it() -> None:
    """One of its messages is settled before the scan."""
    store = SegmentStore(FakeDisk())
    entries = store.put(*range(7))
    for entry in entries[1:3]:
        store.log.settle(entry)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(backlog, "holes_between", lambda entries: [])
        store.move([entries[0], *entries[3:5], entries[6]])
    store.log.settle(entries[5])
    store.log.settle_ranges([(3, 3)])
    store.commit()
    store = SegmentStore(store.disk)
    (segment,) = store.backlog.segments
    data = store.disk.content(segment.name)
    store.log.scan_holes(segment, data[FILE_HEADER_BYTES:])
    store.commit()
    for _ in range(2):
        assert store.backlog.segments[0].knows_holes()
        assert store.backlog.live_ranges() == [(0, 0), (4, 4), (6, 6)]
        store = SegmentStore(store.disk)
    assert bodies_of(store.read_all()) == [0, 4, 6]
