"""The node's write-ahead log: what must be durable gathers here and leaves in batches.

Queues append entries and settle them, the vhosts put definitions; nothing is encoded until
`take_batch`. While the edge writes one batch the next one gathers, so that however many queues and
connections there are, one sync serves all that came meanwhile. Each append answers with the
position of its batch; it is durable as soon as `synced_position` has reached it.

States of an entry here:

    VOLATILE --append--> PENDING --take_batch--> WRITTEN --settle--> SETTLED, written as a range
                            |
                            +--settle, stored--> SETTLED, never written at all

An entry that is WRITTEN and whose place others take (`replaces`) is REPLACED until those are on
disk (replacing.py). A batch with a transaction is `whole`: a crash leaves all of it, or nothing.

What waits long does not stay: entries move to segments of their queue (`QueueLog.stored`,
backlog.py), or, if they are few, are written once more (`rewrite`), so that old files can go.

Invariants:
- One batch at a time is with the edge: after `take_batch` gave one, `synced`, `refused` or `failed`
  comes before the next.
- A batch that was `refused`, as the disk is full, is put back as if it had not been taken. While it
  waits for room, only what makes room is written: what is settled or deleted.
- Once `failed`, nothing is written, synced or confirmed again: the disk may have dropped what it
  was given.
- Journal files go oldest first, and only when no entry in them lives, since later files hold the
  settled ranges of earlier ones. Before a file goes, a snapshot has the definitions that it held.
- A queue id and an index are never given twice.
"""

from __future__ import annotations

from typing import Final

from mypy_extensions import i64

from amqbroker.message import IN_SEGMENT, PENDING, WRITTEN, Entry
from amqbroker.store import encoding, replacing, rewriting
from amqbroker.store.batch import Batch as Batch
from amqbroker.store.in_flight import InFlightBatch, JournalFile
from amqbroker.store.old_files import OldFiles
from amqbroker.store.pending_numbers import PendingNumbers
from amqbroker.store.queue_log import ENTRY_OVERHEAD_BYTES, QueueLog
from amqbroker.store.ranges import split
from amqbroker.store.records import (
    DELIVERIES,
    FILE_HEADER_BYTES,
    JOURNAL_MAGIC,
    SETTLED_RANGES,
    BlockWriter,
    SegmentPart,
    file_header,
    header_crc,
)
from amqbroker.store.recovery import QueueState, Recovered
from amqbroker.store.segment_outbox import SegmentOutbox
from amqbroker.store.segments import segment_name
from amqbroker.store.snapshot import encode_snapshot

# A file is small enough to be read at once, and large enough that most messages die before their
# file is full.
JOURNAL_FILE_BYTES: Final = 64 * 1024 * 1024
# Settled ranges are not waited for: a write this late loses no promise, and spares a write for each
# ack.
SETTLE_DELAY_S: Final = 0.05
# So many ranges are written at once, whatever the time. A range costs about 100 bytes of memory.
WAITING_RANGES_MAX: Final = 10_000
# The position of a batch that only makes room.
RELIEF: Final = -1

# What the next batch has, after the disk was full or not.
ALL: Final = 0  # all that waits
TRY_ALL: Final = 1  # the same, as there may be room again
RELIEVE: Final = 2  # only records that make room
NOTHING: Final = 3  # there was no room for these either: `retry` must come first


