"""Queue length limits and overflow behaviour.

The limits apply to the number and total body size of ready messages, not to unacknowledged ones.
With `drop-head`, a new message is enqueued and offered to consumers first; messages are then
dropped from the head until the queue is within its limits. With `reject-publish`, the queue's
current length is checked before the message is enqueued, whether or not a consumer could take it.
Requeued messages are never refused; any excess that they cause is dropped before the next delivery.

An `at-least-once` queue also counts its waiting dead letters against a publish, as RabbitMQ does.
It does not count them against a dead letter, because two full queues could wait for each other.

After a restart, the size of a queue is an estimate until its partly settled segment has been read
(store/segments/backlog.py). A paged-out head must be read before it can be dropped. Meanwhile the
queue exceeds its limit, and if a requeue caused the excess it delivers nothing
(`Pruner.surplus_count`). Clients' commands wait for that read (sessions/queue_waits.py).

A dropped message stays on disk until the message that displaced it is written, so a crash cannot
lose both.

Source: RabbitMQ's `rabbit_amqqueue_process` (`maybe_deliver_or_enqueue`, `maybe_drop_head`,
`will_overflow`, `over_max_length`, `requeue_and_run`).
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from mypy_extensions import i64

from amqbroker.message import MOVED
from amqbroker.queues.dead_letters.discard import EXPIRED, MAXLEN
from amqbroker.queues.delayed_exchange import delays
from amqbroker.queues.entry import NEVER_ENQUEUED, QueueEntry
from amqbroker.queues.limits.admission import CAPACITY_CHECKED, FROM_LINK, IGNORE_LIMITS, RESENT
from amqbroker.queues.limits.ttl import deadline_of
from amqbroker.queues.rules.effective import DROP_HEAD, NO_LIMIT, REJECT_PUBLISH, REJECT_PUBLISH_DLX
from amqbroker.queues.state_names import DEAD_LETTERING
from amqbroker.queues.states import bytes_in, count_in
from amqbroker.queues.statistics import reasons
from amqbroker.queues.statistics.ledger import record
from amqbroker.queues.waiting.due_times import is_restoring

if TYPE_CHECKING:
    from amqbroker.message import Message
    from amqbroker.queues.line import Line
    from amqbroker.queues.queue import Queue

# Returned by `enqueue` instead of a journal position when the message is refused.
REFUSED: Final = -1


def enqueue(queue: Queue, line: Line, message: Message, flags: i64) -> i64:
    """Enqueue a message, applying deduplication, length limits and TTLs. Return the journal
    position that its confirm must wait for, or REFUSED.
    """
    if queue.is_delay_queue:
        return delays.enqueue(queue, message)
    if queue.deduplication is not None and queue.deduplication.drop_if_duplicate(message, flags):
        return queue.deduplication.confirm_position()
    if (flags & CAPACITY_CHECKED == 0 or queue.is_closed) and _refuses_arrival(
        queue, message, flags
    ):
        # Pending deliveries and expiry may free enough capacity.
        queue.catch_up()
        if _refuses_arrival(queue, message, flags):
            refuse(queue, line, message, flags)
            return REFUSED
    return append(queue, line, message)


def append(queue: Queue, line: Line, message: Message) -> i64:
    """Append an accepted message with its expiry deadline, and record its deduplication id. Return
    the journal position at which the message is durable, or 0 if it is not persisted.
    """
    cache = queue.deduplication
    expires_at = deadline_of(queue, message)
    if cache is None:
        return _store(queue, line, message, expires_at)
    message = cache.with_link_id(message)
    index = line.next_index
    position = _store(queue, line, message, expires_at)
    cache.record(message, line.id - queue.id, index, expires_at)
    return position


def _store(queue: Queue, line: Line, message: Message, expires_at: i64) -> i64:
    if queue.stream is not None:
        return queue.stream.append(message)
    position = line.append(message, expires_at)
    if queue.schedule is not None and (entry := line.ready.last_appended()) is not None:
        queue.schedule.arrived(entry)
    return position


def _refuses_arrival(queue: Queue, message: Message, flags: i64) -> bool:
    is_dead_letter = flags & IGNORE_LIMITS != 0
    return refuses(queue, message, 0, 0) if is_dead_letter else refuses_publish(queue, message)


def refuses_publish(queue: Queue, message: Message) -> bool:
    """Return whether the queue is too full for a published message and its overflow mode rejects
    publishes.
    """
    if not queue.rules.keeps_dead_letters:
        return refuses(queue, message, 0, 0)
    return refuses(queue, message, count_in(queue, DEAD_LETTERING), bytes_in(queue, DEAD_LETTERING))


def is_always_refused(queue: Queue, message: Message) -> bool:
    """Return whether even the empty queue would refuse a publish, without dead-lettering it."""
    rules = queue.rules
    return (
        rules.overflow == REJECT_PUBLISH
        and rules.max_length_bytes != NO_LIMIT
        and len(message.body) > rules.max_length_bytes
        and queue.deduplication is None
    )


def refuses(queue: Queue, message: Message, extra_count: i64, extra_bytes: i64) -> bool:
    """Return whether the ready messages and these extra ones leave no room for a message, and the
    overflow mode rejects it. A closed queue has no room.
    """
    if queue.is_closed:
        return True
    rules = queue.rules
    if rules.overflow == DROP_HEAD:
        return False
    deliverable = _deliverable_count(queue)
    count = queue.ready_count() - deliverable + extra_count
    if rules.max_length != NO_LIMIT and count >= rules.max_length:
        return True
    if rules.max_length_bytes == NO_LIMIT:
        return False
    size = queue.ready_bytes() - _deliverable_bytes(queue, deliverable) + extra_bytes
    return size + len(message.body) > rules.max_length_bytes


def _deliverable_count(queue: Queue) -> i64:
    """Return the number of ready messages that consumers have capacity for.

    These messages wait only for their commit or for prefetch credit from another node, so they do
    not count towards the length limits. The result is 0 for a queue with message groups, where any
    of them may still become blocked.
    """
    count: i64 = 0 if queue.watermark is None else queue.watermark.count
    if queue.consumers.undecided is not None:
        count = queue.ready_count()
    if count == 0 or queue.is_suspended or queue.groups is not None:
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


def _committed_count(queue: Queue) -> i64:
    """Return the number of committed ready messages, which is the length that `drop-head`
    limits.
    """
    watermark = queue.watermark
    return queue.ready_count() if watermark is None else queue.ready_count() - watermark.count


def _committed_bytes(queue: Queue) -> i64:
    watermark = queue.watermark
    return queue.ready_bytes() if watermark is None else queue.ready_bytes() - watermark.body_bytes


def has_capacity_for(queue: Queue, messages: list[Message], are_published: bool) -> bool:
    """Return whether the queue would accept all of these publishes or dead letters in sequence."""
    if queue.is_closed:
        return False
    rules = queue.rules
    if rules.overflow == DROP_HEAD:
        return True
    queue.catch_up()
    deliverable = _deliverable_count(queue)
    count = queue.ready_count() - deliverable
    size = queue.ready_bytes() - _deliverable_bytes(queue, deliverable)
    # Waiting consumers would take the first messages at once, except messages whose group is busy.
    groups = queue.groups
    claimed: dict[bytes, int] = {}
    credit: i64 = 0
    if count == (0 if groups is None else groups.entries.count) and not queue.is_suspended:
        credit = queue.consumer_credit(deliverable + len(messages), True) - deliverable
    if are_published and rules.keeps_dead_letters:
        count += count_in(queue, DEAD_LETTERING)
        size += bytes_in(queue, DEAD_LETTERING)
    for message in messages:
        body_bytes: i64 = len(message.body)
        if rules.max_length != NO_LIMIT and count >= rules.max_length:
            return False
        if rules.max_length_bytes != NO_LIMIT and size + body_bytes > rules.max_length_bytes:
            return False
        if queue.schedule is not None and queue.schedule.time_of(message) > queue.context.wall_ms():
            continue
        if credit > 0 and (groups is None or groups.claim_slot(message, claimed)):
            credit -= 1
        else:
            count += 1
            size += body_bytes
    return True


def refuse(queue: Queue, line: Line, message: Message, flags: i64) -> None:
    """Count a refused message, and dead-letter it if the overflow mode is `reject-publish-dlx`. A
    message that an administrator or a link is moving is not dead-lettered, because it stays in its
    source queue.
    """
    record(queue, reasons.REFUSED, 1)
    if queue.context.traces is not None:
        queue.context.traces.refused(queue, message, reasons.REFUSED)
    rules = queue.rules
    if rules.overflow != REJECT_PUBLISH_DLX or rules.dead_letter_exchange is None:
        return
    if message.bits & MOVED == 0 and flags & FROM_LINK == 0:
        # The queue holds the message until its dead letter is stored.
        queue.ledger.entered += 1
        line.memory.hold(message)
        entry = QueueEntry(message, line, line.next_index)
        entry.delivery_tag = NEVER_ENQUEUED
        # A refusal leaves no trace that would identify the publish when it is resent.
        entry.redelivered = flags & RESENT != 0
        if entry.redelivered:
            line.doubt(entry.index)
        queue.discard([entry], MAXLEN)


def has_excess_on_disk(queue: Queue) -> bool:
    """Return whether the queue is over its limits, and may have to read a message to drop it."""
    rules = queue.rules
    if rules.overflow != DROP_HEAD or not rules.has_length_limit() or queue.stream is not None:
        return False
    excess = _excess(_committed_count(queue), rules.max_length)
    return excess + _excess(_committed_bytes(queue), rules.max_length_bytes) > 0 and any(
        line.ready.is_paged for line in queue.lines()
    )


def drop_head(queue: Queue, drops_max: i64, one_by_one: bool) -> i64:
    """Drop up to `drops_max` messages from the head while the queue exceeds its length limits, and
    return the number of drops.

    With `one_by_one`, act as if the messages had arrived one at a time: an expired message that
    reaches the head is dropped as expired. The pruner records whether the head must be read from
    disk first, and whether more drops are due.
    """
    rules = queue.rules
    if rules.overflow != DROP_HEAD:
        return 0
    return _drop_until_within_limits(
        queue, rules.max_length, rules.max_length_bytes, drops_max, one_by_one
    )


def enforce_after_requeue(queue: Queue, entries: list[QueueEntry], drops_max: i64) -> i64:
    """Apply the length limits after a requeue, and return the number of drops. No more messages or
    bytes are dropped than were requeued.
    """
    size: i64 = 0
    for entry in entries:
        size += entry.message.body_bytes()
    pruner = queue.ensure_pruner()
    pruner.surplus_count += len(entries)
    pruner.surplus_bytes += size
    return drop_surplus(queue, drops_max)


def drop_surplus(queue: Queue, drops_max: i64) -> i64:
    """Drop the excess caused by requeued messages, and return the number of drops.

    Any excess that must wait for a disk read or a later turn remains in the pruner's
    `surplus_count`, which suspends deliveries.
    """
    rules = queue.rules
    pruner = queue.ensure_pruner()
    drops: i64 = 0
    if rules.overflow == DROP_HEAD:
        count = _committed_count(queue)
        size = _committed_bytes(queue)
        keep = _clamp_to_limit(count - pruner.surplus_count, rules.max_length)
        keep_bytes = _clamp_to_limit(size - pruner.surplus_bytes, rules.max_length_bytes)
        drops = _drop_until_within_limits(queue, keep, keep_bytes, drops_max, False)
        pruner.surplus_count = _excess(_committed_count(queue), keep)
        pruner.surplus_bytes = _excess(_committed_bytes(queue), keep_bytes)
    else:
        pruner.clear_surplus()
    return drops


def _clamp_to_limit(value: i64, limit: i64) -> i64:
    return NO_LIMIT if limit == NO_LIMIT else max(value, limit)


def _drop_until_within_limits(
    queue: Queue, max_length: i64, max_length_bytes: i64, drops_max: i64, one_by_one: bool
) -> i64:
    dropped: list[QueueEntry] = []
    reason = MAXLEN
    wall_ms = queue.context.wall_ms()
    drops: i64 = 0
    while not is_restoring(queue):
        if queue.dead_letters is not None and queue.dead_letters.is_resuming:
            # Restored dead letters must not be mistaken for an excess of ready messages.
            drops += queue.dead_letters.resume(drops_max - drops)
        excess = _excess(_committed_count(queue), max_length)
        excess_bytes = _excess(_committed_bytes(queue), max_length_bytes)
        if excess == 0 and excess_bytes == 0:
            break
        queue.restore_skipped()
        line = queue.first_line()
        ready = line.ready
        before = ready.count
        if before == 0 or line.is_head_uncommitted():
            break
        if drops == drops_max:
            queue.ensure_pruner().is_overdue = True
            break
        if queue.schedule is not None and queue.schedule.clear_head(line):
            drops_max -= 1
            continue
        if not line.is_head_loaded():
            if not _drop_whole_segment(queue, line, excess, excess_bytes):
                queue.ensure_pruner().needs_head_read = True
                break
        else:
            entry = ready.take()
            has_expired = one_by_one and drops > 0 and 0 < entry.expires_at <= wall_ms
            if has_expired != (reason == EXPIRED):
                if dropped:
                    _discard_displaced(queue, dropped, reason)
                    dropped = []
                reason = EXPIRED if has_expired else MAXLEN
            dropped.append(entry)
        if reason == MAXLEN:
            line.overflow_drops += before - ready.count
        drops += 1
    if dropped:
        _discard_displaced(queue, dropped, reason)
    return drops


def _discard_displaced(queue: Queue, dropped: list[QueueEntry], reason: int) -> None:
    """Discard messages that newer ones pushed out of a full queue. They stay on disk until the
    newer messages are written.
    """
    log = queue.line.log
    if log is None:
        queue.discard(dropped, reason)
        return
    log.journal.begin_replacing()
    queue.discard(dropped, reason)
    log.journal.end_replacing()


def _excess(amount: i64, limit: i64) -> i64:
    return 0 if limit == NO_LIMIT or amount <= limit else amount - limit


def _drop_whole_segment(queue: Queue, line: Line, excess: i64, excess_bytes: i64) -> bool:
    """Drop the line's next segment without reading it, and return whether that was possible. All
    its messages must exceed the length limits, and the queue must have no dead-letter exchange.
    """
    backlog = line.backlog
    assert backlog is not None, queue.name
    segment = backlog.next_segment()
    fits = segment.unread <= excess or (excess_bytes > 0 and segment.unread_bytes <= excess_bytes)
    if not fits or queue.rules.dead_letter_exchange is not None:
        return False
    if queue.schedule is not None:
        # Scheduled messages do not count towards the limits.
        return False
    if segment.evicted.total > 0:
        # Messages that were paged out again after a read must be settled individually.
        return False
    line.memory.outbox.replaced_segments[segment.name] = True
    if line.log is None:
        line.drop_segment(reasons.OVERFLOW)
        return True
    # Mirrors must also keep the segment until the messages that displaced it are written.
    journal = line.log.journal
    journal.begin_replacing()
    line.drop_segment(reasons.OVERFLOW)
    journal.end_replacing()
    return True
