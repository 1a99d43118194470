"""The delivery rate limit of a whole queue (`delivery-rate`)."""

from typing import final, override

from mypy_extensions import i64

from amqbroker.queues import events
from amqbroker.queues.entry import QueueEntry
from amqbroker.queues.feature import Feature, Gate, Usage
from amqbroker.queues.queue import Queue
from amqbroker.queues.rates.delivery_rate import WHOLE_QUEUE, RateLimit, limit_for, restore_tokens
from amqbroker.queues.rates.stored_tokens import QUEUE_RATE
from amqbroker.queues.rules.rate import Rate


def rate_limit_of(queue: Queue) -> RateLimit | None:
    """Return the rate limit of a queue that this node serves, if it has one."""
    gate = queue.find(RateGate)
    return None if gate is None else gate.limit


@final
class RateGate(Gate):
    """Takes a token for each delivery."""

    def __init__(self, limit: RateLimit) -> None:
        self.limit = limit

    @override
    def credit(self, count_max: i64) -> i64:
        return min(count_max, self.limit.tokens(WHOLE_QUEUE))

    @override
    def wait(self) -> None:
        self.limit.wait(WHOLE_QUEUE)

    @override
    def reason(self) -> str:
        limit = self.limit
        return f"the rate limit of {limit.rate.text} is reached" if limit.holds_back() else ""

    @override
    def hold_back(self) -> None:
        self.limit.hold_back()

    @override
    def take(self, entry: QueueEntry) -> None:
        self.limit.take(WHOLE_QUEUE)


@final
class RateLimiting(Feature):
    """The life cycle of a queue's rate limit."""

    @override
    def handle(self, queue: Queue, event: events.Event) -> None:
        limit = rate_limit_of(queue)
        match event:
            case events.RulesChanged():
                _set_rate(queue, queue.rules.delivery_rate)
            case events.Started():
                restore_tokens(queue, QUEUE_RATE, limit)
            case events.Ended():
                if limit is not None:
                    limit.close()
            case events.ClockJumped():
                if limit is not None and event.step_s > 0:
                    limit.advance_clock(event.step_s)
            case events.Deleting():
                _set_rate(queue, None)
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
        if (limit := rate_limit_of(queue)) is not None:
            usage.state_bytes += limit.state_bytes()


def _set_rate(queue: Queue, rate: Rate | None) -> None:
    if queue.serving is None:
        return
    gate = queue.find(RateGate)
    limit = limit_for(queue, QUEUE_RATE, None if gate is None else gate.limit, rate)
    if limit is not None and gate is None:
        queue.serving.attach(RateGate(limit))
    elif limit is None and gate is not None:
        queue.serving.detach(gate)
