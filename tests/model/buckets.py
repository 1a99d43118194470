"""The model of a delivery rate limit: token buckets.

Tokens arrive on a schedule of their own, which sooner or later meets a tick. Whether the token is
there then depends on milliseconds that the model does not know, so the run ends at that tick.
"""

from dataclasses import dataclass, field, replace

from tests.model.rules import TICK_MS, UNLIMITED

# The node's clock is ahead of the model's by less than this, and its timers fire this much early.
UNCERTAIN_MS = 8
# The node makes up for a timer that is up to this late. In a run, all timers fire at ticks.
LATENESS_MAX_MS = 50
ROUNDING = 1e-9


class UndecidableError(Exception):
    """The documentation allows the next tick to have more than one outcome."""


@dataclass(frozen=True)
class Buckets:
    """The buckets of one limit.

    `used` maps a key to the time at which its bucket is full, and to how much earlier than that the
    node's may be full.
    """

    interval: float = 0
    burst: float = UNLIMITED
    used: dict = field(default_factory=dict)
    lowered_by: int = 0  # raising the burst by this much adds no tokens

    def tokens(self, key, now):
        """Return how many messages with this key may be delivered."""
        if key not in self.used:
            return self.burst
        return int(self.burst - max(self.used[key][0] - now, 0) / self.interval + ROUNDING)

    def after_delivery(self, key, now):
        """Return the buckets after a token was taken."""
        if not self.interval:
            return self
        full_at, slack = self.used.get(key, (-UNLIMITED, 0))
        if full_at < now:
            slack = LATENESS_MAX_MS if now - full_at < TICK_MS else 0
        return replace(self, used=self.used | {key: (max(full_at, now) + self.interval, slack)})

    def changed(self, interval, burst, now):
        """Return the buckets after a change of the rules. Only a larger burst adds tokens."""
        if not (interval and self.interval):
            return Buckets(interval, burst)
        scale = interval / self.interval
        step = max(self.burst - burst, -self.lowered_by)
        is_in_use = self.lowered_by or any(self.tokens(key, now) < self.burst for key in self.used)
        shrunk = step * self.interval
        used = {
            key: (now + (full_at - shrunk - now) * scale, slack * scale)
            for key, (full_at, slack) in self.used.items()
        }
        return Buckets(interval, burst, used, self.lowered_by + step if is_in_use else 0)

    def check_decidable(self, now):
        """Raise UndecidableError if a token may arrive just before or just after `now`."""
        for key, (_, slack) in self.used.items():
            if self.tokens(key, now - UNCERTAIN_MS) != self.tokens(key, now + UNCERTAIN_MS + slack):
                raise UndecidableError("a rate limit gains a token on the edge of a tick")
