"""Reads the snapshot and the journal files at a start, and makes the state of all queues from them.

Files are given oldest first and each is read once. A message is there as long as no later record
settled it; an index that a settled range names never comes back. Definitions are replayed from the
block on that follows the snapshot.

Nothing is decoded that is settled later in the same file, or that a segment has: what is left of a
file becomes messages when the file is at its end. Segments are not opened at all: the snapshot and
the SEGMENT records behind it say what counts of them (backlog.py).

Damage is never served and never passed over in silence: each unreadable stretch becomes a `Problem`
with file and offset, and what is sound after it is used. The bytes behind the last sound block of
the last file are what a crash tears: they are the `torn_tail`, which the caller cuts off. Damaged
definitions stop the start with a DiskError, since a node without them would drop the messages of
queues that it no longer knows; so do files that do not belong together, or have another's name:
what was settled would come back.

`redelivered`: after a crash every recovered entry carries it. After a clean stop (the last record
is STOPPED) only those entries do that had been delivered before.
"""

from __future__ import annotations

from typing import Final, final

from mypy_extensions import i64

from amqbroker.errors import DiskError
from amqbroker.message import WRITTEN, Entry, Message, index_of
from amqbroker.store.blocks import BlockReader, guess_header_crc
from amqbroker.store.file_index import FileIndex, without
from amqbroker.store.mark import MARK_NAME, read_mark
from amqbroker.store.ranges import Ranges
from amqbroker.store.records import (
    BLOCK_HEADER_BYTES,
    FILE_HEADER_BYTES,
    JOURNAL_MAGIC,
    SNAPSHOT_MAGIC,
    SNAPSHOT_NAME,
    RecordError,
    RecordVisitor,
    SegmentPart,
    journal_name,
    read_entry,
    read_file_header,
    read_message,
    read_records,
)
from amqbroker.store.recovered_segments import RecoveredSegments
from amqbroker.store.segment import Segment

NO_QUEUE: Final = 0
NO_BLOCK: Final = -1


@final
class Problem:
    """Bytes that could not be used: where they are, and why."""

    def __init__(self, file: str, offset: int, what: str) -> None:
        self.file = file
        self.offset = offset
        self.what = what

    def __str__(self) -> str:
        return f"{self.file}, offset {self.offset}: {self.what}"


@final
class RecoveredFile:
    """A journal file that was found. `blocks` and `last_sequence` are of what is sound in it. The
    mark proves that its first `marked_size` bytes were synced."""

    def __init__(self, number: int, size: int) -> None:
        self.number = number
        self.size = size
        self.blocks = 0
        self.last_sequence = 0
        self.marked_size = 0


@final
class Recovered:
    """The state that the data folder holds.

    `messages` has the entries of each queue in index order, but for those in its `segments`; `live`
    how many of them each journal file holds. `redelivered` says which messages in segments had been
    delivered before, `deliveries` how often some of them came back since they were written there,
    `next_segment` which number a new segment may have. `next_index` has every queue that is known
    to have given an index. `sequence` is the last block's. `snapshot_sequence` is the last block
    that the snapshot covers; of queues with ids below `snapshot_queue_id` it has all that are left.
    `undone` are definitions behind it that are no more. Journal files `marked_oldest` (0: unknown)
    and `marked_number` and block `marked_sequence` must be there, as the mark says.
    """

    def __init__(self) -> None:
        self.definitions: dict[bytes, bytes] = {}
        self.messages: dict[int, list[Entry]] = {}
        self.next_index: dict[int, int] = {}
        self.live: dict[int, dict[int, int]] = {}
        self.segments: dict[int, list[Segment]] = {}
        self.redelivered: dict[int, Ranges] = {}
        self.deliveries: dict[int, dict[int, int]] = {}
        self.next_segment: dict[int, int] = {}
        # By queue, the last publish of each process of a cluster.
        self.numbers: dict[int, dict[int, int]] = {}
        self.next_queue_id = 1
        self.files: list[RecoveredFile] = []
        self.sequence = 0
        self.snapshot_sequence = 0
        self.snapshot_queue_id = 1
        self.undone: list[tuple[bytes, bytes]] = []
        self.marked_number = 0
        self.marked_sequence = 0
        self.marked_oldest = 0
        self.clean = False
        self.problems: list[Problem] = []
        self.torn_tail: Problem | None = None
        # The tail is zeros: room for blocks that were never written.
        self.tail_is_room = False

    def misses_blocks(self) -> bool:
        """Whether the end of the journal was there once: then no crash tore it."""
        return self.marked_sequence > self.sequence


