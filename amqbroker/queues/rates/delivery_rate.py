"""Delivery rate limits: a token bucket for a whole queue, or one for each of its message groups.

A delivery takes a token. A bucket holds up to `burst` tokens, and is refilled at the rate. The
buckets are stored and replicated twice a second (stored_tokens.py).

Time is measured in tokens: the *clock* counts the tokens that the rate has produced. A bucket is
then a single number, the clock reading at which it is full again, and a change of the rate touches
no bucket. For example, with a burst of 3 and three deliveries at clock 10, the bucket is full at
13. At 11.5 it lacks 1.5 tokens, so it has one whole token, and the next arrives at 12.

A timer always fires a little late. With a burst of 1, the bucket would be full during that time,
and the mean rate would stay below the limit. A bucket for which a message has waited therefore
keeps the tokens of up to LATENESS_MAX_S beyond its burst.
"""

import heapq
from collections import OrderedDict
from collections.abc import Callable
from math import inf
from typing import TYPE_CHECKING, Final, final, override

from mypy_extensions import i64

from amqbroker.queues.rates.stored_tokens import StoredTokens
from amqbroker.queues.rules.rate import Rate
from amqbroker.queues.stored_state import delete_state
from amqbroker.runtime.log import WARNING
from amqbroker.runtime.scheduler import (
    Budget,
    Job,
)

if TYPE_CHECKING:
    from amqbroker.queues.queue import Queue

# The key of the only bucket of a limit for the whole queue. No message group has this key.
WHOLE_QUEUE: Final = b""
LATENESS_MAX_S: Final = 0.05
# At high rates, each wake-up delivers several messages.
TIMER_DELAY_MIN_S: Final = 0.001
# The work of waking a group whose token has arrived.
WAKE_COST: Final = 2
# The memory of one bucket without its key, and of all buckets of a queue.
BUCKET_BYTES: Final = 300
BUCKETS_BYTES_MAX: Final = 32 * 1024 * 1024
# A limit counts as the cause of a backlog for at least this long after it has held a message back.
RECENT_S: Final = 1.0
# The fraction of a token that covers rounding errors.
ROUNDING: Final = 1e-6


def limit_for(
    queue: Queue, name: str, limit: RateLimit | None, rate: Rate | None
) -> RateLimit | None:
    """Return the limit that enforces `rate`. It keeps the tokens of `limit`.

    `name` is QUEUE_RATE or GROUP_RATE (stored_tokens.py).
    """
    if limit is not None:
        if rate is not None:
            limit.change(rate)
            return limit
        limit.remove()
    return None if rate is None else RateLimit(queue, name, rate)


def restore_tokens(queue: Queue, name: str, limit: RateLimit | None) -> None:
    """Adopt the stored buckets of a limit, or delete them if the queue no longer has it."""
    if limit is None:
        delete_state(queue, name)
    else:
        limit.stored().restore()


@final
class Bucket:
    """The tokens of one key. Both numbers are clock readings."""

    __slots__ = ("catches_up_until", "full_at", "is_awaited")

    def __init__(self, full_at: float) -> None:
        self.full_at = full_at
        self.is_awaited = False
        # Until then, the bucket keeps the tokens that arrived while its timer was late.
        self.catches_up_until = -1.0


