"""Decides whether a message fits a queue, and enqueues or refuses it.

Publishes, commits, dead letters, moves and links all depend on `verdict`, but may skip it unless
`may_refuse`. Requeued messages are never refused.

With `reject-publish`, the length is checked before the message is enqueued, whether or not a
consumer could take it. With `drop-head`, length_limits.py makes room afterwards, unless the dead
letters that this causes must be kept, and too many of them wait already. A moved message never
makes room: it is refused in every overflow mode, and stays in its source.

With `reject-publish`, an `at-least-once` queue also counts its waiting dead letters against a
publish, as RabbitMQ does. It does not count them against a dead letter, because two full queues
could wait for each other.

Source: RabbitMQ's `rabbit_amqqueue_process` (`maybe_deliver_or_enqueue`, `will_overflow`).
"""

from typing import TYPE_CHECKING, Final

from mypy_extensions import i64

from amqbroker.message import MOVED
from amqbroker.queues.delayed_exchange import delays
from amqbroker.queues.discard import MAXLEN
from amqbroker.queues.entry import QueueEntry
from amqbroker.queues.feature import (
    ADMITTED,
    CAPACITY_CHECKED,
    FROM_LINK,
    IGNORE_LIMITS,
    REFUSED,
    RESENT,
)
from amqbroker.queues.limits.length_limits import drops_head, limited_bytes, limited_count
from amqbroker.queues.limits.ttl import deadline_of
from amqbroker.queues.rules.effective import DROP_HEAD, NO_LIMIT
from amqbroker.queues.state_names import DEAD_LETTERING, SCHEDULED
from amqbroker.queues.states import bytes_in, count_in
from amqbroker.queues.statistics import reasons
from amqbroker.queues.statistics.ledger import record
from amqbroker.queues.waiting.groups import MessageGroups
from amqbroker.queues.waiting.schedule import Schedule, expect_delivery_time, is_scheduled

if TYPE_CHECKING:
    from amqbroker.message import Message
    from amqbroker.queues.line import Line
    from amqbroker.queues.queue import Queue

# The verdicts. NEVER means that even the empty queue would refuse the message.
FITS: Final = 0
FULL: Final = 1
NEVER: Final = 2
UNLIMITED: Final = 1 << 62


def may_refuse(queue: Queue, message: Message) -> bool:
    """Return whether a limit of the queue could refuse this message."""
    return queue.rules.may_refuse() or _would_displace(queue, message)


def _would_displace(queue: Queue, message: Message) -> bool:
    """Return whether this is a moved message, for which the queue might drop an older one."""
    return message.bits & MOVED != 0 and queue.rules.has_length_limit() and queue.stream is None


def verdict(queue: Queue, message: Message, ahead_count: i64, ahead_bytes: i64) -> i64:
    """Return whether a message fits behind the ready ones and `ahead_count` others.

    NEVER must depend only on the rules and the message, because nodes without the queue's messages
    ask too. For another node's commit or dead letters, a leader learns only the size of each body.
    `message.header` is then empty, unless `reads_headers` (cluster/clients/commit_requests.py).
    """
    rules = queue.rules
    body_bytes: i64 = len(message.body)
    if rules.overflow == DROP_HEAD and not _would_displace(queue, message):
        if drops_head(queue):
            return FULL if queue.is_closed else FITS
    elif NO_LIMIT < rules.max_length_bytes < body_bytes:
        return NEVER
    if queue.is_closed or _room(queue, body_bytes, ahead_count, ahead_bytes) <= 0:
        return FULL
    return FITS


