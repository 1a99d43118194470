"""The state of a queue in either broker, in a form that does not depend on the direction."""

import math
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Any, Final, NamedTuple, override

from amqbroker.transfer.shovels.own_queue import is_shovel_queue

type Item = dict[str, Any]

# The lowest limits with which a queue can go unread while its shovel starts or is replaced.
LIMITS_MIN: Final = {"message-ttl": 5000, "max-length": 10, "max-length-bytes": 10_000}
# A queue with room for this many messages does not fill up in that time.
AMPLE_ROOM: Final = 900_000


class QueueKey(NamedTuple):
    """The identity of a queue, which is the same in both brokers."""

    vhost: str
    name: str

    @override
    def __str__(self) -> str:
        return f"queue '{self.name}' in vhost '{self.vhost}'"


@dataclass(frozen=True)
class QueueState:
    """One look at a queue. Its counts are None for a stream, and while the queue is down."""

    type: str = "classic"
    is_exclusive: bool = False
    is_auto_delete: bool = False
    is_durable: bool = True
    is_paused: bool = False
    ready: int | None = 0
    # The number of messages, including unacknowledged ones.
    messages: int | None = 0
    # None if it is not reported.
    size_bytes: int | None = 0
    waiting_retries: int = 0
    scheduled: int = 0
    # The number of messages that a stream retains, as far as it is known.
    stream_length: int | None = None
    # The number of consumers, without the migration's own.
    consumers: int = 0
    are_consumers_known: bool = True
    # The number of `basic.get` requests so far.
    gets: int = 0
    # Whether `consumers` is inferred from recent `basic.get` requests.
    is_only_polled: bool = False
    arguments: Mapping[str, object] = field(default_factory=dict)
    policy: Mapping[str, object] = field(default_factory=dict)
    # The number of interrupted deliveries that a message survives; None if they cost nothing.
    delivery_limit: int | None = None
    # Only the local broker has ledgers.
    ledger: Item | None = None
    # For an internal delay queue, the exchange whose messages it holds.
    delayed_exchange: str = ""

    @property
    def is_stream(self) -> bool:
        return self.type == "stream"

    @property
    def is_federated(self) -> bool:
        return enables_federation(self.policy)

    @property
    def is_empty_stream(self) -> bool:
        return self.stream_length == 0

    @property
    def has_exact_counts(self) -> bool:
        """Whether the counts can be trusted.

        RabbitMQ samples a quorum queue every five seconds, and reports 0 until the first sample.
        After a restart, or without a leader, a full quorum queue therefore looks empty.
        """
        return self.type == "classic" or (self.ledger is not None and not self.is_stream)

    @property
    def is_temporary(self) -> bool:
        return self.is_exclusive or self.is_auto_delete or self.belongs_to_shovel

    @property
    def belongs_to_shovel(self) -> bool:
        """Whether an amqbroker shovel from an exchange has declared the queue for itself."""
        return is_shovel_queue(self.arguments)

    @property
    def awaits_consumer(self) -> bool:
        """Whether the queue is auto-delete, but is kept indefinitely for its first consumer."""
        is_kept = self.is_durable and not (self.is_exclusive or self.has_any("expires"))
        return self.is_auto_delete and is_kept and not self.is_read

    @property
    def rejects_overflow(self) -> bool:
        return set(self._values("overflow")) == {"reject-publish"}

    @property
    def is_read(self) -> bool:
        """Whether the queue is known to have consumers, or to have been polled."""
        return self.consumers > 0 or self.gets > 0

    @property
    def may_have_consumers(self) -> bool:
        return self.consumers > 0 or not self.are_consumers_known

    @property
    def may_be_read(self) -> bool:
        return self.is_read or not self.are_consumers_known

    @property
    def can_drop(self) -> bool:
        """Whether the queue's settings let it drop or dead-letter messages that nobody consumes."""
        return self.overflows or self.has_any("message-ttl", "dead-letter-exchange")

    @property
    def needs_consumer(self) -> bool:
        """Whether a limit of the queue removes messages that a consumer would have received."""
        return not self.is_stream and (self.overflows or self.has_any("message-ttl", "expires"))

    @property
    def headroom(self) -> float:
        """The tightest limit that drops unread messages, as a multiple of `LIMITS_MIN`."""
        options = list(LIMITS_MIN) if self.overflows else ["message-ttl"]
        ratios = [n / LIMITS_MIN[each] for each in options if (n := self.limit(each)) is not None]
        return min(ratios) if ratios and not self.is_stream else math.inf

    @property
    def overflows(self) -> bool:
        """Whether a length limit drops or dead-letters messages."""
        return self.has_any(*self.reachable_limits) and not self.rejects_overflow

    @property
    def reachable_limits(self) -> tuple[str, ...]:
        """The options that limit the length, without `max-length` if that leaves ample room."""
        room = 0 if self.messages is None else (self.limit("max-length") or 0) - self.messages
        return ("max-length-bytes",) if room >= AMPLE_ROOM else ("max-length", "max-length-bytes")

    def may_be_rejected_by(self, copy: QueueState | None) -> bool:
        """Return whether the messages of both brokers could reach a limit that rejects publishes.
        This queue's limits count too, because they may be copied to the other broker.
        """
        both = [self] if copy is None else [self, copy]
        counts = [each.messages for each in both if each.messages is not None]
        total = sum(counts) if len(counts) == len(both) else None
        return any(
            each.rejects_overflow and each.has_any(*replace(each, messages=total).reachable_limits)
            for each in both
        )

    def describe(self, key: QueueKey) -> str:
        """Return the name of the queue for a message."""
        exchange = self.delayed_exchange
        return f"delayed exchange '{exchange}' in vhost '{key.vhost}'" if exchange else str(key)

    def limit(self, option: str) -> int | None:
        """Return the lower of the values that the arguments and the policy give an option."""
        values = [value for value in self._values(option) if isinstance(value, int) and value >= 0]
        return min(values, default=None)

    def has_any(self, *options: str) -> bool:
        """Return whether the arguments or the policy set one of the options."""
        return any(map(self._values, options))

    def names(self, option: str) -> list[str]:
        """Return the names that the arguments and the policy give an option."""
        return list(map(str, self._values(option)))

    def is_stricter_than(self, other: QueueState, *options: str) -> bool:
        """Return whether one of the options is lower than in `other`, or is set only here."""
        pairs = [(self.limit(option), other.limit(option)) for option in options]
        return any(mine is not None and (theirs is None or mine < theirs) for mine, theirs in pairs)

    def _values(self, option: str) -> list[object]:
        values = (self.arguments.get(f"x-{option}"), self.policy.get(option))
        return [value for value in values if value is not None]


type Queues = dict[QueueKey, QueueState]


def enables_federation(options: Mapping[str, object]) -> bool:
    """Return whether the options of a queue or an exchange name an upstream."""
    return any(option.startswith("federation-") for option in options)


def key_of(item: Item) -> QueueKey:
    """Return the virtual host and the name of a definition or a row."""
    return QueueKey(str(item.get("vhost")), str(item.get("name")))
