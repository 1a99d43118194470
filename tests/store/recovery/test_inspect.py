"""Offline inspection counts a data directory's contents and reports damage by file and offset."""

import zlib
from itertools import pairwise

from hypothesis import given, settings
from hypothesis import strategies as st

from amqbroker.message import IN_SEGMENT, WRITTEN, Entry
from amqbroker.store.directory import read_directory
from amqbroker.store.format.mark import MARK_NAME
from amqbroker.store.format.records import (
    FILE_HEADER_BYTES,
    FLAGGED_VERSION,
    file_header,
    journal_name,
)
from amqbroker.store.format.segment_file import SegmentWriter, segment_name
from amqbroker.store.recovery.inspect import (
    DirectoryReport,
    StoredMessage,
    inspect_directory,
    stored_messages,
)
from tests.support.cases import long_after
from tests.support.store.fake_disk import FakeDisk
from tests.support.store.journal import SEED, Store

SEGMENT = segment_name(1, 1)


def page_out(store: Store, queue_id: int, entries: list[Entry]) -> None:
    """Move entries to a segment, as a queue does, and commit."""
    log = store.logs[queue_id]
    log.backlog.append(SegmentWriter(), entries)
    log.moved_to_segment(entries)
    store.commit()


def settle_stored(store: Store, entries: list[Entry]) -> None:
    """Settle entries that are in segments, without committing."""
    for entry in entries:
        entry.state = WRITTEN
        entry.file = IN_SEGMENT
    store.settle(*entries)


def make_folder() -> FakeDisk:
    """Return a cleanly stopped directory with a snapshot, journal files and segments."""
    disk = FakeDisk()
    store = Store(disk, file_bytes_max=2000)
    store.journal.define(b"q one", b"value")
    for round_ in range(6):
        entries = [
            store.publish(b"%d-%d" % (round_, number) + bytes(80), 1)[0] for number in range(8)
        ]
        both = store.publish(b"both", 2, 3)
        store.commit()
        page_out(store, 1, entries)
        settle_stored(store, entries[1:3])
        if round_ < 3:
            store.settle(*both)
        elif round_ == 3:
            store.logs[1].backlog.seal()
    kept = store.publish(b"kept", 1)
    store.journal.stop(kept)
    store.commit()
    store.disk.put("lock", b"4711\n")
    return disk


def places(report: DirectoryReport) -> list[tuple[str, int]]:
    """Return the file and offset of each problem and note."""
    return [(problem.file, problem.offset) for problem in report.problems + report.notes]


def test_inspection_counts_the_contents_of_an_intact_directory() -> None:
    report = inspect_directory(make_folder())
    assert [str(problem) for problem in report.problems + report.notes] == []
    assert report.recovered is not None
    assert report.recovered.clean
    assert report.recovered.definitions == {b"q one": b"value"}
    by_id = {queue.queue_id: queue for queue in report.queues}
    assert by_id[1].messages() == 6 * 6 + 1
    assert (by_id[1].in_segments, by_id[1].in_journal) == (36, 1)
    assert (by_id[2].messages(), by_id[3].messages()) == (3, 3)
    assert sum(segment.readable_count for segment in report.segments) == 36
    assert report.segments[0].settled == [(1, 2), (9, 10), (17, 18), (25, 26)]
    snapshot, *journal = report.files
    assert journal[0].first_sequence > 1, "a file is gone, so the snapshot counts"
    assert snapshot.number >= journal[0].first_sequence - 1
    for one, next_one in pairwise(journal):
        assert one.last_sequence + 1 == next_one.first_sequence


def test_stored_messages_merges_journal_and_segments_in_index_order() -> None:
    disk = make_folder()
    recovered = read_directory(disk)
    found = list(stored_messages(disk, recovered, 1))
    assert [message.index for message in found] == sorted(message.index for message in found)
    assert found[-1].message.body == b"kept"
    assert found[-1].redelivered
    assert found[0].file == SEGMENT
    assert {message.file.partition("-")[0] for message in found} == {"queues/1", "journal"}
    assert len(found) == 37


def test_an_empty_directory_has_no_problems() -> None:
    report = inspect_directory(FakeDisk())
    assert (report.problems, report.notes, report.queues) == ([], [], [])


FOLDER = make_folder()
BITS = {name: len(FOLDER.content(name)) * 8 for name in FOLDER.names()}