class Journal:
    """The one journal of a node. Without arguments: a new one in an empty folder."""

    def __init__(
        self,
        recovered: Recovered | None = None,
        file_number: i64 = 1,
        seed: bytes = bytes(8),
        file_bytes_max: i64 = JOURNAL_FILE_BYTES,
        settle_delay_s: float = SETTLE_DELAY_S,
    ) -> None:
        """Continue from `recovered`; file `file_number` holds a header with `seed` only."""
        recovered = recovered or Recovered()
        self.position: i64 = 1
        self.synced_position: i64 = 0
        self.pending_bytes: i64 = 0
        self.broken = False
        self.failure = ""
        self.next_queue_id: i64 = recovered.next_queue_id
        self.seed = seed
        self.file_bytes_max: i64 = file_bytes_max
        # Settled ranges that nobody waits for are written this much later.
        self.settle_delay_s = settle_delay_s
        # What waits for the next batch.
        self.appended: list[Entry] = []
        # Entries that moved to segments: those in `appended`, and what all are of `pending_bytes`.
        self._moved: i64 = 0
        self.moved_bytes: i64 = 0
        self._defined: list[tuple[bytes, bytes | None]] = []
        # The positions of the last changes of definitions, by key, the oldest first (`forget`).
        self.changed: dict[bytes, int] = {}
        self.can_wait = False  # definitions may be written as late as settled ranges
        self._defined_are_due = False
        # While somebody `shares` them: all definitions that change, and whether no disk has them.
        self.shares = False
        self.shared: list[tuple[bytes, bytes | None, bool]] = []
        self.awaits_turn = False  # others must have what they get in this turn
        # In a cluster: the numbers of the publishes that wait for the next batch.
        self.numbers = PendingNumbers()
        self.dirty: list[QueueLog] = []
        self.ranges: i64 = 0  # settled ranges of all logs
        self.counted: list[QueueLog] = []  # logs with new counts of deliveries
        self.replaces = False  # others take the places of those that are settled now
        self.replaced: list[Entry] = []  # these were, and no batch says so yet
        self._holds: i64 = 0  # transactions that are being carried out
        self._is_whole = False  # a crash leaves all of the next batch, or nothing
        self._settle_deadline = -1.0  # -1: not known, `due` has not been asked since
        self._settles_are_due = False
        self._stops = False
        self._redelivered: list[Entry] = []
        self._rewrites: list[Entry] = []
        self.old_files = OldFiles()
        self.segments = SegmentOutbox(seed)
        # The batch that is with the edge; 0 for none.
        self._in_flight: i64 = 0
        self._taken: InFlightBatch | None = None
        self._next: i64 = ALL
        self._starts_again = False  # the file that was begun is not there
        # Settled ranges that a batch took, and those that wait for a segment to be there.
        self._held: list[tuple[i64, list[tuple[int, int]]]] = []
        self._returned: list[tuple[i64, list[tuple[int, int]]]] = []
        # What the files hold.
        self.definitions: dict[bytes, bytes] = dict(recovered.definitions)
        self.logs: dict[int, QueueLog] = {}
        self.queue_states: dict[int, QueueState] = {}
        self._writer = BlockWriter(recovered.sequence)
        self._files: list[JournalFile] = []
        self.files_by_number: dict[int, JournalFile] = {}
        self._covered: i64 = file_number  # the snapshot on disk covers the files before this one
        self._recover(recovered)
        self._file = self._add_file(file_number)
        self._file_bytes: i64 = FILE_HEADER_BYTES
        self._file_crc = header_crc(file_header(JOURNAL_MAGIC, file_number, seed))

    def open_queue(self, queue_id: i64) -> QueueLog:
        """The log of a durable queue, new or recovered."""
        assert queue_id not in self.logs, f"queue {queue_id} is open"
        state = self.queue_states.pop(queue_id, None)
        if state is None:
            log = QueueLog(self, queue_id, 0, {})
        else:
            log = QueueLog(self, queue_id, state.next_index, state.live)
            log.counts.in_segments = state.deliveries
            log.backlog.recover(state.segments, state.redelivered, state.next_segment)
        self.logs[queue_id] = log
        if queue_id >= self.next_queue_id:
            self.next_queue_id = queue_id + 1
        return log

    def drop_unclaimed(self) -> int:
        """After a start, all queues are open: forget what no queue claims, and say how much."""
        dropped = 0
        for state in self.queue_states.values():
            for number, count in state.live.items():
                self.files_by_number[number].live -= count
                dropped += count
            for segment in state.segments:
                dropped += segment.live()
                self.segments.unlink(segment)
        self.queue_states = {}
        return dropped

    def moved(self, count: i64) -> None:
        """Forget waiting entries that are in segments, as soon as there are enough of them. `count`
        more are."""
        self._moved += count
        if self._moved * 2 >= len(self.appended):
            self.appended = [entry for entry in self.appended if entry.state == PENDING]
            self._moved = 0

    def let_go(self) -> None:
        """Nobody will write this journal any more: it forgets what it was to write."""
        self.appended = []
        self.replaced = []
        self._redelivered = []
        self._rewrites = []
        self._taken = None

    def define(self, key: bytes, value: bytes, durable: bool = True) -> i64:
        """Make or replace a definition; the position to wait for."""
        return self._define(key, value, durable)

    def undefine(self, key: bytes, durable: bool = True) -> i64:
        """Take a definition back; the position to wait for."""
        return self._define(key, None, durable)

    def note_changed(self, key: bytes) -> None:
        """Let all who ask for this definition wait for this turn."""
        self.changed.pop(key, None)
        self.changed[key] = int(self.position)

    def forget(self, reached: i64) -> None:
        """Forget when definitions were changed that hold for good now."""
        while self.changed:
            key = next(iter(self.changed))
            if self.changed[key] > reached:
                break
            del self.changed[key]

    def hold(self) -> None:
        """A transaction begins: no batch is taken until it is over."""
        self._holds += 1

    def is_held(self) -> bool:
        """Whether any is under way."""
        return self._holds > 0

    def go_on(self, *, is_whole: bool) -> None:
        """End a hold. If the next batch `is_whole`, a crash leaves all of it or nothing."""
        self._holds -= 1
        self._is_whole = self._is_whole or is_whole

    def be_whole(self) -> None:
        """A crash leaves all of the next batch, or nothing."""
        self._is_whole = True

    def replaced_in(self, queue_id: i64) -> list[tuple[int, int]]:
        """Indexes in segments of a queue that are settled, and that no batch on disk names."""
        taken = [] if self._taken is None else self._taken.replaced
        entries = replacing.in_segments(taken + self.replaced)
        return replacing.ranges_of(entries).get(queue_id, [])

    def stop(self, redelivered: list[Entry]) -> i64:
        """The next batch is the last one, and makes this a clean stop; the position to wait for.

        `redelivered` are the entries in the journal whose flag is set: after the next start it is
        set on them only.
        """
        self._stops = True
        self._redelivered = redelivered
        self.retry(tries_all=True)
        return self.position

    def due(self, now: float) -> bool:
        """Should `take_batch` be called now? Not while the batch before is with the edge."""
        if self.broken:
            return False
        if (self.ranges or self._defined) and not self._settles_are_due:
            if self._settle_deadline < 0:
                self._settle_deadline = now + self.settle_delay_s
            self._settles_are_due = (
                now >= self._settle_deadline or self.ranges >= WAITING_RANGES_MAX
            )
        if not self.is_idle():
            return False
        if self._next == NOTHING:
            return False
        if self._next == RELIEVE:
            return (
                bool(self._defined or self._returned)
                or self._settles_are_due
                or self.segments.can_unlink()
            )
        return (
            bool(self.appended or self._rewrites)
            or self._defined_are_due
            or self._settles_are_due
            or self._stops
            or self._next == TRY_ALL
            or self.segments.has_work()
        )

    def is_idle(self) -> bool:
        """Whether `take_batch` may be called."""
        return self._in_flight == 0 and self._holds == 0 and not self.broken

    def is_full(self) -> bool:
        """Whether something waits for room on the disk."""
        return self._next != ALL

    def crowded_file(self, held_bytes: i64) -> int:
        """A file that is to be emptied whatever that takes; else 0."""
        if self._rewrites or self.is_full():
            return 0
        return self.old_files.crowded(self._files, self.file_bytes_max, held_bytes)

    def sparse_file(self) -> int:
        """A file that is to be emptied if what lives in it is small, too; else 0."""
        if self._rewrites or self.is_full():
            return 0
        return self.old_files.sparse(self._files, self.file_bytes_max)

    def rewrite(self, entries: list[Entry]) -> None:
        """Write these once more, so that the file that they are in can go."""
        self._rewrites = entries

    def deadline(self) -> float | None:
        """When `due` turns true by time alone, as far as the last `due` could know."""
        waits = bool(self.ranges or self._defined)
        if not self.is_idle() or not waits or self._settle_deadline < 0:
            return None
        if self._next == NOTHING:
            return None
        return self._settle_deadline

    def take_batch(self) -> Batch | None:
        """All that waits, encoded; None if nothing is left to write: then it all counts as synced.

        Settled ranges go along with what is written anyway; alone they go when they are due, or
        nothing else waited. While the disk is full only what makes room is taken.
        """
        assert self._in_flight == 0, f"batch {self._in_flight} is being written"
        if self.broken:
            return None
        relieves = self._next >= RELIEVE
        if self.is_full():
            # To the journal, what a segment will never hold is settled.
            for part in self.segments.prune():
                self._returned.append((part.queue_id, [(part.added_from, part.last)]))
        starts_file = self._starts_again or self._file_bytes >= self.file_bytes_max
        number = self._file.number
        header = b""
        crc = self._file_crc
        if starts_file:
            if not self._starts_again:
                number += 1
            header = file_header(JOURNAL_MAGIC, number, self.seed)
            crc = header_crc(header)
        writer = self._writer
        writer.begin(crc)
        outbox = self.segments
        taken = InFlightBatch(relieves, writer.sequence, self._covered, self._file_bytes)
        waited = bool(self.appended or self._defined or self.moved_bytes)
        encode = self._encode_relief if relieves else self._encode_all
        sync = encode(number, waited, taken)
        starts_file = starts_file and not writer.is_empty()
        if writer.is_empty() and not (outbox.can_unlink() if relieves else outbox.has_work()):
            if relieves:
                return None
            if waited or self.is_full():
                self._next = ALL
                self.synced_position = self.position
                self.position += 1
                self.pending_bytes = 0
                self.moved_bytes = 0
            return None
        chunks = writer.take()
        if starts_file:
            chunks.insert(0, header)
            if not self._starts_again:
                self._file = self._add_file(number)
            self._starts_again = False
            self._file_crc = crc
            self._file_bytes = FILE_HEADER_BYTES
        self._file_bytes += writer.chunk_bytes
        if not relieves:
            self._count_appended()
        rewriting.count(taken, self.logs)
        return self._make_batch(taken, chunks, sync, starts_file, waited)

    def _make_batch(
        self,
        taken: InFlightBatch,
        chunks: list[bytes],
        sync: bool,
        starts_file: bool,
        is_awaited: bool,
    ) -> Batch:
        outbox = self.segments
        # While segments wait for room, entries may be on disk in old journal files only. And if
        # nothing is written, the file before one that was refused is still the last one.
        keeps_files = self._starts_again or (taken.relieves and outbox.has_awaiting())
        number = self._file.number - (1 if self._starts_again else 0)
        deletable = [] if keeps_files else self._take_deletable(taken)
        snapshot: bytes | None = None
        if deletable and deletable[-1] >= self._covered:
            snapshot = encode_snapshot(self, self._writer.sequence, taken.replaced)
            self._covered = self._file.number
        batch = Batch(number, chunks, starts_file, snapshot, deletable)
        if taken.relieves:
            outbox.hand_over_idle(batch)
            self._in_flight = RELIEF
        else:
            outbox.hand_over(batch, is_awaited)
            taken.pending_bytes = self.pending_bytes
            taken.moved_bytes = self.moved_bytes
            self.moved_bytes = 0
            self._moved = 0
            self._in_flight = self.position
            self.position += 1
        batch.position = self._in_flight
        batch.sequence = self._writer.sequence
        batch.is_last = taken.stops
        # A snapshot says which blocks it covers: those must be on disk before it is. What is
        # settled in a segment must be as well, before the segment is gone.
        batch.sync = sync or starts_file or snapshot is not None
        batch.sync = batch.sync or bool(batch.unlinks or batch.cuts or batch.set_aside)
        taken.batch = batch
        self._taken = taken
        return batch

    def synced(self, position: i64) -> None:
        """The edge wrote the batch, and synced it if it was told to."""
        assert position == self._in_flight, f"batch {position} synced, {self._in_flight} taken"
        self._in_flight = 0
        taken = self._taken
        self._taken = None
        assert taken is not None, position
        if taken.relieves:
            return
        self._next = ALL
        self.segments.refused = {}
        self.synced_position = position
        self.pending_bytes -= taken.pending_bytes
        assert taken.batch is not None, position
        for write in taken.batch.segments:
            write.landed()
        replacing.forget(taken.replaced, self.logs)
        self._pass_idle()

    def await_turn(self) -> None:
        """Cover nothing of this turn before the next one, though nothing may be written for it."""
        self.awaits_turn = True

    def pass_turn(self) -> None:
        """Other nodes got something of this turn: what comes has another position."""
        self.position += 1
        self.awaits_turn = False
        self._pass_idle()

    def covers(self) -> i64:
        """The position after which all that is here by now is on disk and with other nodes."""
        is_due = self._defined_are_due or self.awaits_turn or self.is_full()
        if self.appended or is_due or self.shared or self.moved_bytes:
            return self.position
        return self._in_flight if self._in_flight > 0 else self.synced_position

    def _pass_idle(self) -> None:
        """Positions at which nothing was written need no batch."""
        if self.covers() == self.synced_position and not self.broken:
            self.synced_position = self.position - 1

    def refused(self, reason: str) -> None:
        """The disk has no room for the batch, and nothing of it is there: all of it waits again.

        A stop does not wait for room.
        """
        taken = self._taken
        assert taken is not None
        assert taken.batch is not None
        if taken.stops:
            self.failed(reason)
            return
        self._taken = None
        self._in_flight = 0
        self.moved_bytes += taken.moved_bytes
        self._next = NOTHING if taken.relieves else RELIEVE
        self._files[:0] = taken.files
        for file in taken.files:
            self.files_by_number[file.number] = file
        self._put_back(taken)
        self.segments.take_back(taken.batch)
        self._covered = taken.covered
        self._writer.sequence = taken.sequence
        self._file_bytes = taken.file_bytes
        if taken.batch.starts_file:
            self._starts_again = True
            self._file_bytes = FILE_HEADER_BYTES

    def retry(self, *, tries_all: bool) -> None:
        """There may be room now: for what makes more room, or for all that waits."""
        if self.is_full():
            self._next = TRY_ALL if tries_all else RELIEVE

    def encoded_bytes(self) -> i64:
        """About what the batch that is being written takes besides its messages and segments."""
        taken = self._taken
        return 0 if taken is None else taken.pending_bytes - taken.moved_bytes

    def wanted_bytes(self) -> int:
        """About how much room is needed for all that waits."""
        return self.pending_bytes - self.moved_bytes + self.segments.waiting_bytes()

    def failed(self, reason: str) -> None:
        """The edge could not write or sync the batch: the journal is broken for good. What was on
        its way to segments is read from memory."""
        taken = self._taken
        if taken is not None and taken.batch is not None:
            self.segments.take_back(taken.batch)
        else:
            self.segments.keep_here()
        self.broken = True
        self.failure = reason
        self._in_flight = 0
        self._next = ALL
        self.pending_bytes = 0
        self._defined = []
        self._defined_are_due = False
        self.let_go()

    def _define(self, key: bytes, value: bytes | None, durable: bool) -> i64:
        if self.shares:
            self.shared.append((key, value, not durable))
        if self.shares or (durable and not self.can_wait):
            self.note_changed(key)
        if self.broken or not durable:
            return self.position
        if value is None:
            self.definitions.pop(key, None)
        else:
            self.definitions[key] = value
            self.pending_bytes += len(value)
        self._defined.append((key, value))
        self._defined_are_due = self._defined_are_due or not self.can_wait
        self.pending_bytes += len(key) + ENTRY_OVERHEAD_BYTES
        return self.position

    def _recover(self, recovered: Recovered) -> None:
        for found in recovered.files:
            if found.blocks:
                self._add_file(found.number)
                if found.last_sequence > recovered.snapshot_sequence:
                    self._covered = min(self._covered, found.number)
        for queue_id in recovered.next_index:
            state = QueueState(recovered, queue_id)
            self.queue_states[queue_id] = state
            for number, count in state.live.items():
                self.files_by_number[number].live += count

    def _add_file(self, number: i64) -> JournalFile:
        file = JournalFile(number)
        self._files.append(file)
        self.files_by_number[number] = file
        return file

    def _encode_all(self, number: i64, waited: bool, taken: InFlightBatch) -> bool:
        """All records of a batch; True if it must be synced."""
        self._encode_definitions(taken)
        if self._is_whole:
            self._writer.be_whole()
            taken.is_whole = True
            self._is_whole = False
        self._encode_appended(number, taken)
        rewriting.encode(self._writer, self._rewrites, number, taken)
        self._encode_segments(taken)
        sync = not self._writer.is_empty() or self._stops or taken.is_whole
        if sync or not waited or self._settles_are_due:
            self._returned = self._held + self._returned
            self._held = []
            replacing.encode(self._writer, self.replaced, self.logs)
            taken.replaced = self.replaced
            self.replaced = []
            self._encode_settled(taken, {})
            self._encode_segments(taken)
        if self._stops:
            taken.stops = True
            encoding.encode_stop(self._writer, self._redelivered, self.logs.values())
            self._stops = False
            self._redelivered = []
        return sync

    def _encode_relief(self, number: i64, waited: bool, taken: InFlightBatch) -> bool:
        """Encode the records that make room, as far as they do not depend on others that wait for
        room."""
        self._encode_definitions(taken)
        rewriting.encode_kept(self._writer, self.replaced, number, taken)
        outbox = self.segments
        awaiting = outbox.awaiting()
        kept: list[SegmentPart] = []
        # Of each queue, the first index that the journal must not know to be settled yet.
        limits: dict[int, int] = {}
        for part in outbox.parts:
            if segment_name(part.queue_id, part.number) in awaiting:
                kept.append(part)
                limit: int = part.added_from
                limits[part.queue_id] = min(limit, limits.get(part.queue_id, limit))
            else:
                self._writer.segment(part)
                taken.parts.append(part)
        outbox.parts = kept
        taken.numbers = self.numbers.encode_resets(self._writer)
        self._encode_settled(taken, limits)
        return True

    def _encode_segments(self, taken: InFlightBatch) -> None:
        for part in self.segments.parts:
            self._writer.segment(part)
        taken.parts.extend(self.segments.parts)
        self.segments.parts = []

    def _encode_definitions(self, taken: InFlightBatch) -> None:
        encoding.encode_definitions(self._writer, self._defined)
        taken.defined = self._defined
        self._defined = []
        self._defined_are_due = False

    def _encode_appended(self, number: i64, taken: InFlightBatch) -> None:
        """Entries of one message that follow each other share its bytes."""
        writer = self._writer
        message = None
        for entry in self.appended:
            if entry.state != PENDING:
                continue
            entry.state = WRITTEN
            entry.file = number
            if entry.message is message:
                writer.same(entry)
            else:
                message = entry.message
                writer.message(entry)
        taken.appended = self.appended
        self.appended = []
        taken.numbers = self.numbers.encode_all(writer)

    def _encode_settled(self, taken: InFlightBatch, limits: dict[int, int]) -> None:
        """Ranges of a queue that has a limit wait from there on."""
        writer = self._writer
        for log in self.counted:
            counts = log.counts.take()
            writer.ranges(DELIVERIES, log.queue_id, counts)
            taken.counts.append((log, counts))
        self.counted = []
        ranges_of = self._returned
        self._returned = []
        for log in self.dirty:
            ranges = log.take_ranges()
            if ranges:
                ranges_of.append((log.queue_id, ranges))
        for queue_id, ranges in ranges_of:
            # A queue that was deleted meanwhile has nothing left to be settled.
            if queue_id not in self.logs:
                continue
            limit = limits.get(queue_id)
            if limit is not None:
                ranges, late = split(ranges, limit)
                if late:
                    self._held.append((queue_id, late))
            if ranges:
                writer.ranges(SETTLED_RANGES, queue_id, ranges)
                taken.ranges.append((queue_id, ranges))
        self.ranges = 0
        self._settle_deadline = -1.0
        self._settles_are_due = False

    def _count_appended(self) -> None:
        still_dirty: list[QueueLog] = []
        for log in self.dirty:
            self._file.live += log.take_appended(self._file.number)
            log.is_dirty = log.has_ranges()
            if log.is_dirty:
                still_dirty.append(log)
        self.dirty = still_dirty

    def _put_back(self, taken: InFlightBatch) -> None:
        """Let all records of a batch wait again, before those that came since."""
        number = self._file.number
        self._defined = taken.defined + self._defined
        self._returned = taken.ranges + self._returned
        for log, counts in taken.counts:
            if log.queue_id in self.logs and log.counts.put_back(counts):
                self.counted.append(log)
        waiting: list[Entry] = []
        for entry in taken.appended:
            its_log = self.logs.get(entry.queue_id)
            if entry.state == WRITTEN and entry.file != IN_SEGMENT and its_log is not None:
                entry.state = PENDING
                its_log.put_back(number)
                waiting.append(entry)
        self.appended = waiting + self.appended
        self._rewrites = rewriting.put_back(taken, self.logs, number) + self._rewrites
        self.replaced = taken.replaced + self.replaced
        self._is_whole = self._is_whole or taken.is_whole
        if taken.numbers is not None:
            self.numbers.put_back(taken.numbers)
        self.segments.parts = taken.parts + self.segments.parts

    def _take_deletable(self, taken: InFlightBatch) -> list[int]:
        deletable: list[int] = []
        while self._files[0] is not self._file and self._files[0].live == 0:
            file = self._files.pop(0)
            del self.files_by_number[file.number]
            taken.files.append(file)
            deletable.append(file.number)
        return deletable