def _room(queue: Queue, body_bytes: i64, ahead_count: i64, ahead_bytes: i64) -> i64:
    rules = queue.rules
    count: i64 = UNLIMITED
    deliverable = _deliverable_count(queue)
    if queue.scheduled_count() > 0 and _counts_scheduled(queue):
        ahead_count += queue.scheduled_count()
        ahead_bytes += bytes_in(queue, SCHEDULED)
    if rules.max_length != NO_LIMIT:
        count = rules.max_length - (max(limited_count(queue) - deliverable, 0) + ahead_count)
    if rules.max_length_bytes != NO_LIMIT:
        used = max(limited_bytes(queue) - _deliverable_bytes(queue, deliverable), 0) + ahead_bytes
        free = rules.max_length_bytes - used
        count = min(count, free // body_bytes if body_bytes > 0 else i64(free >= 0))
    return count


def _counts_scheduled(queue: Queue) -> bool:
    """Return whether scheduled messages use room. They do in RabbitMQ, which has only the header
    `x-opt-delivery-time`, but here they never cause a drop.
    """
    return queue.rules.overflow != DROP_HEAD and not queue.rules.schedule_header


def room(queue: Queue, body_bytes: i64) -> i64:
    """Return how many messages of this size are worth publishing now, or UNLIMITED.

    A byte limit allows one if the size is unknown (0). An empty queue also allows one that can
    never fit, so that it is refused instead of awaited.
    """
    if drops_head(queue):
        return UNLIMITED
    size: i64 = max(body_bytes, 1)
    if queue.rules.max_length_bytes != NO_LIMIT:
        size = min(size, queue.rules.max_length_bytes)
    kept_count, kept_bytes = _kept_dead_letters(queue)
    count: i64 = max(_room(queue, size, kept_count, kept_bytes), 0)
    return count if body_bytes > 0 or count == 0 else _room(queue, 0, kept_count, kept_bytes)


def release_would_displace(queue: Queue, body_bytes: i64) -> bool:
    """Return whether the queue would drop a message if a delayed one became ready now."""
    if not drops_head(queue) or _room(queue, body_bytes, 0, 0) > 0:
        return False
    ready = queue.ready_count()
    is_taken = queue.find(MessageGroups) is None and queue.consumer_credit(ready + 1, True) > ready
    return queue.is_suspended or not is_taken


def fits(queue: Queue, message: Message, is_published: bool) -> bool:
    """Return whether the queue accepts a publish, or else a dead letter, now."""
    if not is_published:
        return verdict(queue, message, 0, 0) == FITS
    kept_count, kept_bytes = _kept_dead_letters(queue)
    return verdict(queue, message, kept_count, kept_bytes) == FITS


def all_fit(queue: Queue, messages: list[Message], are_published: bool) -> bool:
    """Return whether the queue would accept all of these publishes or dead letters in sequence."""
    queue.catch_up()
    # Waiting consumers would take the first messages at once, except messages whose group is busy.
    groups, deliverable = queue.find(MessageGroups), _deliverable_count(queue)
    blocked: i64 = 0 if groups is None else groups.entries.count
    claimed: dict[bytes, int] = {}
    credit: i64 = 0
    if queue.ready_count() == deliverable + blocked and not queue.is_suspended:
        credit = queue.consumer_credit(deliverable + len(messages), True) - deliverable
    count, size = _kept_dead_letters(queue) if are_published else (i64(0), i64(0))
    for message in messages:
        if verdict(queue, message, count, size) != FITS:
            return False
        is_held = is_scheduled(queue, message)
        if is_held and not _counts_scheduled(queue):
            continue
        if not is_held and credit > 0 and (groups is None or groups.claim_slot(message, claimed)):
            credit -= 1
        else:
            count += 1
            size += len(message.body)
    return True


def _kept_dead_letters(queue: Queue) -> tuple[i64, i64]:
    if not queue.rules.keeps_dead_letters or queue.rules.overflow == DROP_HEAD:
        return 0, 0
    return count_in(queue, DEAD_LETTERING), bytes_in(queue, DEAD_LETTERING)


def _deliverable_count(queue: Queue) -> i64:
    """Return the number of ready messages that consumers have capacity for.

    These messages wait only for their commit or for prefetch credit from another node, so they do
    not count towards the length limits. The result is 0 for a queue with message groups, where any
    of them may still become blocked.
    """
    count: i64 = 0 if queue.watermark is None else queue.watermark.count
    if queue.consumers.undecided is not None:
        count = queue.ready_count()
    if count == 0 or queue.is_suspended or queue.find(MessageGroups) is not None:
        return 0
    return queue.consumer_credit(min(count, queue.ready_count()), True)


def _deliverable_bytes(queue: Queue, deliverable: i64) -> i64:
    """Estimate the total body size of those messages from their average size."""
    watermark = queue.watermark
    if deliverable == 0:
        return 0
    if watermark is None or queue.consumers.undecided is not None:
        return queue.ready_bytes() * deliverable // queue.ready_count()
    return watermark.body_bytes * deliverable // watermark.count


def enqueue(queue: Queue, message: Message, flags: i64) -> i64:
    """Enqueue a message, applying the admissions, length limits and TTLs. Return the journal
    position that its confirm must wait for, or REFUSED.
    """
    if queue.is_delay_queue:
        return delays.enqueue(queue, message)
    line = queue.line_for(message)
    if queue.admissions and (position := _screen(queue, message, flags)) != ADMITTED:
        return position
    must_check = queue.is_closed or (flags & CAPACITY_CHECKED == 0 and may_refuse(queue, message))
    is_published = flags & IGNORE_LIMITS == 0
    if must_check and not fits(queue, message, is_published):
        # Pending deliveries and expiry may free enough capacity.
        queue.catch_up()
        if not fits(queue, message, is_published):
            refuse(queue, line, message, flags)
            return REFUSED
    return append(queue, line, message)


def enqueue_ignoring_limits(queue: Queue, message: Message) -> i64:
    """Like `enqueue`, for a message that the length limits must not refuse."""
    if queue.is_delay_queue:
        return delays.enqueue(queue, message)
    position = _screen(queue, message, 0)
    return append(queue, queue.line_for(message), message) if position == ADMITTED else position


def _screen(queue: Queue, message: Message, flags: i64) -> i64:
    for admission in queue.admissions:
        if (position := admission.screen(message, flags)) != ADMITTED:
            return position
    return ADMITTED


def append(queue: Queue, line: Line, message: Message) -> i64:
    """Append an accepted message with its expiry deadline, and tell the admissions. Return the
    journal position at which the message is durable, or 0 if it is not persisted.
    """
    expect_delivery_time(queue, message)
    expires_at, index = deadline_of(queue, message), line.next_index
    for admission in queue.admissions:
        message = admission.prepare(message)
    position = _store(queue, line, message, expires_at)
    for admission in queue.admissions:
        admission.entered(message, line, index, expires_at)
    return position


def _store(queue: Queue, line: Line, message: Message, expires_at: i64) -> i64:
    if queue.stream is not None:
        return queue.stream.append(message)
    position = line.append(message, expires_at)
    schedule = queue.find(Schedule) if queue.waiting_lists() else None
    if schedule is not None and (entry := line.ready.last_appended()) is not None:
        is_held = schedule.arrived(entry)
        if is_held and queue.watermark is not None:
            queue.watermark.adjust_count(entry, -1)
    return position


def refuse(queue: Queue, line: Line, message: Message, flags: i64) -> None:
    """Count a refused message, and dead-letter it if the overflow mode is `reject-publish-dlx`. A
    message that an administrator or a link is moving is not dead-lettered, because it stays in its
    source queue.
    """
    record(queue, reasons.REFUSED, 1)
    if queue.context.traces is not None:
        queue.context.traces.refused(queue, message, reasons.REFUSED)
    if queue.rules.dead_letters_refusals() and message.bits & MOVED == 0 and flags & FROM_LINK == 0:
        # The queue holds the message until its dead letter is stored.
        queue.ledger.entered += 1
        line.memory.hold(message)
        entry = QueueEntry(message, line, line.next_index)
        entry.set_refused()
        # A refusal leaves no trace that would identify the publish when it is resent.
        entry.redelivered = flags & RESENT != 0
        if entry.redelivered:
            line.doubt(entry.index)
        queue.discard([entry], MAXLEN)