@long_after(3, "name", BITS)
@settings(max_examples=60, deadline=None)
@given(data=st.data())
def test_a_flipped_bit_is_reported_with_its_file_and_offset(name: str, data: st.DataObject) -> None:
    place = data.draw(st.integers(0, BITS[name] - 1))
    content = bytearray(FOLDER.content(name))
    content[place // 8] ^= 1 << place % 8
    report = damaged(name, bytes(content))
    if name == "lock":
        # A changed digit is just another process id, which is undetectable and harmless.
        assert report.problems == []
        return
    assert report.problems, "not found"
    first = report.problems[0]
    assert first.file == name
    # The reported offset is the start of the damaged header or block.
    assert first.offset <= place // 8
    assert place // 8 - first.offset < 1400


def damaged(name: str, content: bytes) -> DirectoryReport:
    """Inspect the directory with one file's content replaced."""
    disk = FakeDisk()
    for other in BITS:
        disk.put(other, FOLDER.content(other))
    disk.put(name, content)
    return inspect_directory(disk)


LAST = max(name for name in BITS if name.startswith("journal-"))


def test_a_truncated_last_block_is_noted_as_a_torn_tail() -> None:
    content = FOLDER.content(LAST)
    for size in range(len(content) - 30, len(content)):
        report = damaged(LAST, content[:size])
        # After a clean stop, the mark also reveals that synced data is missing.
        assert [problem.file for problem in report.problems] == [MARK_NAME]
        assert [note.file for note in report.notes] == [LAST]
        assert "the next start cuts off the last" in report.notes[0].description
        assert report.recovered is not None
        assert not report.recovered.clean


def test_trailing_zeros_are_a_note_and_not_a_problem() -> None:
    report = damaged(LAST, FOLDER.content(LAST) + bytes(4096))
    assert (report.problems, len(report.notes)) == ([], 1)


def test_a_missing_or_truncated_middle_journal_file_is_reported() -> None:
    middle = sorted(name for name in BITS if name.startswith("journal-"))[1]
    content = FOLDER.content(middle)
    report = damaged(middle, content[: len(content) - 5])
    assert report.problems[0].file == middle
    disk = FakeDisk()
    for name in BITS:
        if name != middle:
            disk.put(name, FOLDER.content(name))
    report = inspect_directory(disk)
    assert "are missing before this one" in report.problems[0].description


def test_a_missing_or_truncated_segment_is_reported() -> None:
    content = FOLDER.content(SEGMENT)
    cut = damaged(SEGMENT, content[:-100])
    assert any(problem.offset == len(content) - 100 for problem in cut.problems)
    disk = FakeDisk()
    for name in BITS:
        if name != SEGMENT:
            disk.put(name, FOLDER.content(name))
    report = inspect_directory(disk)
    assert [str(problem) for problem in report.problems] == [
        f"{SEGMENT}, offset 0: missing, with 24 messages"
    ]


def test_a_damaged_segment_is_reported_and_other_messages_are_still_listed() -> None:
    content = FOLDER.content(SEGMENT)
    others = [each.index for each in messages_with(b"")[0] if each.file != SEGMENT]
    for broken, offset, left in (
        (b"", 0, 0),
        (content[:-100], len(content) - 100, 0),
        (content[:-1] + b"?", content.rindex(b"segb"), 1),
    ):
        found, problems = messages_with(broken)
        assert [each.index for each in found if each.file != SEGMENT] == others
        assert len(found) > len(others) or not left
        assert (SEGMENT, offset) in problems


def messages_with(content: bytes) -> tuple[list[StoredMessage], list[tuple[str, int]]]:
    """Return queue 1's messages and the problems. Empty `content` deletes the segment."""
    disk = FakeDisk()
    for name in BITS:
        if name != SEGMENT:
            disk.put(name, FOLDER.content(name))
    if content:
        disk.put(SEGMENT, content)
    recovered = read_directory(disk)
    found = list(stored_messages(disk, recovered, 1))
    return found, [(problem.file, problem.offset) for problem in recovered.problems]


def test_a_segment_overwritten_with_another_is_reported() -> None:
    """Both segments are from the same queue and run, so the block checksums are valid."""
    disk = FakeDisk()
    store = Store(disk)
    for _ in range(2):
        page_out(store, 1, [store.publish(b"same size", 1)[0] for _ in range(3)])
        store.logs[1].backlog.seal()
    disk.put(segment_name(1, 2), disk.content(segment_name(1, 1)))
    report = inspect_directory(disk)
    assert [str(problem) for problem in report.problems] == [
        f"{segment_name(1, 2)}, offset 32: expected 3 messages, but 0 can be read"
    ]


def test_trailing_bytes_in_a_segment_are_a_note_and_not_a_problem() -> None:
    report = damaged(SEGMENT, FOLDER.content(SEGMENT) + b"half a block")
    assert report.problems == []
    assert places(report) == [(SEGMENT, len(FOLDER.content(SEGMENT)))]


def test_an_unreferenced_segment_and_its_damage_are_only_notes() -> None:
    stray = segment_name(9, 1)
    content = bytearray(FOLDER.content(SEGMENT))
    content[-1] ^= 1
    report = damaged(stray, bytes(content))
    assert report.problems == []
    assert [note.file for note in report.notes] == [stray, stray]
    assert (
        report.notes[0].description
        == "the journal does not reference it: the next start removes it"
    )


def test_a_newer_format_is_reported_with_its_version_and_refused() -> None:
    for name, magic in ((LAST, b"AMQBJRNL"), ("definitions", b"AMQBDEFS")):
        content = bytearray(FOLDER.content(name))
        content[: len(content)] = newer(bytes(content), magic)
        report = damaged(name, bytes(content))
        assert report.recovered is None
        assert f"format version {FLAGGED_VERSION + 1}" in report.refusal
        assert (name, 8) in places(report)


def newer(content: bytes, magic: bytes) -> bytes:
    """Return the file with a header of the next format version."""
    header = bytearray(file_header(magic, 4, SEED))
    header[11] = FLAGGED_VERSION + 1
    header[28:32] = zlib.crc32(bytes(header[:28])).to_bytes(4, "big")
    return bytes(header) + content[FILE_HEADER_BYTES:]


def test_a_journal_file_under_the_wrong_name_is_reported() -> None:
    report = damaged(journal_name(5), FOLDER.content(journal_name(4)))
    assert (journal_name(5), 12) in places(report)


def test_leftover_and_unknown_files_are_not_reported_as_problems() -> None:
    report = damaged("definitions.new", FOLDER.content("definitions")[:40])
    assert report.problems == []
    assert {note.file for note in report.notes} == {"definitions.new"}
    report = damaged("journal-000000000001.damaged", b"?")
    assert places(report) == [("journal-000000000001.damaged", 0)]
    report = damaged("notes.txt", b"?")
    assert (places(report), report.unknown_files) == ([], ["notes.txt"])


def test_inspection_explains_why_a_damaged_snapshot_prevents_startup() -> None:
    disk = make_folder()
    disk.put("definitions", disk.content("definitions")[:-1])
    disk.delete("definitions.copy")
    report = inspect_directory(disk)
    assert report.recovered is None
    assert report.refusal.startswith("definitions, offset 32: ")
    # The other files are still inspected, without false reports.
    assert {problem.file for problem in report.problems} == {"definitions"}
    assert len(report.files) == 4
    assert len(report.segments) == 2


def test_no_damaged_block_duplicates_a_message() -> None:
    """This includes a block that records the move of messages to a segment."""
    for name in BITS:
        if not name.startswith("journal-"):
            continue
        at = FOLDER.content(name).find(b"blok")
        while at >= 0:
            content = bytearray(FOLDER.content(name))
            content[at + 24] ^= 1
            disk = FakeDisk()
            for other in BITS:
                disk.put(other, FOLDER.content(other))
            disk.put(name, bytes(content))
            found = [each.index for each in stored_messages(disk, read_directory(disk), 1)]
            assert len(found) == len(set(found)), (name, at)
            at = FOLDER.content(name).find(b"blok", at + 1)


@settings(max_examples=60, deadline=None)
@given(st.data())
def test_inspection_finds_every_problem_that_startup_finds(data: st.DataObject) -> None:
    name = data.draw(st.sampled_from([name for name in BITS if name != "lock"]))
    content = bytearray(FOLDER.content(name))
    for _ in range(3):
        content[data.draw(st.integers(0, len(content) - 1))] ^= data.draw(st.integers(0, 255))
    report = damaged(name, bytes(content))
    if report.recovered is None:
        assert report.refusal
        return
    found = set(places(report))
    for problem in report.recovered.problems:
        assert (problem.file, problem.offset) in found
