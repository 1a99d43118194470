"""Bounds the messages that a crash or a failover must mark as redelivered.

Deliveries are neither stored nor replicated. Instead, a backlog has a *horizon*: an index from
which nothing was delivered. The queue moves the horizon ahead of its deliveries, and passes the old
one only when all in-sync replicas have synced the new one.

    index     0 ... 99 | 100 ... 355 | 356 ...
              delivered  the window    ^ horizon: these stay unmarked

The window doubles whenever it holds deliveries up. A queue without a backlog has no horizon.

Scheduled messages leave in the order of their times, so they have a *due horizon*: a time from
which none was delivered. It exempts those whose stored due times (queues/due_times.py) are
not flagged as redelivered. It only moves forward, whatever the clock does.

The horizon is a state record. A replica may trust it only if it has stayed in sync, and after a
restart only if its data directory is undamaged and sealed (store/horizon_seal.py). A node whose
seal is revoked therefore need not sync its horizons.
"""

from struct import Struct
from typing import TYPE_CHECKING, Final, final

from mypy_extensions import i64

from amqbroker.message import TERM_BITS
from amqbroker.queues.due_times import DueTimes
from amqbroker.queues.replication.marks import Marks
from amqbroker.queues.state_names import READY, SCHEDULED
from amqbroker.queues.stored_state import delete_state, load_state, owns_state, save_state
from amqbroker.store.journal.local_records import sync_settlements
from amqbroker.store.journal.state_records import HORIZON_PREFIX
from amqbroker.store.ranges import Ranges, difference, merged, ranges_of

if TYPE_CHECKING:
    from amqbroker.queues.entry import QueueEntry
    from amqbroker.queues.line import Line
    from amqbroker.queues.queue import Queue

NO_HORIZON: Final = 1 << 62
# The smallest window is this fraction of a turn's budget, which is 256 messages.
WINDOW_DIVISOR: Final = 32
WINDOW_GROWTH_MAX: Final = 64
# A window that has lasted this long is reset to the smallest size.
SLOW_WINDOW_S: Final = 1.0
# The number of marked ranges beyond the horizon that are kept apart.
MARKED_RANGES_MAX: Final = 64
# In place of a term, for an unreplicated queue.
UNREPLICATED: Final = -1
# The due horizon stays one to two of these intervals ahead of the wall clock.
DUE_STEP_MS: Final = 1000
# The record has the term and the horizon, the due horizon and the index below which it applies, and
# then the marked ranges.
PAIR: Final = Struct(">qq")


@final
class Horizons:
    """A node's work on the horizons of its queues."""

    def __init__(self) -> None:
        # The horizons that some replica has yet to store.
        self.awaited: list[Horizon] = []
        # The new ends of unreplicated lines (cluster/clients/answered_publishes.py).
        self.grown: dict[Horizon, int] = {}
        # Another replica's versions of the recovered records, by queue id and name.
        self.second_opinions: dict[tuple[int, str], bytes] = {}

    def poll(self) -> None:
        self.awaited = [each for each in self.awaited if not each.poll()]


