"""One line of a mirrored queue as a node has it on disk: the leader, and each mirror.

The leader and its mirrors have the same messages, each in its own journal and segments, by the same
indexes. A `Replica` knows those that are in the journal; the line's log knows the segments. On a
mirror nothing else is known of the queue: there are no consumers, and no rules act. So a mirror
that becomes the leader does what a start does with the messages that it finds (`stand_up`), and a
leader that is none any more forgets all but its copy (`lie_down`).

    index    the number of the leader's term, then 40 bits that count the messages of the term

So no two leaders give one index to two messages.
"""

from __future__ import annotations

from typing import Final, cast, final

from mypy_extensions import i64

from amqbroker.message import (
    ENTRY_OVERHEAD_BYTES,
    IN_SEGMENT,
    LET_GO,
    PENDING,
    TERM_BITS,
    WRITTEN,
    Entry,
    Message,
    absent_message,
    index_of,
)
from amqbroker.queues.arrivals import Arrivals
from amqbroker.queues.dead_letters import has_bcc
from amqbroker.queues.entry import NEVER_ENQUEUED, QueueEntry
from amqbroker.queues.line import Line
from amqbroker.queues.replicator import Replicator
from amqbroker.store.observer import LogObserver
from amqbroker.store.queue_log import QueueLog
from amqbroker.store.ranges import Ranges, difference

NO_INDEX: Final = 1 << 62
# How much of a long copy stays in the journal alone when the rest goes to segments.
KEEP_DIVISOR: Final = 4


