"""The messages of one queue, or of one priority of it, in the order in which they came.

To the store a line is what has an id: it has a log of its own in the journal, its own indexes, and
its own segments. A plain queue has one line; a queue with priorities has one for each level that
was ever used, with ids that follow the queue's own.

Invariant: an entry is either in `ready` or outstanding on exactly one channel; `ready` is in
publish order, and a requeued entry returns to its place by its index (0-9-1 leaves that open;
RabbitMQ does it, and clients count on it).

`log` is the line's door to durability: None for a queue that is not durable.
"""

from __future__ import annotations

from bisect import bisect_left
from typing import TYPE_CHECKING, Final, cast, final

from mypy_extensions import i64

from amqbroker.message import (
    ENTRY_OVERHEAD_BYTES,
    IN_SEGMENT,
    LET_GO,
    PENDING,
    SETTLED,
    TERM_BITS,
    VOLATILE,
    WRITTEN,
    Entry,
    Message,
    index_of,
)
from amqbroker.queues.arrivals import Arrivals
from amqbroker.queues.entry import QueueEntry
from amqbroker.queues.memory import NOTHING, READ_BYTES, SMALL_READ_BYTES, ReadRequest
from amqbroker.queues.ready import Ready
from amqbroker.queues.sorted_entries import SortedEntries
from amqbroker.queues.watermark import ALL_COMMITTED
from amqbroker.store.backlog import Backlog
from amqbroker.store.queue_log import QueueLog
from amqbroker.store.segment import Segment
from amqbroker.store.segment_outbox import SEGMENT_MESSAGES_MAX, SEGMENT_SIZE_MAX

if TYPE_CHECKING:
    from amqbroker.queues.consumers import Consumer
    from amqbroker.queues.memory import Memory
    from amqbroker.queues.queue import Queue

# Line.timed_index of a line none of whose messages is being timed, and how often one is.
NOT_TIMED: Final = -1
TIMED_EVERY_S: Final = 1.0
# Messages at the head of a line with consumers that do not go to disk with those behind them.
KEPT_FOR_CONSUMERS: Final = 4096


