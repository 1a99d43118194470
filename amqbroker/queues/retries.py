"""The messages of a queue that returned, and wait for their next attempt.

They are neither ready nor with a consumer: other messages overtake them, and length limits do not
count them. When its time is over, a message goes back to its place. It waits no longer than it
lives, and then it expires. Only its return is written down, not its wait: a restart and another
leader end all waits.

Waits are measured on the monotonic clock. If the time of day jumps forward, they are shortened by
as much, as the lives of messages are.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, final

from mypy_extensions import i64

from amqbroker.log import WARNING
from amqbroker.queues.discard import DELIVERY_LIMIT, EXPIRED, HELD_BYTES_MAX, HELD_MAX
from amqbroker.queues.rules import NO_LIMIT
from amqbroker.queues.sorted_entries import BY_TAG, SortedEntries
from amqbroker.queues.waiting import Waiting
from amqbroker.timers import TimerTarget

if TYPE_CHECKING:
    from amqbroker.queues.backoff import Backoff
    from amqbroker.queues.entry import QueueEntry
    from amqbroker.queues.queue import Queue
    from amqbroker.timers import Timer

# So many go back to the queue at once, and the next ones a little later.
BACK_AT_ONCE: Final = 2048
PAUSE_S: Final = 0.001
MICROSECONDS: Final = 1_000_000
# Two backoffs are compared at these numbers of returns. An exponential one has reached its maximum
# after 64, and a linear one after the last.
COMPARED_RETURNS: Final = (*range(1, 65), 1 << 40)


def count_returns(queue: Queue, entries: list[QueueEntry], failed: bool) -> list[QueueEntry]:
    """Keep the counts of messages that returned; those that may be delivered at once. The others
    are discarded, or wait for their next attempt. `failed` is that of `Queue.requeue`."""
    limit = queue.rules.delivery_limit
    kept: list[QueueEntry] = []
    over: list[QueueEntry] = []
    for entry in entries:
        if limit != NO_LIMIT and entry.deliveries > limit:
            over.append(entry)
            continue
        kept.append(entry)
        log = entry.line.log
        if log is not None:
            log.returned(entry)
    if over:
        queue.discard(over, DELIVERY_LIMIT)
    backoff = queue.rules.backoff
    return kept if backoff is None else _hold_back(queue, kept, backoff, failed)


def _hold_back(
    queue: Queue, entries: list[QueueEntry], backoff: Backoff, failed: bool
) -> list[QueueEntry]:
    """Let messages wait; those that do not."""
    retries = queue.retries or Retries(queue)
    groups = queue.groups
    at_once: list[QueueEntry] = []
    for entry in entries:
        wait_ms = backoff.wait_ms(entry.deliveries, failed)
        if entry.expires_at != 0:
            # One that has expired already waits a moment, and is discarded as a delayed message.
            wait_ms = min(wait_ms, max(entry.expires_at + 1 - queue.turn.wall_ms(), 1))
        if wait_ms > 0 and (groups is None or groups.keeps(entry)):
            retries.add(entry, queue.turn.now + wait_ms / 1000)
        else:
            at_once.append(entry)
    retries.settle_in()
    return at_once


def is_shorter(new: Backoff | None, old: Backoff | None) -> bool:
    """Whether some message would wait less under the new backoff than under the old one."""
    if old is None or new is None:
        return old is not None
    return any(
        new.wait_ms(returns, failed) < old.wait_ms(returns, failed)
        for returns in COMPARED_RETURNS
        for failed in (False, True)
    )


def delay_again(queue: Queue, entry: QueueEntry, due_at: float) -> None:
    """Let a message that was taken from the delayed ones wait for the rest of its time."""
    retries = queue.retries or Retries(queue)
    retries.add(entry, due_at)
    retries.settle_in()


@final
class Retries(Waiting):
    """The delayed messages of one queue. The queue knows this object while there are any."""

    __slots__ = ("_ahead_s", "_by_time", "_has_warned", "_queue", "_timer", "is_full")

    def __init__(self, queue: Queue) -> None:
        super().__init__()
        self._queue = queue
        # The tag of an entry is the end of its wait in microseconds, on a clock that is `_ahead_s`
        # ahead of the monotonic one.
        self._by_time = SortedEntries(BY_TAG)
        self._ahead_s = 0.0
        self._timer: Timer | None = None
        # With so many messages that wait, the queue gives its consumers no others.
        self.is_full = False
        self._has_warned = False

    def add(self, entry: QueueEntry, due_at: float) -> None:
        """Let a message wait until this monotonic time; `settle_in` must follow."""
        entry.delivery_tag = int((due_at + self._ahead_s) * MICROSECONDS)
        self.enter(entry)
        self._by_time.add(entry)
        self._queue.turn.delayed_quota.count += 1

    def due_at(self, entry: QueueEntry) -> float:
        """Return the monotonic time at which the wait of a message ends."""
        return float(entry.delivery_tag) / MICROSECONDS - self._ahead_s

    def settle_in(self, not_before: float = 0.0) -> None:
        """Set the timer for the next message. Without any the queue forgets this object."""
        queue = self._queue
        timer = self._timer
        self.check_full()
        first = self._by_time.first()
        if first is None:
            queue.retries = None
            queue.turn.retries.pop(queue.id, None)
            if timer is not None:
                queue.turn.timers.cancel(timer)
                self._timer = None
            return
        queue.retries = self
        queue.turn.retries[queue.id] = self
        deadline = max(self.due_at(first), not_before)
        if timer is None or timer.deadline > deadline:
            if timer is not None:
                queue.turn.timers.cancel(timer)
            self._timer = queue.turn.timers.set(deadline, Alarm(self), 0)

    def check_full(self) -> None:
        """Stop deliveries while the queue or the node has too many delayed messages."""
        queue = self._queue
        count = self.entries.count
        is_full = count > 0 and not queue.turn.delayed_quota.allows(queue, count)
        if is_full == self.is_full:
            return
        self.is_full = is_full
        backlog = queue.dead_letters
        queue.holds_back = is_full or (
            backlog is not None and backlog.has_blocked(HELD_MAX, HELD_BYTES_MAX)
        )
        queue.wake()
        if is_full and not self._has_warned:
            self._has_warned = True
            queue.turn.log(
                WARNING,
                f"queue '{queue.name}' gives its consumers no messages until some of the "
                f"{count} that failed are due for their next attempt. Find out why they fail, "
                "or purge the queue",
                queue=queue.name,
            )

    def alarm_rang(self, now: float) -> None:
        """Act on the timer."""
        self._timer = None
        self.come_back(now)

    def come_back(self, now: float) -> None:
        """Give the queue the messages whose wait is over, or some of them, and discard those that
        have expired."""
        queue = self._queue
        wall_ms = queue.turn.wall_ms()
        back: list[QueueEntry] = []
        expired: list[QueueEntry] = []
        for _ in range(BACK_AT_ONCE):
            entry = self._by_time.first()
            if entry is None or self.due_at(entry) > now + 1 / MICROSECONDS:
                break
            self._remove(entry)
            (expired if 0 < entry.expires_at <= wall_ms else back).append(entry)
        self.settle_in(now + PAUSE_S)
        if expired:
            queue.discard(expired, EXPIRED)
        queue.come_back(back)

    def pass_time(self, seconds: float) -> None:
        """Shorten all waits: the time of day has jumped forward."""
        self._ahead_s += seconds
        self.come_back(self._queue.turn.now)

    def end(self) -> None:
        """End all waits. The messages return with the timer, or with `come_back`."""
        now = self._queue.turn.now
        for entry in self._clear():
            self.add(entry, now)
        self.settle_in()

    def pick(self, line_id: i64, index: i64) -> QueueEntry | None:
        """Take the message with this index, if it is delayed. It keeps the slot of its group."""
        entry = self.entries.first_from(line_id, index)
        if entry is None or entry.queue_id != line_id or entry.index != index:
            return None
        self._remove(entry)
        self.settle_in()
        return entry

    def take_all(self) -> list[QueueEntry]:
        """Remove and return all messages."""
        entries = self._clear()
        self.settle_in()
        return entries

    def let_go(self) -> None:
        self._clear()

    def _remove(self, entry: QueueEntry) -> None:
        self.leave(entry)
        self._by_time.remove(entry)
        self._queue.turn.delayed_quota.release(1)

    def _clear(self) -> list[QueueEntry]:
        self._by_time = SortedEntries(BY_TAG)
        self._queue.turn.delayed_quota.release(self.entries.count)
        return self.leave_all()


@final
class Alarm(TimerTarget):
    """Ends the waits that are over."""

    def __init__(self, retries: Retries) -> None:
        self._retries = retries

    def on_timer(self, kind: int, now: float) -> None:
        """Give the queue its messages back."""
        self._retries.alarm_rang(now)
