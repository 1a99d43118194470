"""Time to live of messages.

When a message enters a queue its time to die is fixed: the smaller of the queue's time to live and
its own `expiration` from now, in wall time. A policy that changes later does not touch it, a
requeue keeps it. It is looked at when the message is the first of its queue, and only then: behind
a message that lives longer it stays and counts. In a queue with priorities the first message is
that of the highest priority that has any. Blocked and delayed messages expire on time wherever they
are.

The first message is looked at before every delivery and whenever anything happens to its queue;
for a queue to which nothing happens there is a timer, at most one a queue. What has just come is
offered to consumers first, so that a time to live of 0 means "now or never".

On disk, a segment's deadlines are known without reading it (store/backlog.py): a queue is not read
for its expiry before the first of them has passed, and a segment whose last one has passed goes
without being read, unless there is a dead-letter exchange for what is in it.

Source: RabbitMQ's `rabbit_amqqueue_process` (`calculate_msg_expiry`, `drop_expired_msgs`).
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from mypy_extensions import i64

from amqbroker.queues.discard import EXPIRED
from amqbroker.queues.rules import NO_LIMIT
from amqbroker.wire import properties

if TYPE_CHECKING:
    from amqbroker.message import Message
    from amqbroker.queues.entry import QueueEntry
    from amqbroker.queues.line import Line
    from amqbroker.queues.queue import Queue


def deadline_of(queue: Queue, message: Message) -> i64:
    """When this message, which enters the queue now, expires; 0 for never.

    Its `expiration` was checked when it was published.
    """
    ttl_ms = queue.rules.message_ttl_ms
    if properties.flags_of(message.header) & properties.EXPIRATION != 0:
        own_ms: i64 = int(properties.property_text(message.header, properties.EXPIRATION) or "0")
        if ttl_ms == NO_LIMIT or own_ms < ttl_ms:
            ttl_ms = own_ms
    if ttl_ms == NO_LIMIT:
        return 0
    return max(queue.turn.wall_ms() + ttl_ms, 1)


def drop_expired(queue: Queue, drops_max: i64, with_new: bool) -> i64:
    """Remove what has expired from the head; how much was done, at most `drops_max`.

    Without `with_new` what was not offered to consumers yet stays. If the head is on disk and may
    have expired, the pruner's `wants_head` is set; if more has to go, `is_overdue`.
    """
    wall_ms = queue.turn.wall_ms()
    expired: list[QueueEntry] = []
    if queue.groups is not None or queue.skipped is not None:
        expired = _take_expired_aside(queue, wall_ms, drops_max)
    drops: i64 = len(expired)
    while True:
        line = queue.first_line()
        ready = line.ready
        if ready.count == 0 or line.is_head_uncommitted():
            break
        on_disk = not line.is_loaded()
        if on_disk:
            if not _segment_has_expired(queue, line, wall_ms, with_new):
                break
        else:
            entry = ready.head()
            if entry.expires_at == 0 or entry.expires_at > wall_ms:
                break
            if not with_new and entry.index >= line.seen_index:
                break
        if drops == drops_max:
            queue.ensure_pruner().is_overdue = True
            break
        if on_disk:
            line.drop_segment()
        else:
            expired.append(ready.take())
        drops += 1
    if expired:
        queue.discard(expired, EXPIRED)
    return drops


def _take_expired_aside(queue: Queue, wall_ms: i64, count_max: i64) -> list[QueueEntry]:
    """Take the expired messages among the blocked ones, and from the head of the skipped ones."""
    expired: list[QueueEntry] = []
    while (entry := _next_expiring_aside(queue)) is not None and entry.expires_at <= wall_ms:
        if len(expired) >= count_max:
            queue.ensure_pruner().is_overdue = True
            break
        if queue.skipped is not None and entry is queue.skipped.entries.first():
            queue.skipped.take(entry)
        else:
            assert queue.groups is not None, queue.name
            queue.groups.drop(entry)
        expired.append(entry)
    return expired


def _next_expiring_aside(queue: Queue) -> QueueEntry | None:
    """Return the blocked or skipped message that is the next to expire."""
    blocked = None if queue.groups is None else queue.groups.expiring.first()
    skipped = None if queue.skipped is None else queue.skipped.entries.first()
    if skipped is None or skipped.expires_at == 0:
        return blocked
    return skipped if blocked is None or skipped.expires_at < blocked.expires_at else blocked


def _segment_has_expired(queue: Queue, line: Line, wall_ms: i64, with_new: bool) -> bool:
    """Whether the line's next segment can be dropped unread, as all of it has expired. If some of
    it has, or was not offered to consumers yet and must be, ask for its head."""
    backlog = line.backlog
    assert backlog is not None, queue.name
    segment = backlog.next_segment()
    if segment.expires_from == 0 or segment.expires_from > wall_ms:
        return False
    if (
        queue.rules.dead_letter_exchange is None
        and segment.expires_until != 0
        and segment.expires_until <= wall_ms
        and (with_new or segment.last < line.seen_index)
    ):
        return True
    queue.ensure_pruner().wants_head = True
    return False


def _head_expiry(queue: Queue) -> i64:
    """Return the time at which to look at the first ready message; 0 for never."""
    line = queue.first_line()
    if line.ready.count == 0 or line.is_head_uncommitted():
        return 0
    if line.is_loaded():
        return line.ready.head().expires_at
    backlog = line.backlog
    assert backlog is not None, queue.name
    # A head that is being read wakes the queue when it is there.
    return 0 if queue.ensure_pruner().wants_head else backlog.next_segment().expires_from


def next_expiry(queue: Queue) -> i64:
    """Return the wall time in milliseconds at which the next message expires, or 0 for never."""
    expires_at = _head_expiry(queue)
    aside = _next_expiring_aside(queue)
    if aside is not None and (expires_at == 0 or aside.expires_at < expires_at):
        return aside.expires_at
    return expires_at


def clock_was_set(queue: Queue, step_s: float) -> None:
    """Look at the queue now: its timers were set before the time of day jumped by this much."""
    if queue.retries is not None and step_s > 0:
        queue.retries.pass_time(step_s)
    if queue.pruner is not None and queue.pruner.cancel_timer():
        queue.wake()