@final
class Line:
    """One line of `queue`."""

    __slots__ = (
        "arrivals",
        "backlog",
        "came_back",
        "dead_letter_bytes",
        "dead_letters",
        "flying_out",
        "flying_out_bytes",
        "id",
        "is_leaving",
        "keeps_all",
        "log",
        "memory",
        "next_index",
        "oldest_unacked",
        "pushed_out",
        "queue",
        "ready",
        "seen_index",
        "spill_down_to",
        "timed_at",
        "timed_index",
        "unacked_bytes",
        "uncommitted_from",
        "window",
    )

    def __init__(self, queue: Queue, line_id: i64, memory: Memory) -> None:
        self.queue = queue
        self.id: i64 = line_id
        self.memory = memory
        self.log: QueueLog | None = None
        # Transient messages are durable here too.
        self.keeps_all = False
        # What is on disk; None for a line that never had anything there.
        self.backlog: Backlog | None = None
        # While its tail goes to disk: how many bytes shall be left of it, else -1.
        self.spill_down_to: i64 = -1
        # How often messages came back that are on disk only, and whose log does not know it.
        self.came_back: dict[int, int] = {}
        # Something of it will be in the next batch.
        self.is_leaving = False
        # What is in the batch that is being written to disk of what is out for delivery.
        self.flying_out: list[QueueEntry] = []
        self.flying_out_bytes: i64 = 0
        # How much is read at once.
        self.window: i64 = SMALL_READ_BYTES
        self.ready = Ready()
        self.next_index: i64 = 0
        # All before this index has been offered to consumers.
        self.seen_index: i64 = 0
        # The high watermark: messages from this index on are not delivered yet (watermark.py).
        self.uncommitted_from: i64 = ALL_COMMITTED
        # The message that is being timed, if there is one, and when it or the last one came.
        self.timed_index: i64 = NOT_TIMED
        self.timed_at = 0.0
        self.arrivals = Arrivals()
        # The body sizes of the unacknowledged messages, and their lowest index at the last sample.
        self.unacked_bytes: i64 = 0
        self.oldest_unacked: i64 = 0
        # The messages that are being dead-lettered; None until there is one.
        self.dead_letters: SortedEntries | None = None
        self.dead_letter_bytes: i64 = 0
        # The number of messages that a length limit has dropped.
        self.pushed_out: i64 = 0

    def append(self, message: Message, expires_at: i64) -> i64:
        """A new message; the journal position to wait for, 0 if there is nothing to wait for."""
        entry = QueueEntry(message, self, self.next_index)
        entry.expires_at = expires_at
        queue = self.queue
        queue.traffic.published += 1
        if self.timed_index == NOT_TIMED and queue.turn.now >= self.timed_at + TIMED_EVERY_S:
            self.timed_index = self.next_index
            self.timed_at = queue.turn.now
        self.next_index += 1
        self.memory.hold(message)
        self.ready.append(entry)
        log = self.log
        position: i64 = 0
        if log is not None and (message.persistent or self.keeps_all):
            position = log.append(entry)
        if queue.watermark is not None:
            queue.watermark.appended(entry, position)
        return position

    def is_head_uncommitted(self) -> bool:
        """Whether the first ready message is above the high watermark."""
        if self.uncommitted_from == ALL_COMMITTED or self.ready.count == 0:
            return False
        first = self.ready.head().index if self.is_loaded() else self.ready.disk_next
        return first >= self.uncommitted_from

    def pass_on(self, message: Message, consumer: Consumer) -> i64:
        """A new message that this consumer gets at once; as `append`."""
        queue = self.queue
        queue.traffic.published += 1
        if self.timed_index == NOT_TIMED and queue.turn.now >= self.timed_at + TIMED_EVERY_S:
            self.timed_at = queue.turn.now
            queue.turn.waits.add(0.0)
        log = self.log
        is_logged = log is not None and (message.persistent or self.keeps_all)
        if consumer.no_ack and not is_logged and not queue.edits:
            consumer.pass_on(message)
            return 0
        entry = QueueEntry(message, self, self.next_index)
        self.next_index += 1
        self.memory.hold(message)
        position: i64 = 0
        if log is not None and is_logged:
            position = log.append(entry)
        consumer.send(entry)
        return position

    def is_taken(self, entry: QueueEntry) -> None:
        """Note that a message is taken. If it was timed, count how long it waited."""
        if entry.index == self.timed_index:
            self.timed_index = NOT_TIMED
            turn = self.queue.turn
            turn.waits.add(turn.now - self.timed_at)

    def look_at_arrivals(self, now: float, oldest: i64) -> None:
        """Note once in a while how far the line has come. `oldest` is the lowest index in any
        state."""
        first = self.first_index()
        if self.timed_index < first:
            # It went without having been delivered.
            self.timed_index = NOT_TIMED
        self.arrivals.note_all(now, oldest, first, self.next_index)

    def first_index(self) -> i64:
        """The index of the oldest ready message, or that of the next one that comes."""
        ready = self.ready
        if ready.count == 0:
            return self.next_index
        found = ready.first(1)
        first = found[0].index if found else self.next_index
        return min(first, ready.disk_next) if ready.on_disk > 0 else first

    def settle(self, entry: QueueEntry) -> None:
        """This entry is done with, for ever."""
        if entry.is_dead:
            self._dead_letter_left(entry)
        if entry.file == IN_SEGMENT and entry.message.is_absent():
            self._settle_absent(entry)
        else:
            self.memory.release(entry.message)
        if entry.state != VOLATILE:
            log = self.log
            if log is not None:
                log.settle(entry)
        if self.queue.groups is not None:
            self.queue.groups.free_slot(entry)

    def add_dead_letter(self, entry: QueueEntry) -> None:
        """Count an entry as being dead-lettered until it is settled."""
        if self.dead_letters is None:
            self.dead_letters = SortedEntries()
        entry.is_dead = True
        entry.counted_bytes = entry.message.body_bytes()
        self.dead_letter_bytes += entry.counted_bytes
        self.dead_letters.add(entry)

    def _dead_letter_left(self, entry: QueueEntry) -> None:
        assert self.dead_letters is not None, self.id
        entry.is_dead = False
        self.dead_letter_bytes -= entry.counted_bytes
        self.dead_letters.remove(entry)

    def forget_states(self) -> None:
        """Count no message as unacknowledged or being dead-lettered: this node no longer serves the
        queue."""
        self.unacked_bytes = 0
        self.dead_letter_bytes = 0
        if self.dead_letters is not None:
            for entry in self.dead_letters.entries():
                entry.is_dead = False
            self.dead_letters = None

    def _settle_absent(self, entry: QueueEntry) -> None:
        self.memory.unloaded -= 1
        if entry.state == VOLATILE and self.backlog is not None:
            self.backlog.hold_out(entry.index, -1)

    def mark_all(self) -> None:
        """All that is ready may have been delivered before, or its publisher was told that it is
        not here."""
        self.ready.mark_all()
        if self.backlog is not None and self.backlog.unread > 0:
            self.backlog.redelivered.add(0, self.next_index - 1)

    def put_back(self, entries: list[QueueEntry]) -> None:
        """Outstanding entries are ready again, at their places. Those that are only on disk are
        read when they are wanted."""
        if self.queue.groups is not None:
            self.queue.groups.came_back(entries)
        absent = [entry for entry in entries if entry.message.is_absent()]
        if not absent:
            self.ready.put_back(entries)
            return
        if len(absent) < len(entries):
            self.ready.put_back([entry for entry in entries if not entry.message.is_absent()])
        absent.sort(key=index_of)
        backlog = self._make_backlog()
        # What was taken since is in no segment: its indexes must not lie inside of one.
        backlog.seal()
        left = backlog.give_back([cast("Entry", entry) for entry in absent])
        assert not left, left[0].index
        for entry in absent:
            if entry.state == VOLATILE:
                if self.queue.rules.counts_deliveries:
                    self.came_back[entry.index] = entry.deliveries
                backlog.hold_out(entry.index, -1)
        self.memory.unloaded -= len(absent)
        self.ready.went_back(len(absent), backlog.next_index, absent[-1].index)

    def purge(self) -> None:
        """Drop every ready message."""
        for entry in self.ready.take_all():
            self.settle(entry)
        if self.backlog is not None:
            for segment in self.backlog.unread_segments():
                self._tell_unread(segment)
            self.backlog.drop_unread()
            self._settle_dropped(self.backlog)
            self.came_back = {}

    def close(self) -> None:
        """The queue is deleted, and everything with it."""
        for entry in self.ready.take_all():
            self.memory.release(entry.message)
        if self.log is not None:
            self.log.close()
            self.log = None
        elif self.backlog is not None:
            self.backlog.close()

    def forget(self) -> None:
        """The broker is done with, its messages are not."""
        self.ready.take_all()
        self.forget_states()
        self.flying_out = []

    def _tell_unread(self, segment: Segment) -> None:
        """Tell that all messages of this segment that were never read are settled."""
        witness = None if self.log is None else self.log.witness
        if witness is not None and segment.read_to <= segment.last:
            witness.settled(segment.read_to, segment.last)

    def _settle_dropped(self, backlog: Backlog) -> None:
        """Settle the messages that were read, given back and then dropped."""
        dropped = backlog.dropped
        backlog.dropped = []
        if dropped and self.log is not None:
            self.log.settle_ranges(dropped)

    # To disk and back.

    def is_far_behind(self) -> bool:
        """Whether new messages will not be wanted for long: so much is on disk before them."""
        backlog = self.backlog
        if backlog is None or not self.queue.consumers.all:
            return True
        return backlog.unread > SEGMENT_MESSAGES_MAX or backlog.unread_bytes > SEGMENT_SIZE_MAX

    def spill(self, extra_max: i64, count_max: i64) -> i64:
        """Put the oldest of the tail into the next batch, and NOTHING if no more is to go.

        What would not be in the batch anyway is limited, and costs as much as is returned.
        """
        ready = self.ready
        # The oldest messages of a queue that is being consumed are wanted next: they stay.
        keep: i64 = KEPT_FOR_CONSUMERS if self.queue.consumers.all and not ready.paged else 0
        if ready.tail_count() <= keep:
            return NOTHING
        left = ready.tail_cost() - self.spill_down_to
        if left <= 0:
            return NOTHING
        if not ready.paged:
            # What was taken since is in no segment: its indexes must not lie inside of one.
            self._make_backlog().seal()
        entries = ready.cut_tail(keep, left, extra_max, count_max)
        extra: i64 = 0
        for entry in entries:
            if entry.state != PENDING:
                extra += entry.message.cost + ENTRY_OVERHEAD_BYTES
        self._append_to_backlog(entries)
        return extra

    def write_tail(self) -> None:
        """Put the tail of a line that is far behind into the next batch, while it is in the
        processor's cache: what comes to such a line is written once, and never to the journal.

        If the disk has little room, it goes in pieces instead (`spill`).
        """
        ready = self.ready
        cost = ready.tail_cost()
        has_room = cost + self.memory.flying_bytes <= self.memory.disk_room
        if has_room and ready.paged and cost > 0 and self.is_far_behind():
            self._append_to_backlog(ready.cut_tail(0, cost, cost, ready.tail_count()))

    def _append_to_backlog(self, entries: list[Entry]) -> None:
        end = self._end_of_segment(entries)
        if end < len(entries):
            self._append_to_backlog(entries[:end])
            self._append_to_backlog(entries[end:])
            return
        backlog = self._make_backlog()
        holes = backlog.append(self.memory.writer, entries)
        self.ready.disk_next = backlog.next_index
        if self.log is not None:
            self.log.stored(entries)
            self.log.settle_ranges(holes)
        self.memory.leaves(self, self.memory.writer.size)
        self._let_go(entries)

    def _end_of_segment(self, entries: list[Entry]) -> i64:
        """How many of these can be in one segment. It counts what is between its messages, so no
        term of a leader ends there, and no message that a client has is there."""
        count = len(entries)
        before = entries[0].index
        if entries[count - 1].index - before + 1 == count:
            return count
        witness = None if self.log is None else self.log.witness
        for place in range(1, count):
            index = entries[place].index
            if index >> TERM_BITS != before >> TERM_BITS:
                return place
            if (
                index > before + 1
                and witness is not None
                and witness.has_any(before + 1, index - 1)
            ):
                return place
            before = index
        return count

    def _let_go(self, entries: list[Entry]) -> None:
        """Release the messages that are on their way to disk. The journal may keep the entries for
        longer."""
        memory = self.memory
        for entry in entries:
            memory.release(entry.message)
            entry.message = LET_GO

    def give_back(self, bounds: list[int], can_write: bool) -> i64:
        """Move messages that were read ahead or came back to disk again; the bytes that this gains.

        What a segment has is read once more. What came back and is in none is written to one, if
        it is much, the disk takes it, and no index of `bounds` lies in between: those of messages
        that are in memory and not ready.
        """
        ready = self.ready
        backlog = self._make_backlog()
        if not ready.paged:
            # What was taken since is in no segment: its indexes must not lie inside of one.
            backlog.seal()
        self.window = SMALL_READ_BYTES
        before = ready.head_cost()
        taken = ready.cut_head()
        left = backlog.give_back(taken)
        counts = self.queue.rules.counts_deliveries
        place: i64 = 0
        for entry in taken:
            if place < len(left) and entry is left[place]:
                place += 1
            else:
                if counts and entry.deliveries > 0 and entry.state == VOLATILE:
                    self.came_back[entry.index] = entry.deliveries
                self.memory.release(entry.message)
        stay = self._store_returned(left, bounds) if can_write else left
        ready.keep(stay, backlog.next_index)
        return before - ready.head_cost()

    def _store_returned(self, entries: list[Entry], bounds: list[int]) -> list[Entry]:
        """Write what came back to segments of its own; what stays in memory."""
        backlog = self._make_backlog()
        stay: list[Entry] = []
        limits = sorted(bounds + self.ready.indexes())
        start: i64 = 0
        while start < len(entries):
            group = self.group(entries, start, limits)
            start += len(group)
            if len(group) < self.memory.back_count_min:
                stay.extend(group)
                continue
            holes = backlog.insert(self.memory.writer, group)
            size = self.memory.writer.size
            if self.log is not None:
                self.log.stored(group)
                self.log.settle_ranges(holes)
            self.memory.leaves(self, size)
            self._let_go(group)
        return stay

    def group(self, entries: list[Entry], start: i64, limits: list[int]) -> list[Entry]:
        """The entries from `start` on that can be in one segment. It must contain no other segment,
        none of these indexes, and no end of a leader's term, as a segment counts all indexes
        between its messages."""
        first = entries[start].index
        end_of_term = ((first >> TERM_BITS) + 1) << TERM_BITS
        bound = min(self._make_backlog().gap(first), end_of_term)
        place = bisect_left(limits, first)
        if place < len(limits):
            bound = min(bound, limits[place])
        end = start + 1
        size: i64 = entries[start].message.cost
        while (
            end < len(entries)
            and entries[end].index < bound
            and end - start < SEGMENT_MESSAGES_MAX
            and size < SEGMENT_SIZE_MAX
        ):
            size += entries[end].message.cost
            end += 1
        return entries[start:end]

    # What is out for delivery.

    def unload(self, entry: QueueEntry) -> bool:
        """Let go of the message of an entry that is out for delivery, if a segment has it."""
        backlog = self.backlog
        segment = backlog.copy_of(entry.index) if backlog is not None else None
        if backlog is None or segment is None:
            return False
        # A mirror may have settled this message, and have got it once more since.
        is_there = entry.state == VOLATILE or not segment.settled.contains(entry.index)
        if is_there and segment.can_read_again():
            if entry.state == VOLATILE:
                backlog.hold_out(entry.index, 1)
            self.memory.unload(entry)
        return True

    def store_out(self, entries: list[Entry], bounds: list[int], bytes_max: i64) -> i64:
        """Write about so much of what is out for delivery, in index order and in no segment, to
        segments of its own; how much that was. `bounds` as of `give_back`."""
        backlog = self._make_backlog()
        limits = sorted(bounds + self.ready.indexes())
        stored: i64 = 0
        start: i64 = 0
        while start < len(entries) and stored < bytes_max:
            group = self.group(entries, start, limits)
            start += len(group)
            if len(group) < self.memory.back_count_min:
                continue
            holes = backlog.insert_out(self.memory.writer, group)
            if self.log is not None:
                self.log.stored(group)
                self.log.settle_ranges(holes)
            self.memory.leaves(self, self.memory.writer.size)
            for entry in group:
                # To the log it is done with, so far as that is the journal's.
                if entry.state == SETTLED:
                    entry.state = WRITTEN
                entry.file = IN_SEGMENT
                self.flying_out.append(cast("QueueEntry", entry))
                stored += entry.message.cost + ENTRY_OVERHEAD_BYTES
        self.flying_out_bytes += stored
        self.memory.flying_out_bytes += stored
        return stored

    def out_landed(self) -> None:
        """Note that unacknowledged messages that were being written are now on disk."""
        out = self._end_flight_out()
        if self.queue.deleted:
            return
        backlog = self._make_backlog()
        for entry in out:
            # If a full disk took it before the rest of its batch, it may have left memory already.
            if entry.outstanding and not entry.message.is_absent():
                self.unload(entry)
        for entry in out:
            if entry.state == VOLATILE:
                # If it is nowhere any more, nobody wants its segment.
                backlog.hold_out(entry.index, 0)

    def _end_flight_out(self) -> list[QueueEntry]:
        out = self.flying_out
        self.flying_out = []
        self.memory.flying_out_bytes -= self.flying_out_bytes
        self.flying_out_bytes = 0
        return out

    def _make_backlog(self) -> Backlog:
        backlog = self.backlog
        if backlog is None:
            backlog = self.log.backlog if self.log is not None else None
            if backlog is None:
                backlog = Backlog(self.id, self.memory.outbox)
            self.backlog = backlog
        return backlog

    def is_loaded(self) -> bool:
        """Whether the first ready message, if there is one, is in memory."""
        ready = self.ready
        if not ready.paged or ready.is_loaded():
            return True
        backlog = self.backlog
        if backlog is None or ready.on_disk == 0:
            return False
        # Reading may have stopped at the end of a segment: a message that came back is first if it
        # is before the next one.
        backlog.next_segment()
        ready.disk_next = backlog.next_index
        return ready.is_loaded()

    def body_bytes(self) -> i64:
        """The size of the bodies of all ready messages, with an estimate for those that only the
        disk knows."""
        backlog = self.backlog
        if backlog is None:
            return self.ready.body_bytes
        return self.ready.body_bytes + max(backlog.unread_bytes, 0)

    def drop_segment(self) -> None:
        """Drop what is not read of the next segment."""
        backlog = self.backlog
        assert backlog is not None, self.id
        self._tell_unread(backlog.next_segment())
        dropped = backlog.drop_next()
        self._settle_dropped(backlog)
        self.ready.load([], 0, 0, dropped, backlog.next_index)

    def read_ahead(self, head_only: bool, drops: bool) -> None:
        """Ask for the next messages on disk, if they will be wanted soon.

        With `head_only` nobody but the queue's own rules wants to see the first of them; `drops`
        says that those are dropping messages, and will probably want to see many.
        """
        backlog = self.backlog
        assert backlog is not None, self.id
        ready = self.ready
        queue = self.queue
        length = min(self.memory.read_length(), self.window)
        if not queue.consumers.waiting_gets and not queue.consumers.can_any_take():
            if not head_only:
                return
            if not drops:
                length = min(length, SMALL_READ_BYTES)
        if ready.is_loaded() and ready.front_cost() > self.memory.read_ahead():
            return
        piece = backlog.next_read(length)
        if piece is not None:
            self.window = min(self.window * 2, READ_BYTES)
            self.memory.reads.append(ReadRequest(self, piece))