@final
class Horizon:
    """The horizon of a durable line that this node serves."""

    def __init__(self, line: Line, marked: list[tuple[int, int]]) -> None:
        """`marked` has the indexes that may have been delivered so far."""
        assert line.log is not None, line.id
        self._line = line
        self._log = line.log
        # Peers may nack the messages from this index on, if the queue is unreplicated.
        self._answered_until: i64 = 0
        self._marked = Ranges()
        for first, last in marked[-MARKED_RANGES_MAX:]:
            self._marked.add(first, last)
        if len(marked) > MARKED_RANGES_MAX:
            self._marked.add(0, marked[-MARKED_RANGES_MAX - 1][1])
        self._delivered_until: i64 = 0
        # The latest horizon, and the lowest one that an in-sync replica may still have.
        self._announced: i64 = NO_HORIZON
        self._limit: i64 = NO_HORIZON
        self._announced_position: i64 = 0
        self._announced_at = 0.0
        self._growth: i64 = 1
        # The index of the message that waits for the replicas, or -1.
        self._awaited_index: i64 = -1
        # Like `_announced` and `_limit`, for the due horizon. It is 0 until there is one.
        self._due_announced: i64 = 0
        self._due_limit: i64 = NO_HORIZON
        self._latest_due_ms: i64 = 0
        # Whether the next review must announce that messages were released before their time.
        self._has_releases = False
        # The due horizon of the previous run or leader, and the index below which it applies.
        self.inherited_due: tuple[int, int] = (NO_HORIZON, 0)

    def admits(self, index: i64) -> bool:
        """Return whether a message may be delivered now. If not, its queue is woken when it may."""
        if index >= self._limit:
            self._awaited_index = index
            self.review()
            return False
        if index >= self._delivered_until:
            self._delivered_until = index + 1
        return True

    def holds_back_head(self) -> bool:
        """Return whether the line's first message must wait until the horizon has moved."""
        return self._limit != self._announced and self._line.first_index() >= self._limit

    def review(self) -> None:
        """Set, move or withdraw the horizon, as the backlog and the deliveries require."""
        if self._has_releases:
            self._has_releases = False
            # The change shows which of two replicas has the later record.
            self._announce_due(min(self._due_announced + 1, NO_HORIZON))
            self._await_replicas()
        if self._limit == self._announced:
            self._move()
        line = self._line
        if self._due_announced == 0 and line.queue.waiting_in(SCHEDULED) is not None:
            self._set_due_horizon()
        is_set = self._is_set()
        if is_set and self._answered_until < line.next_index and self._may_be_nacked():
            line.queue.context.horizons.grown[self] = line.next_index

    def _is_set(self) -> bool:
        return self._announced != NO_HORIZON or 0 < self._due_announced < NO_HORIZON

    def _set_due_horizon(self) -> None:
        queue = self._line.queue
        times = queue.find(DueTimes)
        if times is not None and times.loader is None and self._is_usable():
            self._due_limit = max(queue.context.system_ms(), self._latest_due_ms) + 2 * DUE_STEP_MS
            self._announce_due(self._due_limit)

    def expect_due(self, due_ms: i64) -> None:
        """Move the due horizon beyond this time."""
        if 0 < self._due_announced <= due_ms:
            start = max(due_ms, self._line.queue.context.system_ms())
            self._announce_due(start + DUE_STEP_MS if self._is_usable() else NO_HORIZON)
            self._await_replicas()

    def became_due(self, due_ms: i64) -> None:
        """Hold all deliveries until the replicas know that this time has come."""
        self._latest_due_ms = max(self._latest_due_ms, due_ms)
        if due_ms >= self._due_limit:
            self.expect_due(due_ms)
            self._limit = 0

    def released(self) -> None:
        """Hold all deliveries until the replicas know that messages are no longer scheduled."""
        if self._due_limit != NO_HORIZON:
            self._has_releases = True
            self._limit = 0

    def withdraw_due_horizon(self) -> None:
        """Exempt no scheduled message any more, because their stored flags are out of date."""
        self.inherited_due = (NO_HORIZON, 0)
        self._announce_due(NO_HORIZON)
        self._await_replicas()

    def _announce_due(self, due_ms: i64) -> None:
        journal, times = self._log.journal, self._line.queue.find(DueTimes)
        if times is not None:
            times.write_urgent()
        self._due_announced = due_ms
        self.save()
        if not journal.state.is_seal_revoked:
            journal.make_atomic()
            sync_settlements(journal)

    def _may_be_nacked(self) -> bool:
        queue = self._line.queue
        return queue.placement is None and queue.context.forwarder is not None

    def _is_useful(self) -> bool:
        return self._log.next_index > self._first_ready() and self._is_usable()

    def _first_ready(self) -> i64:
        line = self._line
        first = line.first_index()
        for waiting in line.queue.waiting_lists():
            entry = waiting.entries.first_from(line.id, 0) if waiting.state == READY else None
            if entry is not None and entry.line is line:
                first = min(first, entry.index)
        return first

    def _is_usable(self) -> bool:
        queue = self._line.queue
        if queue.placement is None and self._log.journal.state.is_seal_revoked:
            return False
        replicator = queue.replicator
        if queue.is_delay_queue or (replicator is not None and not replicator.waits_for_mirrors()):
            return False
        return owns_state(queue)

    def _move(self) -> None:
        line, context = self._line, self._line.queue.context
        smallest = max(context.budget.size // WINDOW_DIVISOR, 1)
        start = max(self._delivered_until, self._awaited_index)
        count = line.ready.count
        for waiting in line.queue.waiting_lists():
            count += waiting.entries.count if waiting.state == READY else 0
        if self._announced == NO_HORIZON:
            if count <= 2 * smallest:
                return
        elif count > 0 and 2 * (self._announced - start) > smallest * self._growth:
            return
        if context.now - self._announced_at >= SLOW_WINDOW_S:
            self._growth = 1
        elif self._awaited_index >= 0:
            self._growth = min(2 * self._growth, WINDOW_GROWTH_MAX)
        window = smallest * self._growth
        if count > window and self._is_useful():
            self._announce(max(start, self._first_ready()) + window)
        elif self._announced != NO_HORIZON:
            self._announce(NO_HORIZON)

    def _announce(self, horizon: i64) -> None:
        self._announced = horizon
        self._announced_at = self._line.queue.context.now
        self._awaited_index = -1
        self.save()
        if not self._log.journal.state.is_seal_revoked:
            sync_settlements(self._log.journal)
        if horizon <= self._limit:
            self._limit = horizon
        else:
            self._await_replicas()

    def _await_replicas(self) -> None:
        queue = self._line.queue
        self._announced_position = self._log.journal.position
        if queue.replicator is not None:
            queue.replicator.request_horizon_acks()
        queue.context.horizons.awaited.append(self)
        # There may be no write and no reply to start the turn that polls.
        queue.wake()

    def poll(self) -> bool:
        """Use the latest horizon if the replicas have it. Return whether the wait is over."""
        if self._line.horizon is not self or self._has_releases:
            return True
        journal, replicator = self._log.journal, self._line.queue.replicator
        if journal.synced_position < self._announced_position and not journal.state.is_seal_revoked:
            return False
        if replicator is not None and not replicator.has_horizon(self._announced_position):
            return False
        if self._limit != self._announced:
            self._announced_at = self._line.queue.context.now
        self._limit = self._announced
        if self._due_announced != 0:
            self._due_limit = self._due_announced
        self._line.queue.wake()
        return True

    def mark(self, first: i64, last: i64) -> None:
        """Have a recovery mark these messages too, because they may be duplicates."""
        marked = self._marked
        marked.remove_through(self._delivered_until - 1)
        marked.add(first, last)
        ranges = marked.items()
        if len(ranges) > MARKED_RANGES_MAX:
            marked.add(ranges[-2][0], ranges[-1][1])
        if self._announced != NO_HORIZON:
            self.save()
            # A torn write must not keep the message without its mark.
            self._log.journal.make_atomic()

    def set_answered_until(self, index: i64) -> None:
        """Record that no peer will nack the messages below `index`."""
        self._answered_until = index
        if self._line.horizon is self:
            self.save()

    def save(self) -> None:
        """Bring the record up to date."""
        queue = self._line.queue
        if not owns_state(queue):
            return
        rows: list[tuple[int, int]] = []
        if self._is_set():
            term = UNREPLICATED if queue.placement is None else int(queue.placement.term)
            rows.append((term, int(self._announced)))
            answered_until = int(self._answered_until) if self._may_be_nacked() else NO_HORIZON
            rows.append((int(self._due_announced) or NO_HORIZON, answered_until))
            rows.extend(self._marked.items_from(self._announced))
            if self._may_be_nacked():
                rows.append((int(self._answered_until), NO_HORIZON))
        data = b"".join([PAIR.pack(first, second) for first, second in rows])
        save_state(queue, _record_name(self._line), data)


def update_horizon(line: Line) -> None:
    """Give a line a horizon if it needs one, or adapt the record to the queue's first placement."""
    queue = line.queue
    if line.horizon is not None:
        line.horizon.save()
    elif owns_state(queue) and queue.stream is None:
        is_served = queue.placement is None or queue.replicator is not None
        if is_served and line.log is not None:
            earlier = [(0, int(line.next_index) - 1)] if line.next_index > 0 else []
            line.horizon = Horizon(line, earlier)


def restore_horizon(line: Line, entries: list[QueueEntry], *, has_crashed: bool) -> None:
    """Clear the marks beyond a line's recovered horizon, or keep that horizon for the next leader.

    `entries` has the recovered messages that are not in segments.
    """
    queue, log, name = line.queue, line.log, _record_name(line)
    if log is None:
        return
    record = log.journal.state.recovered_horizons.get((queue.id, name), b"")
    if queue.placement is not None:
        line.horizon = None
        save_state(queue, name, record)
        return
    if not queue.is_delay_queue:
        line.recovered_until = line.next_index
    backlog = log.backlog
    unmarked = unmarked_ranges(record, UNREPLICATED) if has_crashed else []
    if unmarked:
        backlog.redelivered = ranges_of(difference(backlog.redelivered.items(), unmarked))
        exempt = ranges_of(unmarked)
        for entry in entries:
            entry.redelivered = not exempt.contains(entry.index)
    marked = ranges_of(backlog.redelivered.items())
    for entry in entries:
        if entry.redelivered:
            marked.add(entry.index, entry.index)
    line.horizon = Horizon(line, marked.items())
    if has_crashed:
        line.horizon.inherited_due = _due_horizon(record, UNREPLICATED)
    if entries or backlog.segments:
        queue.wake()


def is_from_term(record: bytes, term: i64) -> bool:
    return len(record) >= 2 * PAIR.size and int(PAIR.unpack_from(record)[0]) == term


def _due_horizon(record: bytes, term: i64) -> tuple[int, int]:
    if not is_from_term(record, term):
        return NO_HORIZON, 0
    due_ms, end = PAIR.unpack_from(record, PAIR.size)
    return due_ms, end


def unmarked_ranges(record: bytes, term: i64) -> list[tuple[int, int]]:
    """Return the indexes that need no mark, if the record is from `term`."""
    rows: list[tuple[int, int]] = [(first, second) for first, second in PAIR.iter_unpack(record)]
    if not is_from_term(record, term) or rows[0][1] == NO_HORIZON:
        return []
    end = NO_HORIZON if term == UNREPLICATED else int(term + 1) << TERM_BITS
    return difference([(rows[0][1], end - 1)], merged(rows[2:]) if rows[2:] else [])


def marks_from_horizon(line: Line, term: i64) -> Marks | None:
    """Return the marks that follow from the horizon of the leader of `term`, if it had one."""
    queue, log, name = line.queue, line.log, _record_name(line)
    if log is None or queue.placement is None or term == UNREPLICATED:
        return None
    key = (int(queue.id), name)
    unmarked = unmarked_ranges(load_state(queue, name), term)
    due = _due_horizon(load_state(queue, name), term)
    is_recovered = log.journal.state.recovered_horizons.pop(key, b"") != b""
    if is_recovered and len(queue.placement.replicas) > 1:
        opinion = queue.context.horizons.second_opinions.pop(key, b"")
        if _due_horizon(opinion, term)[0] > due[0]:
            due = (NO_HORIZON, 0)
        second = unmarked_ranges(opinion, term)
        unmarked = difference(unmarked, difference(unmarked, second))
    if not unmarked and due[0] == NO_HORIZON:
        return None
    marks = Marks([], unmarked, int(term + 1) << TERM_BITS)
    marks.due_horizon = due
    return marks


def forget_horizons(queue: Queue) -> None:
    """Delete the records of a queue, because they are used up or may be out of date."""
    delete_state(queue, HORIZON_PREFIX)


def _record_name(line: Line) -> str:
    return f"{HORIZON_PREFIX}{line.id - line.queue.id}"