@final
class Replica(LogObserver):
    """The copy of one line on one node."""

    __slots__ = (
        "copier",
        "cost",
        "entries",
        "fed_until",
        "gap_at",
        "had_until",
        "line",
        "missing_until",
    )

    def __init__(self, line: Line) -> None:
        self.line = line
        # What is in the journal and in no segment, by index.
        self.entries: dict[int, QueueEntry] = {}
        self.cost: i64 = 0
        # While a mirror lacks messages: it has all up to the first index, and from the second on.
        self.fed_until: i64 = -1
        self.missing_until: i64 = 0
        # What came behind messages that never came was dropped, from this index on.
        self.gap_at: i64 = NO_INDEX
        # A leader had nothing from this index on when its term began.
        self.had_until: i64 = NO_INDEX
        # Only a leader has one.
        self.copier: Replicator | None = None

    # As the log tells.

    def appended(self, entry: Entry) -> None:
        own = cast("QueueEntry", entry)
        self.entries[own.index] = own
        self.cost += own.message.cost + ENTRY_OVERHEAD_BYTES
        if self.copier is not None:
            self.copier.appended(self.line, own)

    def settled(self, first: i64, last: i64) -> None:
        if first == last:
            self.entries.pop(first, None)
        if self.copier is not None:
            self.copier.settled(self.line, first, last)

    def moved(self, entry: Entry) -> None:
        self.entries.pop(entry.index, None)

    def returned(self, entry: Entry) -> None:
        if self.copier is not None:
            self.copier.returned(self.line, cast("QueueEntry", entry))

    # What the leader has, as its mirrors do.

    def put(self, message: Message, index: i64, expires_at: i64, deliveries: i64) -> i64:
        """One more message, that no consumer of this node gets; the journal position to wait
        for."""
        line = self.line
        log = line.log
        assert log is not None, line.id
        entry = QueueEntry(message, line, index)
        entry.expires_at = expires_at
        entry.deliveries = deliveries
        line.next_index = max(line.next_index, index + 1)
        line.memory.hold(message)
        position = log.append(entry)
        limit = line.memory.copy_bytes_max
        if self.cost > limit:
            self.store(limit // KEEP_DIVISOR)
        return position

    def drop(self, first: i64, last: i64) -> None:
        """Settle the messages with these indexes, wherever they are."""
        line = self.line
        log = line.log
        assert log is not None, line.id
        for entry in self._between(first, last):
            self.cost -= entry.message.cost + ENTRY_OVERHEAD_BYTES
            line.settle(entry)
        parts = log.backlog.parts_of(first, last)
        if parts:
            # Those that are withdrawn stay on disk for as long as their ids do.
            log.settle_ranges(difference(parts, log.journal.replaced_in(line.id)))

    def withdraw(self, ranges: list[tuple[int, int]]) -> None:
        """Take back the messages with these indexes that have ids (deduplication.py): their
        publishers will send them again. A message and its id leave the disk in one batch."""
        line = self.line
        log, seen = line.log, line.queue.seen
        if seen is None or log is None:
            return
        log.look_ahead()
        indexes = seen.forget_among(line.id - line.queue.id, ranges)
        log.journal.replaces = True
        for index in dict.fromkeys(indexes):
            segment = log.backlog.segment_of(index)
            entry = self.entries.get(index)
            if entry is not None:
                self.cost -= entry.message.cost + ENTRY_OVERHEAD_BYTES
                line.settle(entry)
            elif segment is not None and not segment.settled.contains(index):
                line.settle(self._absent(index))
        log.journal.replaces = False

    def count(self, index: i64, deliveries: i64) -> None:
        """This message came back so often."""
        entry = self.entries.get(index)
        if entry is None:
            # A segment has the message. Its count goes to the journal.
            entry = QueueEntry(LET_GO, self.line, index)
            entry.state = WRITTEN
            entry.file = IN_SEGMENT
        entry.deliveries = deliveries
        if self.line.log is not None:
            self.line.log.returned(entry)

    def returned_among(self, ranges: list[tuple[int, int]]) -> list[int]:
        """Choose the messages with these indexes that were delivered and came back."""
        log = self.line.log
        assert log is not None, self.line.id
        found = [index for index, entry in self.entries.items() if entry.deliveries > 0]
        found.extend(log.counts.in_segments)
        if not found:
            return found
        among = Ranges()
        for first, last in ranges:
            among.add(first, last)
        return [index for index in found if among.contains(index)]

    def deliveries_of(self, index: i64) -> i64:
        """How often this message came back."""
        entry = self.entries.get(index)
        log = self.line.log
        if entry is not None or log is None:
            return 0 if entry is None else entry.deliveries
        return log.counts.of(index, 0)

    def has_any(self, first: i64, last: i64) -> bool:
        """Whether any of these indexes is of a message in the journal."""
        return len(self._between(first, last)) > 0

    def _between(self, first: i64, last: i64) -> list[QueueEntry]:
        """Neither a long range nor many entries are walked through if the other is short."""
        if last - first >= len(self.entries):
            return [entry for index, entry in self.entries.items() if first <= index <= last]
        found: list[QueueEntry] = []
        index = first
        while index <= last:
            entry = self.entries.get(index)
            if entry is not None:
                found.append(entry)
            index += 1
        return found

    def indexes(self) -> list[tuple[int, int]]:
        """All that would outlive a restart, as ranges in order."""
        log = self.line.log
        assert log is not None, self.line.id
        log.look_ahead()
        found = log.backlog.live_ranges()
        first: int = -2
        last: int = -2
        for index in sorted(self.entries):
            if index != last + 1:
                if last >= 0:
                    found.append((first, last))
                first = index
            last = index
        if last >= 0:
            found.append((first, last))
        found.sort()
        return found

    # Memory.

    def store(self, keep_bytes: i64) -> None:
        """Put the oldest into segments with the next batch, until about so much is left."""
        line = self.line
        log = line.log
        if log is None or self.cost <= keep_bytes:
            return
        self._add_up()
        entries: list[Entry] = [cast("Entry", entry) for entry in self.entries.values()]
        entries.sort(key=index_of)
        if self.missing_until == 0:
            self._store(log, entries, keep_bytes)
            return
        # A segment has no place for messages that are still to come.
        self._store(log, [each for each in entries if each.index <= self.fed_until], keep_bytes)
        self._store(log, [each for each in entries if each.index >= self.missing_until], keep_bytes)

    def _add_up(self) -> None:
        self.cost = 0
        for entry in self.entries.values():
            self.cost += entry.message.cost + ENTRY_OVERHEAD_BYTES

    def _store(self, log: QueueLog, entries: list[Entry], keep_bytes: i64) -> None:
        line = self.line
        memory = line.memory
        start: i64 = 0
        while self.cost > keep_bytes and start < len(entries):
            if log.backlog.segment_of(entries[start].index) is not None:
                # It came again, and a segment had it before: it stays in the journal.
                start += 1
                continue
            group = line.group(entries, start, [])
            start += len(group)
            holes = log.backlog.insert_out(memory.writer, group)
            size = memory.writer.size
            log.stored(group)
            log.settle_ranges(holes)
            memory.leaves(line, size)
            for stored in group:
                self.cost -= stored.message.cost + ENTRY_OVERHEAD_BYTES
                memory.release(stored.message)
                stored.message = LET_GO

    # Another role.

    def lie_down(self, held: list[QueueEntry]) -> None:
        """This node does not lead the queue: nothing is ready, and nobody holds anything; `held`
        are those that somebody did."""
        line = self.line
        log = line.log
        assert log is not None, line.id
        for entry in [*line.ready.take_all(), *held]:
            if entry.index in self.entries and entry.delivery_tag != NEVER_ENQUEUED:
                continue
            if entry.message.is_absent():
                line.memory.unloaded -= 1
            else:
                line.memory.release(entry.message)
        self._add_up()
        log.look_ahead()
        log.backlog.lie_still()
        line.backlog = None
        line.flying_out = []
        line.spill_down_to = -1

    def stand_up(self, term: i64, held: list[int]) -> dict[int, QueueEntry]:
        """This node leads the queue, from this term on. The messages that clients hold are
        returned; all others are ready, and may have been delivered before."""
        line = self.line
        log = line.log
        assert log is not None, line.id
        backlog = log.backlog
        log.look_ahead()
        backlog.begin_anew()
        found: dict[int, QueueEntry] = {}
        # Two nodes may name the same one.
        wanted = dict.fromkeys(held, True)
        on_disk = [index for index in wanted if index not in self.entries]
        unknown = dict.fromkeys(backlog.hand(on_disk), True) if on_disk else {}
        for index in on_disk:
            if index not in unknown:
                found[index] = self._absent(index)
        entries = list(self.entries.values())
        entries.sort(key=index_of)
        ready: list[QueueEntry] = []
        for entry in entries:
            entry.redelivered = True
            entry.consumer = None
            entry.outstanding = False
            entry.limited = False
            if entry.index in wanted:
                found[entry.index] = entry
            else:
                ready.append(entry)
        self.begin_term(term)
        put_ready(line, ready, max(held, default=-1))
        return found

    def close_gap(self) -> None:
        """The leader is gone from which messages were still to come. Nothing behind them was
        confirmed, and those who published it begin with what is missing."""
        if self.missing_until != 0:
            self.withdraw([(self.missing_until, self.line.next_index)])
            self.drop(self.missing_until, self.line.next_index)
            self.gap_at = min(self.gap_at, self.missing_until)
            self.missing_until = 0

    def begin_term(self, term: i64) -> None:
        """New messages get indexes that no other leader has given."""
        line = self.line
        self.fed_until = -1
        self.missing_until = 0
        if line.next_index < term << TERM_BITS:
            self.had_until = min(line.next_index, self.gap_at)
            line.next_index = term << TERM_BITS
        self.gap_at = NO_INDEX
        line.seen_index = line.next_index
        line.arrivals = Arrivals()

    def never_had(self, ranges: list[tuple[int, int]]) -> list[tuple[int, int]]:
        """Choose those that came to a leader before this one, and not to this node."""
        term_begins = self.line.next_index >> TERM_BITS << TERM_BITS
        return [
            (max(first, int(self.had_until)), min(last, int(term_begins) - 1))
            for first, last in ranges
            if last >= self.had_until and first < term_begins
        ]

    def may_have_missed(self, index: i64) -> bool:
        """Whether this index is of a term so early that `never_had` cannot tell."""
        return self.had_until != NO_INDEX and index >> TERM_BITS < self.had_until >> TERM_BITS

    def _absent(self, index: i64) -> QueueEntry:
        """A message that a client holds, and that is only on disk here."""
        entry = QueueEntry(absent_message(0), self.line, index)
        entry.state = WRITTEN
        entry.file = IN_SEGMENT
        entry.redelivered = True
        self.line.memory.unloaded += 1
        return entry

    def begin(self, held: list[QueueEntry]) -> None:
        """Other nodes are to have copies of a line that this node leads already; `held` are its
        messages that are not ready."""
        for entry in [*self.line.ready.entries(), *held]:
            if entry.state in (PENDING, WRITTEN) and entry.file != IN_SEGMENT:
                self.entries[entry.index] = entry

    def clear(self) -> None:
        """This node is to have none of it any more."""
        line = self.line
        log = line.log
        if log is None:
            return
        for entry in list(self.entries.values()):
            line.settle(entry)
        log.backlog.close()
        log.witness = None


def put_ready(line: Line, entries: list[QueueEntry], last_held: i64 = -1) -> None:
    """Make entries from the journal ready, in index order. Some may stand between those of
    segments, or of clients, whose last one is `last_held`."""
    log = line.log
    backlog = log.backlog if log is not None else None
    last = last_held
    if backlog is not None and backlog.unread > 0:
        line.backlog = backlog
        line.ready.recover(backlog.unread, backlog.next_index)
        last = max(last, backlog.segments[-1].last)
        for segment in backlog.segments:
            if segment.expires_from != 0:
                line.queue.expect_expiry()
    returned: list[QueueEntry] = []
    # Messages that follow each other mostly share one.
    header = b""
    for entry in entries:
        if entry.expires_at != 0:
            line.queue.expect_expiry()
        if entry.message.header is not header:
            header = entry.message.header
            if has_bcc(header):
                line.queue.expect_bcc()
        if entry.index > last:
            line.ready.append(entry)
        else:
            returned.append(entry)
    if returned:
        line.ready.put_back(returned)


def attach(line: Line, copier: Replicator | None) -> Replica:
    """The copy of this line, which tells `copier` of its changes from now on."""
    log = line.log
    assert log is not None, line.id
    copy = log.witness
    if not isinstance(copy, Replica):
        copy = Replica(line)
        log.witness = copy
        line.keeps_all = True
    copy.copier = copier
    return copy
