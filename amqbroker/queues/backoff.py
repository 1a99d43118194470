"""The delay before a requeued message is redelivered.

The backoff is linear by default: the minimum delay times the number of requeues, up to the maximum.
With a multiplier it is exponential.

Source: RabbitMQ 4.3's quorum queues, and LavinMQ for the multiplier.
"""

from __future__ import annotations

from typing import final

from mypy_extensions import i64

from amqbroker.exchanges.base import Table
from amqbroker.queue_options import ARGUMENTS, TIME_MS_MAX
from amqbroker.queues.arguments import NO_RETRY, RETRY_MAX, RETRY_MIN, RETRY_TYPE


@final
class Backoff:
    """The retry delays of one queue. A `multiplier` of 0 selects linear backoff, and a `max_ms` of
    0 means that no maximum is set.
    """

    __slots__ = ("delays_failed", "delays_returned", "max_ms", "min_ms", "multiplier")

    def __init__(self, kind: str, min_ms: i64, max_ms: i64, multiplier: i64) -> None:
        self.delays_failed = kind in ("all", "failed")
        self.delays_returned = kind in ("all", "returned")
        self.min_ms: i64 = min(min_ms, TIME_MS_MAX)
        self.multiplier: i64 = multiplier
        # As in RabbitMQ, a linear delay stays constant unless a maximum is set.
        longest = max_ms
        if longest == 0:
            longest = self.min_ms if multiplier == 0 else TIME_MS_MAX
        self.max_ms: i64 = min(max(longest, self.min_ms), TIME_MS_MAX)

    def delay_ms(self, returns: i64, failed: bool) -> i64:
        """Return the delay for a message that has been requeued `returns` times, or 0 for no
        delay.
        """
        if not (self.delays_failed if failed else self.delays_returned):
            return 0
        longest = self.max_ms
        wait = self.min_ms
        if self.multiplier == 0:
            return longest if returns > longest // wait else wait * returns
        if self.multiplier == 1:
            return wait
        while returns > 1 and wait < longest:
            if wait > longest // self.multiplier:
                return longest
            wait *= self.multiplier
            returns -= 1
        return wait


def read_backoff(arguments: Table, definition: Table) -> Backoff | None:
    """Build a queue's backoff from its arguments and policy, or return None if retries are not
    delayed.

    The policy's retry type takes precedence. For the minimum and the maximum, the smaller value
    wins.
    """
    kind = definition.get(RETRY_TYPE.removeprefix("x-"), arguments.get(RETRY_TYPE))
    shortest = min(_positive_values(arguments, definition, RETRY_MIN), default=0)
    kinds = ARGUMENTS[RETRY_TYPE].values.choices
    if not isinstance(kind, str) or kind not in kinds or kind == NO_RETRY or shortest == 0:
        return None
    longest = min(_positive_values(arguments, definition, RETRY_MAX), default=0)
    multipliers = _positive_values(arguments, definition, "x-delayed-retry-multiplier")
    return Backoff(kind, shortest, longest, multipliers[0] if multipliers else 0)


def _positive_values(arguments: Table, definition: Table, name: str) -> list[int]:
    """Return the positive values that the argument and the policy set, in that order."""
    given = (arguments.get(name), definition.get(name.removeprefix("x-")))
    return [each for each in given if type(each) is int and each > 0]
