"""Incremental removal of messages that have expired or exceed a length limit.

ttl.py and length_limits.py decide which messages to drop. The work can outlast a turn: there may be
too many messages, the head of the queue may be on disk, or the next deadline lies in the future.
The `Pruner` budgets each turn and remembers where to resume.
"""

from typing import TYPE_CHECKING, Final, final, override

from mypy_extensions import i64

from amqbroker.message import TERM_BITS
from amqbroker.queues import events
from amqbroker.queues.dead_letters.backlog import DeadLetterBacklog, is_draining
from amqbroker.queues.discard import NODE_UNROUTED_MAX
from amqbroker.queues.entry import QueueEntry
from amqbroker.queues.feature import Feature, Usage
from amqbroker.queues.limits import length_limits
from amqbroker.queues.limits.ttl import (
    drop_expired,
    forget_inspection,
    may_expire,
    next_expiry,
    trust_earlier_ttls,
)
from amqbroker.queues.priorities import has_added_lines
from amqbroker.runtime.timers import Timer, TimerTarget

if TYPE_CHECKING:
    from amqbroker.queues.queue import Queue

# Maximum number of messages that one queue expires or drops in a turn.
DROPS_PER_TURN: Final = 1024


def ensure_pruner(queue: Queue) -> Pruner:
    """Return the pruner of a queue that this node serves, creating it on first use."""
    pruner = queue.find(Pruner)
    if pruner is None:
        pruner = Pruner(queue)
        queue.served().attach(pruner)
    return pruner


def drop_budget(queue: Queue) -> i64:
    """Return how many messages may be dropped now without outrunning dead-letter routing."""
    if queue.rules.dead_letter_exchange is None:
        return DROPS_PER_TURN
    backlog = queue.find(DeadLetterBacklog)
    unrouted = queue.context.dead_letters.count + (
        0 if backlog is None else backlog.postponed_count
    )
    return max(0, min(DROPS_PER_TURN, NODE_UNROUTED_MAX - unrouted))


def is_stalled(queue: Queue) -> bool:
    """Return whether drops are due, but must wait for dead-letter routing."""
    return queue.is_overdue() and drop_budget(queue) == 0


def enforce_after_requeue(queue: Queue, entries: list[QueueEntry]) -> None:
    """Apply the length limits after a requeue. No more messages or bytes are dropped than were
    requeued.
    """
    surplus = ensure_pruner(queue).surplus
    surplus.add(entries)
    surplus.drop(queue, DROPS_PER_TURN)


@final
class Pruner(TimerTarget):
    """The unfinished expiry and length-limit work of one queue."""

    def __init__(self, queue: Queue) -> None:
        self._queue = queue
        self._timer: Timer | None = None
        self.surplus = length_limits.Surplus()

    def drop_undelivered(self, drops_max: i64) -> i64:
        """Apply expiry and length limits after a delivery pass, and return the number of drops.

        New messages are not dropped before this point, so that they can reach a waiting consumer
        even with a TTL or a length limit of 0.
        """
        queue = self._queue
        if is_draining(queue):
            # The queue delivers nothing, so the next leader offers the new messages.
            expired = drop_expired(queue, drops_max, False) if may_expire(queue) else 0
            return expired + length_limits.drop_head(queue, drops_max - expired, False)
        arrived: i64 = 0
        for line in queue.lines():
            offered = max(line.offered_index, min(line.next_index, line.first_uncommitted_index))
            # Indexes jump at the start of a term.
            arrived += offered - max(line.offered_index, offered >> TERM_BITS << TERM_BITS)
            line.offered_index = offered
        drops: i64 = 0
        # Expire first, as if the messages had arrived one at a time: an expired message must not
        # push a live one out of the queue.
        rules = queue.rules
        expires_first = may_expire(queue) and rules.max_length != 0 and rules.max_length_bytes != 0
        if expires_first:
            drops = drop_expired(queue, drops_max, True)
        # Each new message may displace an old one even if the drop budget is used up. Backpressure
        # on the publishers bounds that work.
        drops += length_limits.drop_head(queue, max(drops_max - drops, arrived), expires_first)
        if may_expire(queue):
            drops += drop_expired(queue, max(drops_max - drops, 0), True)
        return drops

    def set_timer(self) -> None:
        """Arrange to wake the queue when its next message expires."""
        if self._queue.served().needs_head_read and has_added_lines(self._queue):
            # The delivery pass reads only the first line. A completed read wakes the queue.
            for line in self._queue.lines():
                if line.ready.count > 0 and not line.is_head_loaded():
                    line.read_ahead(True, False)
        expires_at = next_expiry(self._queue)
        if expires_at == 0 or is_draining(self._queue):
            return
        context = self._queue.context
        # The extra millisecond covers rounding errors between the wall clock and the monotonic
        # clock.
        deadline = context.now + (expires_at + 1 - context.wall_ms()) / 1000
        # Keep a timer that fires earlier. It wakes the queue, and this method then runs again.
        if self._timer is None or self._timer.deadline > deadline:
            self.cancel_timer()
            self._timer = context.timers.set(deadline, self, 0)

    def cancel_timer(self) -> bool:
        """Cancel the expiry timer, and return whether it was set."""
        if self._timer is None:
            return False
        self._queue.context.timers.cancel(self._timer)
        self._timer = None
        return True

    @override
    def on_timer(self, kind: int, now: float) -> None:
        self._timer = None
        forget_inspection(self._queue)
        if not self._queue.deleted:
            self._queue.wake()


@final
class Pruning(Feature):
    """TTLs and length limits. Each message stores its own deadline."""

    @override
    def handle(self, queue: Queue, event: events.Event) -> None:
        pruner = queue.find(Pruner)
        match event:
            case events.RulesChanged():
                trust_earlier_ttls(queue, event.old)
            case events.Ended() | events.Deleting():
                if pruner is not None:
                    pruner.cancel_timer()
            case events.ClockJumped():
                if pruner is not None and pruner.cancel_timer():
                    forget_inspection(queue)
                    queue.wake()
            case events.Purged():
                if pruner is not None:
                    pruner.surplus.clear()
            case (
                events.LogOpened()
                | events.Started()
                | events.Saving()
                | events.Damaged()
                | events.TransientStored()
                | events.Deleted()
            ):
                pass

    @override
    def add_usage(self, queue: Queue, usage: Usage) -> None:
        """Add nothing, because a message stays in its list until it is dropped."""