@final
class QueueState:
    """The state of one queue, from which the journal goes on."""

    __slots__ = ("deliveries", "live", "next_index", "next_segment", "redelivered", "segments")

    def __init__(self, recovered: Recovered, queue_id: int) -> None:
        self.next_index: i64 = recovered.next_index[queue_id]
        self.live = recovered.live.get(queue_id, {})
        self.segments = recovered.segments.get(queue_id, [])
        redelivered = recovered.redelivered.get(queue_id)
        self.redelivered = redelivered if redelivered is not None else Ranges()
        self.deliveries = recovered.deliveries.get(queue_id, {})
        self.next_segment: i64 = recovered.next_segment.get(queue_id, 1)


@final
class _Queue:
    """One queue while the files are read. `entries` are of the files before; `fresh` is what the
    file that is being read has, None if it has nothing of this queue."""

    __slots__ = (
        "deliveries",
        "entries",
        "fresh",
        "next_index",
        "next_segment",
        "redelivered",
        "segments",
    )

    def __init__(self) -> None:
        self.entries: dict[int, Entry] = {}
        self.fresh: FileIndex | None = None
        self.next_index: i64 = 0
        self.next_segment: i64 = 1
        self.segments = RecoveredSegments()
        self.redelivered = Ranges()
        self.deliveries: dict[int, int] = {}

    def journaled(self) -> list[Entry]:
        """The entries in journal files that are in no segment, in index order."""
        entries = list(self.entries.values())
        last: i64 = -1
        for entry in entries:
            if entry.index < last:
                entries.sort(key=index_of)
                break
            last = entry.index
        if not self.segments.is_empty():
            # The record that moved them there may be in a block that is damaged.
            return [entry for entry in entries if not self.segments.has(entry.index)]
        return entries

    def forget(self, first: i64, last: i64) -> None:
        """Forget entries that are not in the journal any more."""
        if self.fresh is not None:
            self.fresh.drop(first, last)
        self.entries = without(self.entries, first, last)


