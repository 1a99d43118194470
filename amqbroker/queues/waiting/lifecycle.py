"""How the waiting messages respond to the events of their queue.

The queue itself takes all of them when it is purged or deleted, or ends its serving.
"""

from typing import final, override

from amqbroker.queues import events
from amqbroker.queues.due_times import DueTimes
from amqbroker.queues.feature import Feature, Usage
from amqbroker.queues.queue import Queue
from amqbroker.queues.rates.delivery_rate import restore_tokens
from amqbroker.queues.rates.stored_tokens import GROUP_RATE
from amqbroker.queues.rules.effective import Rules
from amqbroker.queues.waiting.groups import MessageGroups, update_groups
from amqbroker.queues.waiting.restoring import restore_due_times
from amqbroker.queues.waiting.retries import retries_of
from amqbroker.queues.waiting.schedule import Schedule, ensure_schedule, restore_schedule
from amqbroker.queues.waiting_messages import WAITING_ENTRY_BYTES


@final
class Retrying(Feature):
    """Delayed retries (retries.py). `StoredTimes` restores them."""

    @override
    def handle(self, queue: Queue, event: events.Event) -> None:
        retries = retries_of(queue)
        if retries is None:
            return
        match event:
            case events.RulesChanged():
                retries.backoff_changed(event.old.backoff, queue.rules.backoff)
            case events.ClockJumped():
                if event.step_s > 0:
                    retries.advance_clock(event.step_s)
            case (
                events.LogOpened()
                | events.Started()
                | events.Saving()
                | events.Ended()
                | events.Purged()
                | events.Damaged()
                | events.TransientStored()
                | events.Deleting()
                | events.Deleted()
            ):
                pass

    @override
    def add_usage(self, queue: Queue, usage: Usage) -> None:
        """Add nothing, because a delay has no state beside its entry."""


@final
class Grouping(Feature):
    """Message groups (groups.py). Blocked messages are ready again after a restart."""

    @override
    def handle(self, queue: Queue, event: events.Event) -> None:
        groups = queue.find(MessageGroups)
        limit = None if groups is None else groups.rate_limit
        match event:
            case events.RulesChanged():
                if queue.serving is not None:
                    update_groups(queue)
            case events.Started():
                restore_tokens(queue, GROUP_RATE, limit)
            case events.Ended():
                if limit is not None:
                    limit.close()
            case events.ClockJumped():
                if limit is not None and event.step_s > 0:
                    limit.advance_clock(event.step_s)
            case events.Deleting():
                if groups is not None:
                    groups.set_rate(None)
            case (
                events.LogOpened()
                | events.Saving()
                | events.Purged()
                | events.Damaged()
                | events.TransientStored()
                | events.Deleted()
            ):
                pass

    @override
    def add_usage(self, queue: Queue, usage: Usage) -> None:
        if (groups := queue.find(MessageGroups)) is not None and groups.rate_limit is not None:
            usage.state_bytes += groups.rate_limit.state_bytes()


@final
class StoredTimes(Feature):
    """The stored times of delayed and scheduled messages (queues/due_times.py)."""

    @override
    def handle(self, queue: Queue, event: events.Event) -> None:
        match event:
            case events.Started():
                restore_due_times(queue, is_paced=event.is_paced)
            case events.Ended() | events.Deleting():
                if (times := queue.find(DueTimes)) is not None:
                    times.close()
            case (
                events.RulesChanged()
                | events.LogOpened()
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
        """Add nothing, because the pages are encoded from the entries."""


@final
class Scheduling(Feature):
    """Scheduled messages (schedule.py)."""

    @override
    def handle(self, queue: Queue, event: events.Event) -> None:
        schedule = queue.find(Schedule)
        match event:
            case events.RulesChanged():
                if queue.serving is not None:
                    _update_schedule(queue, event.old)
            case events.Started():
                restore_schedule(queue)
            case events.ClockJumped():
                if schedule is not None:
                    schedule.update_timer()
            case events.TransientStored():
                if schedule is not None:
                    schedule.store_transient_stubs()
            case (
                events.LogOpened()
                | events.Saving()
                | events.Ended()
                | events.Purged()
                | events.Damaged()
                | events.Deleting()
                | events.Deleted()
            ):
                pass

    @override
    def add_usage(self, queue: Queue, usage: Usage) -> None:
        if (schedule := queue.find(Schedule)) is not None:
            stub_count = schedule.stubs.count + schedule.exemptions.count
            usage.state_bytes += stub_count * WAITING_ENTRY_BYTES


def _update_schedule(queue: Queue, old: Rules) -> None:
    rules = queue.rules
    gains_header = rules.schedule_header not in ("", old.schedule_header) or (
        rules.obeys_delivery_time and not old.obeys_delivery_time
    )
    if gains_header:
        ensure_schedule(queue).doubt_deadlines()
        queue.needs_message_checks = True
    elif rules.schedule_header:
        ensure_schedule(queue)
    times, gains_limit = (
        queue.find(DueTimes),
        rules.has_length_limit() and not old.has_length_limit(),
    )
    if gains_limit and times is not None and queue.find(Schedule) is not None:
        # The rows of tasks that are already due would exempt them after a restart.
        times.all_changed()
