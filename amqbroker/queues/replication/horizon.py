"""Bounds the messages that a failover must mark as redelivered.

Deliveries are not replicated. Instead, the leader of a backlog tells its mirrors a *horizon*: an
index from which it has delivered nothing. It moves the horizon ahead of its deliveries, and passes
the old one only when all in-sync mirrors have seen the new one. No disk write is awaited.

    index     0 ... 99 | 100 ... 355 | 356 ...
              delivered  the window    ^ horizon: a new leader leaves these unmarked

The window doubles whenever it holds deliveries up. A queue without a backlog has no horizon. Only
queues with a watermark have one at all, because their deliveries already depend on the mirrors.

The horizon is a state record, which only a mirror that has stayed in sync and running may trust.
"""

from __future__ import annotations

from struct import Struct
from typing import TYPE_CHECKING, Final, final

from mypy_extensions import i64

from amqbroker.message import TERM_BITS
from amqbroker.queues.replication.marks import Marks
from amqbroker.queues.replication.placement import LEADER
from amqbroker.queues.stored_state import delete_state, load_state, save_state
from amqbroker.store.ranges import Ranges, difference

if TYPE_CHECKING:
    from amqbroker.queues.line import Line
    from amqbroker.queues.queue import Queue
    from amqbroker.queues.replication.replicator import Replicator

NO_HORIZON: Final = 1 << 62
# The smallest window is this fraction of a turn's budget, which is 256 messages.
WINDOW_DIVISOR: Final = 32
WINDOW_GROWTH_MAX: Final = 64
# A window that has lasted this long is reset to the smallest size.
SLOW_WINDOW_S: Final = 1.0
# The number of marked ranges beyond the horizon that are kept apart.
MARKED_RANGES_MAX: Final = 64
RECORD_PREFIX: Final = "horizon."
# The record has the term and the horizon, and then the marked ranges.
PAIR: Final = Struct(">qq")


@final
class Horizon:
    """The horizon of a line that this node leads."""

    def __init__(self, line: Line, replicator: Replicator, marked: list[tuple[int, int]]) -> None:
        """`marked` has the indexes that may have been delivered so far."""
        self._line = line
        self._replicator = replicator
        self._marked = Ranges()
        for first, last in marked[-MARKED_RANGES_MAX:]:
            self._marked.add(first, last)
        if len(marked) > MARKED_RANGES_MAX:
            self._marked.add(0, marked[-MARKED_RANGES_MAX - 1][1])
        self._delivered_until: i64 = 0
        # The latest horizon, and the lowest one that an in-sync mirror may still have.
        self._announced: i64 = NO_HORIZON
        self._limit: i64 = NO_HORIZON
        self._announced_position: i64 = 0
        self._announced_at = 0.0
        self._growth: i64 = 1
        # The index of the message that waits for the mirrors, or -1.
        self._awaited_index: i64 = -1

    def admits(self, index: i64) -> bool:
        """Return whether a message may be delivered now. If not, its queue is woken when it may."""
        if index >= self._limit:
            self._awaited_index = index
            self.review()
            return False
        self._delivered_until = max(self._delivered_until, index + 1)
        return True

    def review(self) -> None:
        """Set, move or withdraw the horizon, as the backlog and the deliveries require."""
        if self._limit != self._announced:
            return
        line, context = self._line, self._line.queue.context
        smallest = max(context.budget.size // WINDOW_DIVISOR, 1)
        start = max(self._delivered_until, self._awaited_index)
        if self._announced == NO_HORIZON:
            if line.ready.count <= 2 * smallest:
                return
        elif line.ready.count > 0 and 2 * (self._announced - start) > smallest * self._growth:
            return
        if context.now - self._announced_at >= SLOW_WINDOW_S:
            self._growth = 1
        elif self._awaited_index >= 0:
            self._growth = min(2 * self._growth, WINDOW_GROWTH_MAX)
        window = smallest * self._growth
        if line.ready.count > window:
            self._announce(max(start, line.first_index()) + window)
        elif self._announced != NO_HORIZON:
            self._announce(NO_HORIZON)

    def _announce(self, horizon: i64) -> None:
        self._announced = horizon
        self._announced_at = self._line.queue.context.now
        self._awaited_index = -1
        self._save()
        if horizon <= self._limit:
            self._limit = horizon
        else:
            self._announced_position = self._replicator.await_horizon(self)
            # Without in-sync mirrors, no reply would start the turn that polls.
            self._line.queue.wake()

    def poll(self) -> bool:
        """Use the latest horizon if the mirrors have seen it. Return whether the wait is over."""
        if self._line.horizon is not self:
            return True
        if not self._replicator.has_seen(self._announced_position):
            return False
        self._limit = self._announced
        self._line.queue.wake()
        return True

    def mark(self, first: i64, last: i64) -> None:
        """Have a new leader mark these messages too, because they may be duplicates."""
        marked = self._marked
        marked.remove_through(self._delivered_until - 1)
        marked.add(first, last)
        ranges = marked.items()
        if len(ranges) > MARKED_RANGES_MAX:
            marked.add(ranges[-2][0], ranges[-1][1])
        self._save()

    def _save(self) -> None:
        queue = self._line.queue
        rows: list[tuple[int, int]] = []
        if self._announced != NO_HORIZON and queue.placement is not None:
            rows.append((int(queue.placement.term), int(self._announced)))
            rows.extend(self._marked.items_from(self._announced))
        data = b"".join([PAIR.pack(first, second) for first, second in rows])
        save_state(queue, _record_name(self._line), data)


def update_horizon(line: Line) -> None:
    """Give a line a horizon or take it away, as the queue's role and watermark require."""
    queue = line.queue
    if queue.role != LEADER:
        return
    if queue.watermark is None or queue.replicator is None or queue.stream is not None:
        if line.horizon is not None:
            line.horizon = None
            save_state(queue, _record_name(line), b"")
    elif line.horizon is None:
        earlier = [(0, int(line.next_index) - 1)] if line.next_index > 0 else []
        line.horizon = Horizon(line, queue.replicator, earlier)


def marks_from_horizon(line: Line, term: i64) -> Marks | None:
    """Return the marks that follow from the horizon of the leader of `term`, if it had one."""
    rows: list[tuple[int, int]] = [
        (first, second)
        for first, second in PAIR.iter_unpack(load_state(line.queue, _record_name(line)))
    ]
    if not rows or rows[0][0] != term:
        return None
    end = int(term + 1) << TERM_BITS
    return Marks([], difference([(rows[0][1], end - 1)], rows[1:]), end)


def forget_horizons(queue: Queue) -> None:
    """Delete the records of a queue, because they are used up or may be out of date."""
    delete_state(queue, RECORD_PREFIX)


def _record_name(line: Line) -> str:
    return f"{RECORD_PREFIX}{line.id - line.queue.id}"