@final
class RateLimit(Job):
    """The buckets of one rate limit. A key without a bucket has all its tokens."""

    def __init__(self, queue: Queue, name: str, rate: Rate) -> None:
        super().__init__(queue.context.scheduler.background)
        self._queue = queue
        self.rate = rate
        # The clock read `_clock_base` at the monotonic time `_clock_since`.
        self._clock_base = 0.0
        self._clock_since = queue.context.now
        # How far the burst size was lowered while tokens were in use. Raising it by this much
        # adds no tokens, so a bucket is kept until it would be full at that size.
        self.lowered_by: i64 = 0
        # The least recently used bucket comes first.
        self._buckets: OrderedDict[bytes, Bucket] = OrderedDict()
        self._bytes: i64 = 0
        # A min-heap with the next token's clock reading and the key of each awaited bucket.
        self._arrivals: list[tuple[float, bytes]] = []
        self._holds_back_until = -1.0
        self._has_warned = False
        self._name = name
        self._stored: StoredTokens | None = None
        # Gets the key of each awaited token that arrives.
        self.on_token: Callable[[bytes], None] | None = None

    def stored(self) -> StoredTokens:
        """Return the object that stores the buckets, creating it on first use."""
        if self._stored is None:
            self._stored = StoredTokens(self._queue, self._name, self)
        return self._stored

    def remove(self) -> None:
        """End the limit, and delete its stored buckets."""
        self.stop_waiting()
        self.stored().delete()
        self._stored = self.on_token = None

    def close(self) -> None:
        """End the limit, and leave its stored buckets to the queue's next leader."""
        self.stop_waiting()
        if self._stored is not None:
            self._stored.close()
        self._stored = self.on_token = None

    def state_bytes(self) -> i64:
        """Return the memory that the buckets use."""
        return self._bytes

    def change(self, rate: Rate) -> None:
        """Refill the buckets at another rate from now on.

        After a change of the burst size, the caller must try all waiting messages again.
        """
        has_state = len(self._buckets) > 0 or self.lowered_by > 0
        if has_state and (rate.burst, rate.text) != (self.rate.burst, self.rate.text):
            self.stored().mark_changed()
        if rate.burst != self.rate.burst:
            self.stop_waiting()
            self.resize(self.rate.burst, rate.burst)
        if rate.per_second != self.rate.per_second:
            self._clock_base, self._clock_since = self.clock(), self._queue.context.now
            self._holds_back_until = -1.0
        self.rate = rate
        self._set_timer()

    def resize(self, old_burst: i64, new_burst: i64) -> None:
        """Adapt the buckets to another burst size. A smaller size takes away the tokens that
        exceed it. A larger one first undoes such reductions, and adds the rest of the difference.
        """
        clock = self.clock()
        step = max(old_burst - new_burst, -self.lowered_by)
        if self.lowered_by > 0 or any(each.full_at > clock for each in self._buckets.values()):
            self.lowered_by += step
        # A smaller bucket with the same tokens is full that much earlier.
        self._clock_base += float(step)

    def advance_clock(self, seconds: float) -> None:
        """Add the tokens of this time, because the wall clock has jumped forward."""
        self._clock_since -= seconds
        self.start()

    def tokens(self, key: bytes) -> i64:
        """Return how many messages with this key may be delivered now."""
        bucket = self._buckets.get(key)
        return self.rate.burst if bucket is None else self._tokens_in(bucket, self.clock())

    def take(self, key: bytes) -> bool:
        """Take a token for a delivery. Return False if there is none."""
        clock = self.clock()
        bucket = self._buckets.get(key)
        if bucket is None:
            self._make_room(clock)
            self._buckets[key] = Bucket(clock + 1.0)
            self._bytes += BUCKET_BYTES + len(key)
            self.stored().bucket_changed(key)
            return True
        if self._tokens_in(bucket, clock) == 0:
            self.hold_back()
            return False
        bucket.full_at = clock + self._missing(bucket, clock) + 1.0
        self._buckets.move_to_end(key)
        self.stored().bucket_changed(key)
        return True

    def wait(self, key: bytes) -> None:
        """Wake the queue, and the group with this key, when the key's next token arrives."""
        bucket = self._buckets.get(key)
        if bucket is None or bucket.is_awaited:
            return
        absent = self.rate.burst - self._tokens_in(bucket, self.clock())
        if absent > 0:
            bucket.is_awaited = True
            heapq.heappush(self._arrivals, (bucket.full_at - float(absent - 1), key))
            self._set_timer()

    def restore(self, key: bytes, missing: float, elapsed_s: float) -> None:
        """Set a bucket that lacked `missing` tokens `elapsed_s` ago. It must not be awaited."""
        missing = min(missing, float(self.rate.burst)) - elapsed_s * self.rate.per_second
        if missing > 0:
            if self._buckets.pop(key, None) is None:
                self._bytes += BUCKET_BYTES + len(key)
            self._buckets[key] = Bucket(self.clock() + missing)
            self.stored().bucket_changed(key)

    def full_at(self, key: bytes) -> float:
        """Return the clock reading from which a key has all its tokens."""
        bucket = self._buckets.get(key)
        return -inf if bucket is None else bucket.full_at

    def replace_buckets(self, clock: float, buckets: list[tuple[float, bytes]]) -> None:
        """Set the clock and all buckets, each of which is given by its `full_at` and its key."""
        self.stop_waiting()
        self._clock_base, self._clock_since = clock, self._queue.context.now
        self._buckets.clear()
        self._bytes = 0
        for full_at, key in buckets:
            self._buckets[key] = Bucket(full_at)
            self._bytes += BUCKET_BYTES + len(key)

    def hold_back(self) -> None:
        """Note that a message has found no token."""
        self._holds_back_until = self._queue.context.now + max(RECENT_S, 1 / self.rate.per_second)

    def holds_back(self) -> bool:
        """Return whether a message has lately found no token."""
        return self._queue.context.now <= self._holds_back_until

    def stop_waiting(self) -> None:
        """Cancel all wake-ups, because no message waits here any more. The tokens stay."""
        for _, key in self._arrivals:
            self._buckets[key].is_awaited = False
        self._arrivals = []
        self._set_timer()

    @override
    def step(self, budget: Budget) -> bool:
        """Wake the queue and the groups whose tokens have arrived."""
        clock = self.clock()
        while self._arrivals and self._arrivals[0][0] <= clock + ROUNDING:
            if not budget.take_one(WAKE_COST):
                return True
            self._wake_next(clock)
        self._set_timer()
        return False

    def clock(self) -> float:
        """Return the number of tokens that the rate has produced."""
        return (
            self._clock_base + (self._queue.context.now - self._clock_since) * self.rate.per_second
        )

    def _missing(self, bucket: Bucket, clock: float) -> float:
        """Return how many tokens a bucket lacks. The number is negative while it catches up."""
        catches_up = bucket.is_awaited or clock <= bucket.catches_up_until
        surplus_max = LATENESS_MAX_S * self.rate.per_second if catches_up else 0.0
        return max(bucket.full_at - clock, -surplus_max)

    def _tokens_in(self, bucket: Bucket, clock: float) -> i64:
        return max(0, int(float(self.rate.burst) - self._missing(bucket, clock) + ROUNDING))

    def _wake_next(self, clock: float) -> bytes:
        """End the wait that ends first, and return its key."""
        key = heapq.heappop(self._arrivals)[1]
        bucket = self._buckets[key]
        bucket.is_awaited = False
        bucket.catches_up_until = clock + LATENESS_MAX_S * self.rate.per_second
        if self.on_token is not None:
            self.on_token(key)
        self._queue.wake()
        return key

    def _set_timer(self) -> None:
        """Set the timer for the next awaited token. Keep a timer that fires earlier."""
        if self._arrivals:
            delay_s = (self._arrivals[0][0] - self.clock()) / self.rate.per_second
            self.schedule_at(self._queue.context.now + max(delay_s, TIMER_DELAY_MIN_S))
        else:
            self.cancel()

    def _make_room(self, clock: float) -> None:
        """Forget up to two full buckets, and others if the memory limit requires it.

        Two are enough for the number of buckets to fall when fewer groups are active.
        """
        forgotten = 0
        while self._buckets and (forgotten < 2 or self._bytes >= BUCKETS_BYTES_MAX):
            key = next(iter(self._buckets))
            bucket = self._buckets[key]
            if bucket.is_awaited or clock < max(bucket.full_at, bucket.catches_up_until):
                if self._bytes < BUCKETS_BYTES_MAX:
                    return
                self._warn_of_limit()
                if bucket.is_awaited:
                    # Only the first entry can leave the heap. It is the closest to its next token.
                    key = self._wake_next(clock)
            elif (
                clock < bucket.full_at + float(self.lowered_by) and self._bytes < BUCKETS_BYTES_MAX
            ):
                return
            del self._buckets[key]
            self.stored().bucket_changed(key)
            self._bytes -= BUCKET_BYTES + len(key)
            forgotten += 1

    def _warn_of_limit(self) -> None:
        if self._has_warned:
            return
        self._has_warned = True
        queue = self._queue
        queue.context.log(
            WARNING,
            f"queue '{queue.name}' has reached its limit with {len(self._buckets)} groups whose "
            "delivery rate it tracks: the least recently served groups get a new burst early. "
            "Spread the groups over more queues",
            queue=queue.name,
        )
