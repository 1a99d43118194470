"""Incremental removal of messages that have expired or exceed a length limit.

ttl.py and length_limits.py decide which messages to drop. The work can outlast a turn: there may be
too many messages, the head of the queue may be on disk, or the next deadline lies in the future.
The `Pruner` budgets each turn and remembers where to resume.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, final

from mypy_extensions import i64

from amqbroker.message import TERM_BITS
from amqbroker.queues.discard import NODE_UNROUTED_MAX
from amqbroker.queues.limits import length_limits
from amqbroker.queues.limits.ttl import drop_expired, next_expiry
from amqbroker.queues.priorities import has_added_lines
from amqbroker.runtime.timers import Timer, TimerTarget

if TYPE_CHECKING:
    from amqbroker.queues.queue import Queue

# Maximum number of messages that one queue expires or drops in a turn.
DROPS_PER_TURN: Final = 1024


@final
class Pruner(TimerTarget):
    """The unfinished expiry and length-limit work of one queue."""

    def __init__(self, queue: Queue) -> None:
        self._queue = queue
        self._timer: Timer | None = None
        # Whether the first message must be read from disk before pruning can continue.
        self.needs_head_read = False
        # The first index of the segment that was read because the clock has been set back. It is
        # read again only when the timer fires.
        self.inspected_index: i64 = -1
        # Whether more messages are due to be dropped than this turn's budget allowed.
        self.is_overdue = False
        # How far requeued messages have pushed the queue over its length limits. Deliveries stop
        # until this excess has been dropped from the head.
        self.surplus_count: i64 = 0
        self.surplus_bytes: i64 = 0

    def drop_budget(self) -> i64:
        """Return how many messages may be dropped now without outrunning dead-letter routing."""
        queue = self._queue
        if queue.rules.dead_letter_exchange is None:
            return DROPS_PER_TURN
        postponed: i64 = 0 if queue.dead_letters is None else queue.dead_letters.postponed_count
        unrouted = queue.context.dead_letters.count + postponed
        return max(0, min(DROPS_PER_TURN, NODE_UNROUTED_MAX - unrouted))

    def is_stalled(self) -> bool:
        """Return whether drops are due, but must wait for dead-letter routing."""
        return self.is_overdue and self.drop_budget() == 0

    def has_surplus(self) -> bool:
        """Return whether messages must be dropped before the next delivery."""
        return self.surplus_count > 0 or self.surplus_bytes > 0

    def clear_surplus(self) -> None:
        self.surplus_count = 0
        self.surplus_bytes = 0

    def drop_undelivered(self, drops_max: i64) -> i64:
        """Apply expiry and length limits after a delivery pass, and return the number of drops.

        New messages are not dropped before this point, so that they can reach a waiting consumer
        even with a TTL or a length limit of 0.
        """
        queue = self._queue
        if queue.is_draining_dead_letters():
            # The queue delivers nothing, so the next leader offers the new messages.
            expired = drop_expired(queue, drops_max, False) if queue.may_expire() else 0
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
        expires_first = queue.may_expire() and rules.max_length != 0 and rules.max_length_bytes != 0
        if expires_first:
            drops = drop_expired(queue, drops_max, True)
        # Each new message may displace an old one even if the drop budget is used up. Backpressure
        # on the publishers bounds that work.
        drops += length_limits.drop_head(queue, max(drops_max - drops, arrived), expires_first)
        if queue.may_expire():
            drops += drop_expired(queue, max(drops_max - drops, 0), True)
        return drops

    def set_timer(self) -> None:
        """Arrange to wake the queue when its next message expires."""
        if self.needs_head_read and has_added_lines(self._queue):
            # The delivery pass reads only the first line. A completed read wakes the queue.
            for line in self._queue.lines():
                if line.ready.count > 0 and not line.is_head_loaded():
                    line.read_ahead(True, False)
        expires_at = next_expiry(self._queue)
        if expires_at == 0 or self._queue.is_draining_dead_letters():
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

    def on_timer(self, kind: int, now: float) -> None:
        self._timer = None
        self.inspected_index = -1
        if not self._queue.deleted:
            self._queue.wake()

    def reset(self) -> None:
        """Abandon all unfinished work, because another node now leads the queue."""
        self.cancel_timer()
        self.clear_surplus()
        self.inspected_index = -1
        self.needs_head_read = False
        self.is_overdue = False
