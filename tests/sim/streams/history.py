"""The publishes and deliveries of one stream, and the checks of its guarantees.

The fault injection on real processes (interop/failures) uses the same checks. A violated guarantee
raises AssertionError. Times are positions in the order of the recorded events.
"""

from bisect import bisect_left
from collections import Counter
from dataclasses import dataclass, field
from itertools import count, pairwise

FIRST, NEXT = "first", "next"
NEVER = float("inf")
# A forced recovery skips far more offsets than a run uses.
FORCED_GAP_MIN = 1_000_000


@dataclass
class Record:
    """One message. `connection` is None if the message has no defined place in the order."""

    filter_value: str | None
    connection: object
    published_at: int
    publishes: int = 0
    is_confirmed: bool = False


@dataclass(eq=False)
class Subscription:
    """One consumer. `start` is FIRST, NEXT or an offset, and `filter` is None without a filter."""

    start: str | int
    filter: tuple[str | None, ...] | None = None
    name: str = ""
    # The time of basic.consume-ok.
    started_at: float = NEVER
    # The time and offset of each delivery.
    deliveries: list[tuple[int, int]] = field(default_factory=list, repr=False)
    # Whether the consumer stayed until it had received every message.
    has_finished: bool = False


class History:
    """The history of one stream."""

    def __init__(self, name, *, deduplicates=False, has_retention=False, initial_offset=0):
        self.name, self.deduplicates, self.has_retention = name, deduplicates, has_retention
        self.initial_offset = initial_offset
        self.records = {}
        # The body that was delivered under each offset.
        self.bodies = {}
        self.subscriptions = []
        # The time at which an offset was first acknowledged or rejected, by (name, offset).
        self.settled_at = {}
        # The (name, offset) pairs that were delivered without the redelivered flag.
        self._first_deliveries = set()
        # The time of the latest forced recovery, or 0. Earlier messages may have new offsets.
        self.forced_at = 0
        # The time of the latest forced recovery that may have lost messages, or 0.
        self.lost_at = 0
        # Retention on a sole in-sync replica has removed the offsets below this one. They return
        # if its disk is lost, after consumers may have passed them.
        self.removed_alone_until = 0
        self._clock = count(1)

    # Events.

    def published(self, body, filter_value=None, connection=None):
        record = self.records.setdefault(body, Record(filter_value, connection, next(self._clock)))
        record.publishes += 1

    def confirmed(self, body):
        self.records[body].is_confirmed = True

    def started(self, subscription):
        subscription.started_at = next(self._clock)
        self.subscriptions.append(subscription)

    def delivered(self, subscription, offset, body):
        assert body in self.records, f"{self.name}: {body} came from nowhere"
        known = self.bodies.setdefault(offset, body)
        assert known == body, f"{self.name}: offset {offset} names both {known} and {body}"
        is_wanted = self._matches(subscription, body)
        if isinstance(subscription.start, int):
            is_wanted = is_wanted and offset >= subscription.start
        assert is_wanted, f"{self.name}: {subscription} got {body} at offset {offset}"
        if subscription.deliveries and not subscription.name:
            _, last = subscription.deliveries[-1]
            assert offset > last, f"{self.name}: {subscription} got offset {offset} after {last}"
        subscription.deliveries.append((next(self._clock), offset))

    def check_flag(self, subscription, offset, redelivered):
        """Check that a consumer name gets each offset at most once without `redelivered`.

        The order is not checked, because two consumers may read their deliveries in a different
        order than the broker sent them. Nothing is checked after a forced recovery, whose leader
        may not know the name.
        """
        if subscription.name and not redelivered and not self.forced_at:
            key = subscription.name, offset
            assert key not in self._first_deliveries, f"{self.name}: {key} is an unmarked repeat"
            self._first_deliveries.add(key)

    def settled(self, subscription, offset):
        """Record that a consumer is about to acknowledge or reject a message."""
        if subscription.name:
            self.settled_at.setdefault((subscription.name, offset), next(self._clock))

    def forced(self, *, may_lose=True):
        """Record an operator's recovery, after which the offsets jump."""
        self.forced_at = next(self._clock)
        if may_lose:
            self.lost_at = self.forced_at

    # Checks.

    def check(self, contents, copies_max=NEVER):
        """Check the history against `contents`, the offsets just read from the idle stream.

        A single publish may have left up to `copies_max` copies.
        """
        self._check_consecutive(contents)
        self._check_kept(contents)
        self._check_copies(contents, copies_max)
        self._check_order(contents)
        for subscription in self.subscriptions:
            self._check_nothing_skipped(subscription, contents)

    def is_safe(self, body):
        """Return whether a message was first published after the latest forced recovery."""
        return self.records[body].published_at > self.forced_at

    def has_unexplained_jump(self):
        """Return whether the offsets have jumped since the latest forced recovery."""
        offsets = [offset for offset, body in self.bodies.items() if self.is_safe(body)]
        start = min(offsets, default=0) if self.forced_at else self.initial_offset
        return max(offsets, default=0) - start >= FORCED_GAP_MIN

    def _check_consecutive(self, contents):
        start = [] if self.has_retention else [self.initial_offset - 1]
        for before, after in pairwise([*start, *contents]):
            is_forced = self.forced_at and after - before >= FORCED_GAP_MIN
            assert after == before + 1 or is_forced, f"{self.name}: {after} follows offset {before}"

    def _check_kept(self, contents):
        """Check that confirmed and delivered messages are kept, unless retention removed them."""
        kept = {self.bodies[offset] for offset in contents}
        offsets, since, oldest = set(contents), self.lost_at, 0
        if self.has_retention:
            oldest = contents[0] if contents else NEVER
            since = max(since, self._first_delivery_from(oldest))
        for body, record in self.records.items():
            is_due = record.is_confirmed and record.published_at > since
            assert body in kept or not is_due, f"{self.name}: {body} was confirmed, and is lost"
        for offset, body in self.bodies.items():
            is_due = offset >= oldest and self.is_safe(body)
            assert offset in offsets or not is_due, f"{self.name}: delivered {offset} is lost"

    def _first_delivery_from(self, offset):
        """Return the time of the first delivery at or after an offset. Every message published
        later has a higher offset.
        """
        deliveries = (each for consumer in self.subscriptions for each in consumer.deliveries)
        return min((time for time, delivered in deliveries if delivered >= offset), default=NEVER)

    def _check_copies(self, contents, copies_max):
        for body, copies in Counter(self.bodies[offset] for offset in contents).items():
            record = self.records[body]
            allowed = 1 if self.deduplicates else record.publishes * copies_max
            if record.connection is not None and self.is_safe(body):
                assert copies <= allowed, f"{self.name} has {copies} copies of {body}"

    def _check_order(self, contents):
        """Check that the messages of one connection are in the order of their publishes."""
        copies = Counter(self.bodies.values())
        last = {}
        for body in (self.bodies[offset] for offset in contents):
            record = self.records[body]
            is_plain = record.is_confirmed and record.publishes == copies[body] == 1
            if is_plain and record.connection is not None and self.is_safe(body):
                is_in_order = record.published_at > last.get(record.connection, 0)
                assert is_in_order, f"{self.name}: {body} was overtaken"
                last[record.connection] = record.published_at

    def _check_nothing_skipped(self, subscription, contents):
        """Check that a consumer skipped only offsets already settled under its name."""
        due = self._offsets_for(subscription, contents)
        ending = [(NEVER, NEVER)] if subscription.has_finished else []
        received, position = set(), 0
        for time, offset in subscription.deliveries + ending:
            while position < len(due) and due[position] < offset:
                passed = due[position]
                was_settled = self.settled_at.get((subscription.name, passed), NEVER) < time
                assert passed in received or was_settled, (
                    f"{self.name}: {subscription} skipped offset {passed}"
                )
                position += 1
            received.add(offset)

    def _offsets_for(self, subscription, contents):
        """Return the offsets that a consumer, or all consumers with its name, must not skip."""
        first = subscription
        if subscription.name:
            first = next(each for each in self.subscriptions if each.name == subscription.name)
        start = 0 if first.start == FIRST else first.start
        if start == NEXT:
            # A forced leader may not know the name, which then starts again.
            is_forgotten = first.started_at < self.lost_at
            since = subscription.started_at if is_forgotten else first.started_at
            start = min(
                [offset for _, offset in subscription.deliveries[:1]]
                + [
                    each
                    for each in contents
                    if self.records[self.bodies[each]].published_at > since
                ],
                default=NEVER,
            )
        offsets = contents[bisect_left(contents, max(start, self.removed_alone_until)) :]
        return [offset for offset in offsets if self._matches(subscription, self.bodies[offset])]

    def _matches(self, subscription, body):
        return subscription.filter is None or self.records[body].filter_value in subscription.filter
