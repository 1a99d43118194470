"""The public interface of the limits."""

from amqbroker.queues.limits.admission import (
    NEVER,
    UNLIMITED,
    all_fit,
    fits,
    may_refuse,
    refuse,
    release_would_displace,
    room,
    verdict,
)
from amqbroker.queues.limits.idle_timeout import IdleTimeout, start_idle_timeout
from amqbroker.queues.limits.length_limits import (
    excess_under,
    has_excess_on_disk,
    limited_size,
    limited_states,
)
from amqbroker.queues.limits.ttl import deadline_of, expect_expiry, trust_stored_deadline

__all__ = [
    "NEVER",
    "UNLIMITED",
    "IdleTimeout",
    "all_fit",
    "deadline_of",
    "excess_under",
    "expect_expiry",
    "fits",
    "has_excess_on_disk",
    "limited_size",
    "limited_states",
    "may_refuse",
    "refuse",
    "release_would_displace",
    "room",
    "start_idle_timeout",
    "trust_stored_deadline",
    "verdict",
]
