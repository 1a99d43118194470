"""The delay before a requeued message is redelivered.

The backoff is linear by default: the minimum delay times the number of requeues, up to the maximum.
With a multiplier it is exponential.

Jitter picks a delay from a range whose width is a percentage of the backoff's delay. The range ends
at that delay, unless it would then start below the minimum: it starts at the minimum instead, and
is cut off at the maximum. With a minimum of 100, a maximum of 400 and 25%, the delays 100, 200 and
400 become 100 to 125, 150 to 200, and 300 to 400. Clamping each result would not do, because it
would give all first retries the same delay.

Source: RabbitMQ 4.3's quorum queues, and LavinMQ for the multiplier.
"""

from typing import Final, final

from mypy_extensions import i64

from amqbroker.exchanges.base import Table
from amqbroker.queue_options import ARGUMENTS, TIME_MS_MAX
from amqbroker.queues.rules.arguments import (
    NO_RETRY,
    RETRY_JITTER,
    RETRY_MAX,
    RETRY_MIN,
    RETRY_TYPE,
)

# Jitter is a fraction with this many bits. Its product with the longest delay fits into 63 bits.
FRACTION_BITS: Final = 20
# The modulus of the hash, a prime whose square fits into 63 bits.
HASH_PRIME: Final = (1 << 31) - 1


@final
class Backoff:
    """The retry delays of one queue. A `multiplier` of 0 selects linear backoff, and a `max_ms` of
    0 means that no maximum is set. `limit_ms` is the maximum that also applies to jitter.
    """

    def __init__(
        self, kind: str, min_ms: i64, max_ms: i64, multiplier: i64, jitter_percent: i64 = 0
    ) -> None:
        self.applies_to_failed = kind in ("all", "failed")
        self.applies_to_returned = kind in ("all", "returned")
        self.min_ms: i64 = min(min_ms, TIME_MS_MAX)
        self.multiplier: i64 = multiplier
        self.jitter_percent: i64 = jitter_percent
        # As in RabbitMQ, a linear delay stays constant unless a maximum is set.
        max_delay = max_ms
        if max_delay == 0:
            max_delay = self.min_ms if multiplier == 0 else TIME_MS_MAX
        self.max_ms: i64 = min(max(max_delay, self.min_ms), TIME_MS_MAX)
        self.limit_ms: i64 = TIME_MS_MAX if max_ms == 0 else self.max_ms

    def delay_ms(self, requeues: i64, failed: bool) -> i64:
        """Return the delay for a message that has been requeued `requeues` times, or 0 for no
        delay.
        """
        if not (self.applies_to_failed if failed else self.applies_to_returned):
            return 0
        max_delay = self.max_ms
        delay = self.min_ms
        if self.multiplier == 0:
            return max_delay if requeues > max_delay // delay else delay * requeues
        if self.multiplier == 1:
            return delay
        while requeues > 1 and delay < max_delay:
            if delay > max_delay // self.multiplier:
                return max_delay
            delay *= self.multiplier
            requeues -= 1
        return delay

    def longest_ms(self, delay_ms: i64) -> i64:
        """Return the end of the range over which jitter spreads a delay."""
        if delay_ms == 0:
            return 0
        return min(max(delay_ms, self.min_ms + self._spread_ms(delay_ms)), self.limit_ms)

    def longest_after_ms(self, requeues: i64) -> i64:
        """Return the longest delay of a message that has been requeued this often."""
        return self.longest_ms(self.delay_after_ms(requeues))

    def delay_after_ms(self, requeues: i64) -> i64:
        """Like `delay_ms`, for a kind of requeue to which the backoff applies."""
        return self.delay_ms(max(requeues, 1), self.applies_to_failed)

    def has_delays_of(self, other: Backoff) -> bool:
        """Return whether two backoffs differ at most in the kinds of requeue that they delay."""
        return (
            self.min_ms == other.min_ms
            and self.limit_ms == other.limit_ms
            and self.multiplier == other.multiplier
            and self.jitter_percent == other.jitter_percent
        )

    def with_jitter(self, delay_ms: i64, line_id: i64, index: i64, requeues: i64) -> i64:
        """Vary a delay by an amount that depends only on the message and its number of requeues,
        and so is the same on every node. The result is between the minimum and the maximum.
        """
        if self.jitter_percent == 0 or delay_ms == 0:
            return delay_ms
        longest = self.longest_ms(delay_ms)
        spread = min(self._spread_ms(delay_ms), longest - self.min_ms)
        hashed = _mix(_mix(_mix(0, line_id), index), requeues)
        fraction = hashed & ((1 << FRACTION_BITS) - 1)
        return longest - ((spread * fraction) >> FRACTION_BITS)

    def _spread_ms(self, delay_ms: i64) -> i64:
        return delay_ms * self.jitter_percent // 100


def _mix(hashed: i64, value: i64) -> i64:
    """Add a non-negative value to a hash, so that consecutive values give unrelated results."""
    hashed = (hashed + value % HASH_PRIME + 1) % HASH_PRIME
    for _ in range(3):
        hashed = (hashed ^ (hashed >> 15)) * 1_583_458_089 % HASH_PRIME
    return hashed


def read_backoff(arguments: Table, definition: Table) -> Backoff | None:
    """Build a queue's backoff from its arguments and policy, or return None if retries are not
    delayed.

    The policy's retry type takes precedence. For the minimum and the maximum, the smaller value
    wins.
    """
    kind = definition.get(RETRY_TYPE.removeprefix("x-"), arguments.get(RETRY_TYPE))
    if kind is None:
        return None
    min_delay = min(_positive_values(arguments, definition, RETRY_MIN), default=0)
    kinds = ARGUMENTS[RETRY_TYPE].values.choices
    if not isinstance(kind, str) or kind not in kinds or kind == NO_RETRY or min_delay == 0:
        return None
    max_delay = min(_positive_values(arguments, definition, RETRY_MAX), default=0)
    multipliers = _positive_values(arguments, definition, "x-delayed-retry-multiplier")
    jitter = arguments.get(RETRY_JITTER, definition.get(RETRY_JITTER.removeprefix("x-")))
    percent = jitter if type(jitter) is int and 0 <= jitter <= 100 else 0
    return Backoff(kind, min_delay, max_delay, multipliers[0] if multipliers else 0, percent)


def _positive_values(arguments: Table, definition: Table, name: str) -> list[int]:
    """Return the positive values that the argument and the policy set, in that order."""
    values = (arguments.get(name), definition.get(name.removeprefix("x-")))
    return [value for value in values if type(value) is int and value > 0]
