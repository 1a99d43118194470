"""The public interface of the delay queues."""

from amqbroker.queues.delayed_exchange.delay_headers import has_only_delay, requested_delay_ms
from amqbroker.queues.delayed_exchange.delays import (
    DEADLINE_HEADER,
    remaining_delay_ms,
    round_delay,
    stamped,
    with_jitter_margin,
    with_remaining_delay,
    without_deadline_header,
)

__all__ = [
    "DEADLINE_HEADER",
    "has_only_delay",
    "remaining_delay_ms",
    "requested_delay_ms",
    "round_delay",
    "stamped",
    "with_jitter_margin",
    "with_remaining_delay",
    "without_deadline_header",
]
