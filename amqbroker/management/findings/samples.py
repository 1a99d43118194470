"""Finds the mistakes that show only in a queue's messages, by reading a few that are in memory."""

from collections.abc import Iterator
from math import inf
from typing import Final

from amqbroker.management.findings import kinds
from amqbroker.management.findings.queue_problems import (
    GROWING_WAIT_MIN_S,
    UNREAD_REPLIES_MIN,
    Problem,
)
from amqbroker.management.findings.queue_purposes import Purpose, purpose_of
from amqbroker.queues.dead_letters.public import blocked_dead_letters
from amqbroker.queues.diagnosis.public import REPEATS_MIN, Failures, Holds
from amqbroker.queues.entry import QueueEntry
from amqbroker.queues.frameworks import eta_of
from amqbroker.queues.queue import Queue
from amqbroker.queues.state_names import DEAD_LETTERING
from amqbroker.queues.states import oldest_age_s, oldest_ready_s
from amqbroker.queues.statistics import reasons
from amqbroker.queues.waiting.public import MessageGroups
from amqbroker.sessions.consume.consumer import ChannelConsumer
from amqbroker.wire.properties import expiration_ms, priority_of

# A message that expires late by up to this much, or by a tenth of its lifetime, is on time.
LATENESS_MS_MAX: Final = 1000
# A consumer with fewer unacknowledged messages may be working on all of them.
HELD_MESSAGES_MIN: Final = 20


def sampled_problems(queue: Queue, size: int) -> Iterator[tuple[Problem, bool]]:
    """Yield the problems of the next `size` messages and the newest, and whether each is a note."""
    if (held := int(blocked_dead_letters(queue))) and not queue.rules.keeps_dead_letters:
        # queue_problems.py reports the others, which raise an alert.
        age_s = oldest_age_s(queue, DEAD_LETTERING)
        yield Problem(kinds.HELD_DEAD_LETTERS, held, 0.0, age_s, kinds.FULL_TARGET_REASON), False
    if queue.unacked_count > 0 and not queue.type.retains_messages:
        yield from ((each, False) for each in _consumer_problems(queue, size))
    count = int(queue.ready_count())
    if count == 0 or queue.type.retains_messages or queue.is_delay_queue:
        return
    ready, rules = queue.first_line().ready, queue.rules
    sample = dict.fromkeys([*ready.first(size)[:size], ready.last_appended()])
    entries = [each for each in sample if each is not None and not each.message.is_evicted()]
    purpose = Purpose.WORK if queue.consumers.all else purpose_of(queue, False)
    if purpose == Purpose.DELAYS or (purpose == Purpose.REPLIES and count < UNREAD_REPLIES_MIN):
        reason = (
            kinds.HOLDS_DELAYS_REASON if purpose == Purpose.DELAYS else kinds.HOLDS_REPLIES_REASON
        )
        yield Problem(kinds.UNCONSUMED, count, 0.0, oldest_ready_s(queue), reason), True
    priorities = [priority_of(each.message.header) for each in entries]
    if any(priorities) and rules.max_priority <= 0 and not queue.has_priorities:
        # Equal priorities would not change the order.
        is_harmless = len(set(priorities)) == 1 or purpose != Purpose.WORK
        yield Problem(kinds.PRIORITY_IGNORED, sum(map(bool, priorities))), is_harmless
    if late := list(_late_deadlines(entries)):
        # Consumers move the head on, and never receive an expired message.
        matters = rules.dead_letter_exchange is not None or min(late) < int(queue.context.wall_ms())
        yield Problem(kinds.EXPIRY_DELAYED, len(late)), bool(queue.consumers.all) or not matters


def _consumer_problems(queue: Queue, size: int) -> Iterator[Problem]:
    traffic, totals = queue.traffic, queue.ledger.totals()
    has_settled = any(totals.get(reason.name) for reason in reasons.REMOVALS)
    has_redelivered = traffic.redelivered > 0 and traffic.delivered > queue.unacked_count
    suspect = None if (failures := queue.find(Failures)) is None else failures.suspect
    is_poison = suspect is not None and suspect.count >= REPEATS_MIN
    if has_redelivered and not (has_settled or is_poison) and not _holds_timed_task(queue, size):
        yield Problem(kinds.NEVER_ACKNOWLEDGED, int(traffic.redelivered))
    holds = queue.find(Holds)
    consumers, hold = queue.consumers.all[:size], holds and holds.longest
    is_shared = queue.find(MessageGroups) is None and not queue.consumers.is_single_active
    if hold and is_shared and queue.context.now - hold.since >= GROWING_WAIT_MIN_S:
        busiest = max(consumers, key=lambda each: each.unacked, default=None)
        has_idle = any(each.unacked == 0 and not each.is_standby for each in consumers)
        if busiest and busiest.unacked >= HELD_MESSAGES_MIN and has_idle:
            yield Problem(kinds.UNEVEN, int(busiest.unacked), connection=busiest.connection_name())


def _holds_timed_task(queue: Queue, size: int) -> bool:
    """Return whether a Celery worker has a task that it acknowledges only at its `eta`."""
    return any(
        entry.line.queue is queue and eta_of(entry.message) > 0
        for consumer in queue.consumers.all[:size]
        if isinstance(consumer, ChannelConsumer)
        for entry in consumer.channel.unacked.from_tag(0, size)
    )


def _late_deadlines(entries: list[QueueEntry]) -> Iterator[float]:
    """Yield the deadlines of the messages that wait behind one with a later deadline, or none."""
    latest = 0.0
    for entry in entries:
        deadline = int(entry.expires_at) or inf
        lifetime = int(expiration_ms(entry.message.header))
        if lifetime >= 0 and deadline + max(LATENESS_MS_MAX, lifetime // 10) < latest:
            yield deadline
        latest = max(latest, deadline)
