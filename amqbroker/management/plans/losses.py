"""Counts the messages that a change would take from a queue. Only its leader knows them.

A count describes the queue at rest: its consumers have returned their messages, and every delay has
ended. It omits what the queue would then lose without the change too.
"""

from bisect import insort
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, Final, final, override

from amqbroker.core.broker import Broker
from amqbroker.management.actions import check_is_leader, find_deletable_queue
from amqbroker.management.search.collectors import Collector, Match, Position
from amqbroker.queues.limits.public import excess_under, limited_size, limited_states
from amqbroker.queues.queue import Queue
from amqbroker.queues.rules.effective import DROP_HEAD, NO_LIMIT, Rules
from amqbroker.queues.rules.policies import ALL, Policy
from amqbroker.queues.state_names import DEAD_LETTERING
from amqbroker.queues.states import count_in, held_count
from amqbroker.queues.streams.public import has_limits
from amqbroker.transfer.shovels.own_queue import is_shovel_queue

# A limit on bytes that drops more than about this many messages is estimated from their mean size.
MEASURED_MAX: Final = 100_000

# What a change does to a queue, as JSON. `delete` has the conditions of a deletion, `purge` is
# true, and `rules` lists the arguments and the merged policy that the queue has after each command.
# With `headers`, the queue describes its dead letters, including the values of these headers.
type Threat = dict[str, Any]
THREAT_KEYS: Final = frozenset(("delete", "purge", "rules", "headers"))


@dataclass
class Loss:
    """The messages and consumers that a queue would lose. `dropped` includes `unacknowledged`."""

    dropped: int = 0
    dead_lettered: int = 0
    unacknowledged: int = 0
    consumers: int = 0
    is_estimate: bool = False
    # The new dead letters that stay in the queue, because no target takes them.
    waiting: int = 0
    # The part of all these messages that goes only when a timer ends or a consumer returns it.
    later: int = 0

    def messages(self) -> int:
        return self.dropped + self.dead_lettered + self.waiting

    def add(self, other: Loss) -> None:
        self.dropped += other.dropped
        self.later += other.later
        self.is_estimate |= other.is_estimate


@dataclass
class Stake:
    """A leader's answer. `loss` counts every new dead letter as dead-lettered (see fates.py)."""

    loss: Loss
    # The messages that count towards the queue's limits at rest, or None if that is unknown,
    # and at most their size.
    length: int | None = None
    body_bytes: int = 0
    has_consumers: bool = False
    # The values of each `Letters` (letters.py).
    letters: list[Any] = field(default_factory=list)


def may_discard(queue: Queue, new: Rules) -> bool:
    """Return whether new rules could cost a queue messages, except by a change of its route.

    A new TTL cannot, because messages keep their deadlines.
    """
    old = queue.rules
    if new.queue_type.retains_messages:
        return has_limits(new) and _limits(new) != _limits(old)
    if gains_expiry(queue, new):
        return True
    if queue.is_served() and held_count(queue) == 0:
        return False
    drops_head = new.overflow == DROP_HEAD and new.has_length_limit()
    if drops_head and queue.is_served():
        drops_head = any(excess_under(queue, new, is_at_rest=True))
    return (
        (drops_head and _limits(new) != _limits(old))
        or is_lower(new.delivery_limit, old.delivery_limit)
        or (new.at_most_once, old.keeps_dead_letters) > (old.at_most_once, new.keeps_dead_letters)
    )


def may_lose_arrivals(queue: Queue, new: Rules) -> bool:
    """Return whether new rules could cost a queue some of the dead letters that it will get."""
    is_limited = new.has_length_limit() and _limits(new) != _limits(queue.rules)
    return is_limited or gains_expiry(queue, new)


def _limits(rules: Rules) -> tuple[object, ...]:
    sizes = rules.max_length, rules.max_length_bytes, rules.max_age_ms
    return *sizes, rules.overflow, rules.keeps_dead_letters, rules.backoff is None


def is_lower(new: int, old: int) -> bool:
    return new != NO_LIMIT and (old == NO_LIMIT or new < old)


def gains_expiry(queue: Queue, new: Rules) -> bool:
    """Return whether new rules delete an unused queue that would otherwise last longer."""
    is_temporary = queue.auto_delete or queue.owner != 0
    # A shovel of this broker keeps its queue. That of another broker has the argument.
    if is_shovel_queue(queue.arguments) and "x-expires" not in queue.arguments:
        return False
    return is_lower(new.expires_ms, queue.rules.expires_ms) and not is_temporary


def loss_by_removal(broker: Broker, queue: Queue, threat: Threat) -> Loss:
    """Count the loss by a deletion or a purge. Raise ManagementError if it would be refused."""
    assert queue.vhost is not None, queue.name
    check_is_leader(queue)
    waiting = int(queue.waiting_count())
    if "delete" in threat:
        find_deletable_queue(broker, queue.vhost.name, queue.name, *threat["delete"])
        held = int(queue.unacked_messages())
        dropped = waiting + held + broker.dead_letters.count_to_delete(queue)
        return Loss(dropped, unacknowledged=held, consumers=len(queue.consumers.all))
    if "purge" in threat:
        kept = queue.rules.keeps_dead_letters
        return Loss(waiting + (0 if kept else count_in(queue, DEAD_LETTERING)))
    return Loss()


def rules_from(arguments: Mapping[str, object], definition: Mapping[str, object]) -> Rules:
    """Return the rules for an item of a threat's `rules`."""
    return Rules(dict(arguments), Policy("", "", ALL, 0, dict(definition)))


@final
class Overflow(Collector):
    """The messages that some rules would remove from the head of a queue.

    If `needs_sizes`, pass it to a search of the messages in `states` before calling `count`.
    """

    is_idempotent = False

    def __init__(self, queue: Queue, rules: Rules, is_at_rest: bool) -> None:
        self.states = limited_states(queue, rules, is_at_rest)
        self._count, self._bytes = map(int, excess_under(queue, rules, is_at_rest))
        # The first messages, which together just cover the excess of bytes.
        self._head: list[tuple[Position, int]] = []
        self._head_bytes = 0
        length, size = limited_size(queue, rules, is_at_rest)
        self._estimate = -(-self._bytes * int(length) // max(int(size), 1))
        # With default priorities, the oldest message is dropped, which a search cannot tell.
        is_mixed = queue.has_default_priorities() and len(queue.lines()) > 1
        self.needs_sizes = 0 < self._estimate <= MEASURED_MAX and not is_mixed

    @override
    def add(self, match: Match) -> None:
        size = int(match.message.body_bytes())
        insort(self._head, (match.position, size))
        self._head_bytes += size
        while self._head_bytes - self._head[-1][1] >= self._bytes:
            self._head_bytes -= self._head.pop()[1]
        if self._head_bytes >= self._bytes:
            self.bound = self._head[-1][0]

    def is_estimate(self) -> bool:
        return self._head_bytes < self._bytes

    def count(self) -> int:
        return max(self._count, self._estimate if self.is_estimate() else len(self._head))
