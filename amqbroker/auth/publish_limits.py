"""Publish rate limits for a user or a virtual host."""

from __future__ import annotations

from typing import Final, final

from mypy_extensions import i64

NO_LIMIT: Final = -1
# Unused allowance accumulates for up to this many seconds and can be spent in a burst.
BURST_S: Final = 1.0


@final
class Rate:
    """A limiter that allows `per_second` units a second on average, or any number with NO_LIMIT."""

    __slots__ = ("_due_at", "per_second")

    def __init__(self, per_second: int = NO_LIMIT, now: float = 0.0) -> None:
        self.per_second: i64 = per_second
        # The earliest time at which the next unit is allowed.
        self._due_at = now

    def is_due(self, now: float) -> bool:
        """Return whether the limit allows another unit now."""
        return self.per_second == NO_LIMIT or (self.per_second > 0 and self._due_at <= now)

    def count(self, count: i64, now: float) -> None:
        """Charge `count` units against the limit."""
        if self.per_second > 0:
            self._due_at = max(self._due_at, now - BURST_S) + float(count) / float(self.per_second)


@final
class PublishLimit:
    """A pair of rate limits: messages per second and body bytes per second."""

    def __init__(self) -> None:
        self.messages = Rate()
        self.bytes = Rate()
        # Whether the broker has already logged that this limit throttles publishers.
        self.throttling_logged = False

    def change(self, messages: int, size: int, now: float) -> None:
        """Set new limits, in messages and bytes per second. Unchanged limits keep their state."""
        if (messages, size) != (self.messages.per_second, self.bytes.per_second):
            self.messages = Rate(messages, now)
            self.bytes = Rate(size, now)
            self.throttling_logged = False

    def is_limited(self) -> bool:
        """Return whether either limit is set."""
        return self.messages.per_second != NO_LIMIT or self.bytes.per_second != NO_LIMIT

    def is_due(self, now: float) -> bool:
        """Return whether both limits allow a message to be published now."""
        return self.messages.is_due(now) and self.bytes.is_due(now)

    def count(self, size: i64, now: float) -> None:
        """Charge one message with a body of `size` bytes against the limits."""
        self.messages.count(1, now)
        self.bytes.count(size, now)
