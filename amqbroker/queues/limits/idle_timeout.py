"""The idle timeout of a queue (`x-expires`, or the policy key `expires`).

A queue is in use while it has consumers, scheduled messages or waiting dead letters, or is paused.
A declaration, passive or not, and a `basic.get` also count as use. Each use only records the time
in `Serving.last_used_at`: the timer is not moved, but is set again if it fires too early.
"""

from typing import final, override

from amqbroker.queues import events
from amqbroker.queues.dead_letters.backlog import has_waiting_dead_letters
from amqbroker.queues.feature import Feature, Usage
from amqbroker.queues.queue import Queue
from amqbroker.queues.rules.effective import NO_LIMIT
from amqbroker.runtime.timers import Timer, TimerTarget


def start_idle_timeout(queue: Queue) -> None:
    """Start or restart the timeout of a registered queue, if it has one and this node serves it."""
    _cancel(queue)
    # A cluster may delete a queue from a snapshot while that queue is being added.
    if queue.rules.expires_ms != NO_LIMIT and queue.serving is not None and not queue.deleted:
        queue.serving.last_used_at = queue.context.now
        queue.serving.attach(IdleTimeout(queue))


def _cancel(queue: Queue) -> None:
    timeout = queue.find(IdleTimeout)
    if timeout is not None:
        queue.context.timers.cancel(timeout.timer)
        queue.served().detach(timeout)


@final
class IdleTimeout(TimerTarget):
    """Has a queue deleted once it has been unused for `rules.expires_ms`."""

    def __init__(self, queue: Queue) -> None:
        self.queue = queue
        self._serving = queue.served()
        self.timer: Timer = queue.context.timers.set(self.deadline(), self, 0)

    @override
    def on_timer(self, kind: int, now: float) -> None:
        """Expire the queue, or set the timer for the earliest time at which it can expire."""
        queue = self.queue
        if not self.is_running():
            return
        if self.is_in_use():
            self._serving.last_used_at = now
        deadline = self.deadline()
        if deadline <= now:
            queue.context.owner.expire(queue)
        else:
            self.timer = queue.context.timers.set(deadline, self, kind)

    def is_running(self) -> bool:
        """Return False if the timeout has ended, or another node turns out to lead the queue."""
        return self.queue.find(IdleTimeout) is self

    def is_in_use(self) -> bool:
        queue = self.queue
        if queue.consumers.all or queue.consumers.is_paused or queue.scheduled_count() > 0:
            return True
        return has_waiting_dead_letters(queue) or queue.context.owner.is_kept(queue)

    def advance_clock(self, seconds: float) -> None:
        """Move the last use into the past."""
        self._serving.last_used_at -= seconds
        self.queue.context.timers.cancel(self.timer)
        self.timer = self.queue.context.timers.set(self.deadline(), self, 0)

    def deadline(self) -> float:
        """Return when the queue expires if it stays unused."""
        return self._serving.last_used_at + self.queue.rules.expires_ms / 1000


@final
class IdleExpiry(Feature):
    """The idle timeout. It is not stored, so it starts again on each leader."""

    @override
    def handle(self, queue: Queue, event: events.Event) -> None:
        match event:
            case events.RulesChanged():
                if queue.rules.expires_ms != event.old.expires_ms:
                    start_idle_timeout(queue)
            case events.Started():
                start_idle_timeout(queue)
            case events.Ended() | events.Deleting():
                _cancel(queue)
            case (
                events.LogOpened()
                | events.Saving()
                | events.ClockJumped()
                | events.Purged()
                | events.Damaged()
                | events.TransientStored()
                | events.Deleted()
            ):
                pass

    @override
    def add_usage(self, queue: Queue, usage: Usage) -> None:
        """Add nothing, because the timeout has a fixed size."""