class Recovery(RecordVisitor):
    """Folds the snapshot and then the journal files, oldest first. `finish` gives the result."""

    def __init__(self) -> None:
        self._result = Recovered()
        self._queues: dict[int, _Queue] = {}
        # Of `_queue_id`: most records name the queue that the one before named.
        self._queue = _Queue()
        self._queue_id: i64 = NO_QUEUE
        self._file: i64 = 0
        # Those with something `fresh`, and for SAME records where their messages are.
        self._fresh: list[_Queue] = []
        self._same: dict[int, int] = {}
        # The last one that a journal file has.
        self._last_block: i64 = NO_BLOCK
        # The snapshot does not cover the block that is being read.
        self._is_news = True
        self._snapshot_is_complete = False

    def add_snapshot(self, data: bytes) -> None:
        """Read the definitions snapshot. Raises DiskError if it is damaged."""
        header = read_file_header(SNAPSHOT_NAME, data, SNAPSHOT_MAGIC)
        if header is None:
            raise _damaged_snapshot(0, "the file header is damaged")
        reader = BlockReader(data, header.crc)
        while reader.next():
            try:
                read_records(data, reader.start, reader.end, self)
            except RecordError as error:
                raise _damaged_snapshot(error.offset, error.what) from error
        if reader.damage:
            raise _damaged_snapshot(*reader.damage[0])
        if reader.tail >= 0:
            raise _damaged_snapshot(reader.tail, reader.tail_what)
        if not self._snapshot_is_complete:
            raise _damaged_snapshot(len(data), "the end is missing")
        self._result.snapshot_sequence = header.number
        self._result.sequence = header.number

    def add_mark(self, data: bytes) -> None:
        """Read which journal file and block must be there. A damaged mark is a problem, and says
        nothing; DiskError if its format is newer."""
        mark = read_mark(data)
        if mark is None:
            what = "damaged: nobody knows whether the last journal files are missing"
            self._note(MARK_NAME, 0, what)
            return
        self._result.marked_number = mark.number
        self._result.marked_sequence = mark.sequence
        self._result.marked_oldest = mark.oldest

    def add_file(self, number: int, data: bytes, is_last: bool) -> None:
        """Read a journal file. DiskError if its format is newer or definitions are missing."""
        name = journal_name(number)
        file = RecoveredFile(number, len(data))
        self._result.files.append(file)
        # Even by an empty one: a broker may have served on a full disk.
        self._result.clean = False
        if not data:
            return
        header = read_file_header(name, data, JOURNAL_MAGIC)
        if header is not None:
            if header.number != number:
                raise DiskError(
                    f"{name} holds {journal_name(header.number)}, as its header says: it was copied"
                    " or renamed. Give the journal files their names back"
                )
            crc = header.crc
        else:
            guessed = guess_header_crc(data, JOURNAL_MAGIC, number)
            if guessed is None:
                self._note_tail(
                    name, 0, "the file header is damaged or incomplete", len(data), is_last
                )
                return
            self._note(name, 0, "the file header is damaged; the blocks behind it are not")
            crc = guessed
        self._file = number
        reader = BlockReader(data, crc)
        damages_noted = 0
        while reader.next():
            while damages_noted < len(reader.damage):
                self._note(name, *reader.damage[damages_noted])
                damages_noted += 1
            self._add_block(name, data, reader, file)
        self._decode_fresh(data)
        if reader.tail >= 0:
            self._note_tail(name, reader.tail, reader.tail_what, len(data), is_last)
            self._result.tail_is_room = reader.tail_is_room()

    def finish(self) -> Recovered:
        """The state after the last file."""
        result = self._result
        self._look_at_the_end()
        for queue_id, queue in self._queues.items():
            result.next_index[queue_id] = queue.next_index
            result.next_queue_id = max(result.next_queue_id, queue_id + 1)
            result.next_segment[queue_id] = queue.next_segment
            self._finish_segments(queue_id, queue)
            entries = queue.journaled()
            if entries:
                self._finish_entries(queue, entries)
                result.messages[queue_id] = entries
                result.live[queue_id] = live_by_file(entries)
        return result

    def _finish_entries(self, queue: _Queue, entries: list[Entry]) -> None:
        is_clean = self._result.clean
        for entry in entries:
            entry.redelivered = not is_clean or queue.redelivered.contains(entry.index)
            if queue.deliveries:
                # What is written once more has a newer count than a record before.
                entry.deliveries = max(entry.deliveries, queue.deliveries.get(entry.index, 0))

    def _look_at_the_end(self) -> None:
        """Files go oldest first: if any is left, the last one is, with what the snapshot covers and
        what the mark names. The mark knows of those that went."""
        result = self._result
        covered = result.snapshot_sequence
        last = result.files[-1].number if result.files else 0
        name = MARK_NAME
        what = ""
        if covered and not last:
            name = SNAPSHOT_NAME
            what = f"it covers blocks up to {covered}, and there is no journal file"
        elif NO_BLOCK < self._last_block < covered:
            name = SNAPSHOT_NAME
            what = (
                f"it covers blocks up to {covered}, and the journal files end with block"
                f" {self._last_block}"
            )
        elif result.marked_number > last:
            what = f"{journal_name(result.marked_number)} was the last one, and it is missing"
        elif result.misses_blocks():
            what = (
                f"there were blocks up to {result.marked_sequence}, and the journal files end with"
                f" block {result.sequence}"
            )
        elif 0 < result.marked_oldest < (result.files[0].number if last else 0):
            what = f"{journal_name(result.marked_oldest)} was the first one, and it is missing"
        torn = result.torn_tail
        if torn is not None:
            torn.what = ("" if result.misses_blocks() else "torn by a crash: ") + torn.what
        if what:
            # A clean stop that is found was not the last one.
            result.clean = False
            self._note(name, 0, f"{what}: some are lost")

    def _finish_segments(self, queue_id: int, queue: _Queue) -> None:
        segments = queue.segments.live()
        if not segments:
            return
        self._result.segments[queue_id] = segments
        if not self._result.clean:
            queue.redelivered.add(segments[0].first, segments[-1].last)
        self._result.redelivered[queue_id] = queue.redelivered
        self._result.deliveries[queue_id] = {
            index: count
            for index, count in queue.deliveries.items()
            if queue.segments.has(index) and index not in queue.entries
        }

    def on_message(self, queue_id: i64, index: i64, record_at: i64, message_at: i64) -> None:
        """A message in a queue."""
        queue = self._queue_of(queue_id)
        if index >= queue.next_index:
            queue.next_index = index + 1
        elif queue.segments.has(index):
            return
        if queue.fresh is None:
            queue.fresh = FileIndex()
            self._fresh.append(queue)
        queue.fresh.add(index, record_at)
        if record_at != message_at:
            self._same[record_at] = message_at

    def _decode_fresh(self, data: bytes) -> None:
        """The file is at its end: what is left of it becomes messages."""
        messages: dict[int, Message] = {}
        message: Message | None = None
        for queue in self._fresh:
            assert queue.fresh is not None
            for record_at in queue.fresh.offsets():
                if not self._same:
                    message = read_message(data, record_at, message)
                else:
                    message_at = self._same.get(record_at, record_at)
                    known = messages.get(message_at)
                    message = read_message(data, message_at, message) if known is None else known
                    messages[message_at] = message
                entry = read_entry(data, record_at, message)
                entry.state = WRITTEN
                entry.file = self._file
                queue.entries[entry.index] = entry
            queue.fresh = None
        self._fresh = []
        self._same = {}

    def on_settled(self, queue_id: i64, first: i64, last: i64) -> None:
        """Remove settled entries."""
        queue = self._queue_of(queue_id)
        if last >= queue.next_index:
            queue.next_index = last + 1
        queue.forget(first, last)
        if self._is_news and not queue.segments.is_empty():
            queue.segments.settle(first, last)

    def on_segment(self, part: SegmentPart) -> None:
        """Entries went from the journal into a segment, or less of a segment counts."""
        queue = self._queue_of(part.queue_id)
        if part.last >= queue.next_index:
            queue.next_index = part.last + 1
        # Also of one that is gone: its records may be read once more at the next start.
        if part.number >= queue.next_segment:
            queue.next_segment = part.number + 1
        if part.added_from <= part.last:
            queue.forget(part.added_from, part.last)
        if self._is_news:
            queue.segments.put(part)

    def on_redelivered(self, queue_id: i64, first: i64, last: i64) -> None:
        """Note entries that had been delivered before."""
        queue = self._queue_of(queue_id)
        # Of messages that do not outlive a restart nothing else is known.
        if last >= queue.next_index:
            queue.next_index = last + 1
        queue.redelivered.add(first, last)

    def on_deliveries(self, queue_id: i64, index: i64, deliveries: i64) -> None:
        """This message came back so often, if it is still there."""
        queue = self._queue_of(queue_id)
        if index >= queue.next_index:
            queue.next_index = index + 1
        queue.deliveries[index] = deliveries

    def on_number(self, queue_id: i64, source: i64, number: i64) -> None:
        """The queue has all that this process published to it, up to this number."""
        self._result.numbers.setdefault(queue_id, {})[source] = int(number)

    def on_define(self, key: bytes, value: bytes) -> None:
        """A definition is made or replaced."""
        if self._is_news:
            self._undo(key, value)
            self._result.definitions[key] = value

    def on_undefine(self, key: bytes) -> None:
        """A definition is gone."""
        if self._is_news:
            self._undo(key, b"")
            self._result.definitions.pop(key, None)

    def _undo(self, key: bytes, value: bytes) -> None:
        before = self._result.definitions.get(key, value)
        if before != value:
            self._result.undone.append((key, before))

    def on_stopped(self) -> None:
        """A clean stop, unless a block or a file follows."""
        self._result.clean = True

    def on_next_index(self, queue_id: i64, index: i64) -> None:
        """The snapshot knows this queue."""
        self._queue_of(queue_id).next_index = index

    def on_next_queue(self, queue_id: i64) -> None:
        """The snapshot's free queue id."""
        self._result.next_queue_id = queue_id
        self._result.snapshot_queue_id = queue_id

    def on_end(self) -> None:
        """The snapshot is complete."""
        self._snapshot_is_complete = True

    def _queue_of(self, queue_id: i64) -> _Queue:
        if queue_id != self._queue_id:
            queue = self._queues.get(queue_id)
            if queue is None:
                queue = _Queue()
                self._queues[queue_id] = queue
            self._queue_id = queue_id
            self._queue = queue
        return self._queue

    def _add_block(self, name: str, data: bytes, reader: BlockReader, file: RecoveredFile) -> None:
        result = self._result
        sequence: int = reader.sequence
        last = self._last_block
        if last == NO_BLOCK and all(each.size <= FILE_HEADER_BYTES for each in result.files[:-1]):
            if sequence > result.snapshot_sequence + 1:
                begin = f"{name} begins with block {sequence}"
                if reader.damage:
                    offset, what = reader.damage[0]
                    begin = f"{name}, offset {offset}: {what}. The first sound one is {sequence}"
                raise DiskError(
                    f"{begin}, but the file '{SNAPSHOT_NAME}' covers"
                    f" blocks up to {result.snapshot_sequence} only: definitions are missing,"
                    " restore the folder from a copy"
                )
        elif sequence <= last:
            raise DiskError(
                f"{name} has block {sequence}, but a file before it has block {last}:"
                " they are not of one data folder, or not of one time. Restore all files of the"
                " folder from one copy"
            )
        else:
            last = result.snapshot_sequence if last == NO_BLOCK else last
            if sequence > last + 1:
                what = f"blocks {last + 1} to {sequence - 1} are missing before this one"
                self._note(name, reader.start - BLOCK_HEADER_BYTES, what)
        file.blocks += 1
        file.last_sequence = sequence
        if sequence <= result.marked_sequence and file.number == result.marked_number:
            file.marked_size = reader.end
        self._last_block = sequence
        result.sequence = max(result.sequence, sequence)
        result.clean = False
        self._is_news = sequence > result.snapshot_sequence
        try:
            read_records(data, reader.start, reader.end, self)
        except RecordError as error:
            self._note(name, error.offset, error.what)

    def _note(self, name: str, offset: int, what: str) -> None:
        self._result.problems.append(Problem(name, offset, what))

    def _note_tail(self, name: str, offset: int, what: str, size: int, is_last: bool) -> None:
        if is_last:
            what = f"{what}; the last {size - offset} bytes are cut off"
            self._result.torn_tail = Problem(name, offset, what)
        else:
            self._note(name, offset, what)


def live_by_file(entries: list[Entry]) -> dict[int, int]:
    """How many of them each journal file has."""
    live: dict[int, int] = {}
    file: i64 = 0
    count: i64 = 0
    for entry in entries:
        if entry.file != file:
            if count > 0:
                live[file] = live.get(file, 0) + count
            file = entry.file
            count = 0
        count += 1
    live[file] = live.get(file, 0) + count
    return live


def _damaged_snapshot(offset: int, what: str) -> DiskError:
    return DiskError(
        f"{SNAPSHOT_NAME}, offset {offset}: {what}. Without its definitions the node would drop the"
        " messages of its queues, so it does not start: restore the file from a copy"
    )


def fold(snapshot: bytes | None, files: list[tuple[int, bytes]]) -> Recovered:
    """The state that a snapshot, if there is one, and journal files, oldest first, add up to."""
    recovery = Recovery()
    if snapshot is not None:
        recovery.add_snapshot(snapshot)
    for number, data in files:
        recovery.add_file(number, data, number == files[-1][0])
    return recovery.finish()
