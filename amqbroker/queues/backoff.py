"""How long a message that returned to its queue waits for its next attempt.

Linear by default: the minimum times the number of returns, up to the maximum. With a multiplier
each wait is so many times as long as the one before.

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
    """The waits of one queue. `multiplier` is 0 for linear ones, and `max_ms` 0 for no maximum."""

    __slots__ = ("delays_failed", "delays_returned", "longest_ms", "min_ms", "multiplier")

    def __init__(self, kind: str, min_ms: i64, max_ms: i64, multiplier: i64) -> None:
        self.delays_failed = kind in ("all", "failed")
        self.delays_returned = kind in ("all", "returned")
        self.min_ms: i64 = min(min_ms, TIME_MS_MAX)
        self.multiplier: i64 = multiplier
        # Without a maximum linear waits do not grow, as in RabbitMQ.
        longest = max_ms
        if longest == 0:
            longest = self.min_ms if multiplier == 0 else TIME_MS_MAX
        self.longest_ms: i64 = min(max(longest, self.min_ms), TIME_MS_MAX)

    def wait_ms(self, returns: i64, failed: bool) -> i64:
        """How long a message waits that has returned so often; 0 if it does not wait."""
        if not (self.delays_failed if failed else self.delays_returned):
            return 0
        longest = self.longest_ms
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
    """The waits that the arguments of a queue and its policies ask for together; None if there are
    none. The policy's type goes first. The smaller minimum and the smaller maximum hold."""
    kind = definition.get(RETRY_TYPE.removeprefix("x-"), arguments.get(RETRY_TYPE))
    shortest = min(_numbers(arguments, definition, RETRY_MIN), default=0)
    kinds = ARGUMENTS[RETRY_TYPE].values.choices
    if not isinstance(kind, str) or kind not in kinds or kind == NO_RETRY or shortest == 0:
        return None
    longest = min(_numbers(arguments, definition, RETRY_MAX), default=0)
    multipliers = _numbers(arguments, definition, "x-delayed-retry-multiplier")
    return Backoff(kind, shortest, longest, multipliers[0] if multipliers else 0)


def _numbers(arguments: Table, definition: Table, name: str) -> list[int]:
    """The positive numbers that the argument and the policy give, in this order."""
    given = (arguments.get(name), definition.get(name.removeprefix("x-")))
    return [each for each in given if type(each) is int and each > 0]
