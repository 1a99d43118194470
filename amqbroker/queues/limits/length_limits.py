"""Drops the oldest messages of a `drop-head` queue that exceeds its length limits.

The limits apply to the number and total body size of ready messages, not to unacknowledged ones.
A new message is enqueued and offered to consumers first. The excess that requeued messages cause is
dropped before the next delivery. The other overflow modes refuse messages instead (admission.py).
So does an `at-least-once` queue while too many of its dead letters wait (`drops_head`).

After a restart, the size of a queue is an estimate until its partly settled segment has been read
(store/segments/backlog.py). A paged-out head must be read before it can be dropped. Meanwhile the
queue exceeds its limit, and if a requeue caused the excess it delivers nothing
(`Surplus`). Clients' commands wait for that read (sessions/queue_waits.py).

A dropped message stays on disk until the message that displaced it is written, so a crash cannot
lose both.

Source: RabbitMQ's `rabbit_amqqueue_process` (`maybe_drop_head`, `requeue_and_run`).
"""

from typing import TYPE_CHECKING, final

from mypy_extensions import i64

from amqbroker.queues.arrival_order import line_to_drop_from
from amqbroker.queues.dead_letters.backlog import DeadLetterBacklog
from amqbroker.queues.discard import EXPIRED, MAXLEN
from amqbroker.queues.due_times import is_restoring
from amqbroker.queues.entry import QueueEntry
from amqbroker.queues.frameworks import ETA_HEADER
from amqbroker.queues.limits.ttl import drop_expired, due_ms
from amqbroker.queues.rules.effective import DROP_HEAD, NO_LIMIT, Rules
from amqbroker.queues.state_names import BLOCKED, DELAYED, READY, SCHEDULED, UNACKNOWLEDGED
from amqbroker.queues.states import bytes_in, count_in
from amqbroker.queues.statistics import reasons
from amqbroker.queues.waiting.schedule import Schedule, has_workers
from amqbroker.queues.waiting.skipped import restore_skipped

if TYPE_CHECKING:
    from amqbroker.queues.line import Line
    from amqbroker.queues.queue import Queue


def limited_count(queue: Queue) -> i64:
    """Return the number of messages that count towards the length limits."""
    schedule = queue.find(Schedule)
    return queue.ready_count() - (0 if schedule is None else schedule.exemptions.count)


def limited_bytes(queue: Queue) -> i64:
    schedule = queue.find(Schedule)
    return queue.ready_bytes() - (0 if schedule is None else schedule.exempt_bytes)


def drops_head(queue: Queue) -> bool:
    """Return whether the length limits now drop messages instead of refusing them."""
    if queue.rules.overflow != DROP_HEAD:
        return False
    backlog = queue.find(DeadLetterBacklog)
    return backlog is None or not backlog.stops_drops()


def _committed_count(queue: Queue) -> i64:
    """Return the number of committed ready messages, which is the length that `drop-head`
    limits.
    """
    watermark = queue.watermark
    return limited_count(queue) - (0 if watermark is None else watermark.count)


def _committed_bytes(queue: Queue) -> i64:
    watermark = queue.watermark
    return limited_bytes(queue) - (0 if watermark is None else watermark.body_bytes)


def limited_states(queue: Queue, rules: Rules, is_at_rest: bool) -> list[str]:
    """Return the states whose messages would count towards the length limits of other rules.

    At rest, all consumers have returned their messages, and all delays have ended.
    """
    states = [READY, BLOCKED]
    # Without a backoff, the delayed messages become ready.
    if is_at_rest or rules.backoff is None:
        states.append(DELAYED)
    if is_at_rest:
        states.append(UNACKNOWLEDGED)
        has_tasks = rules.schedule_header == ETA_HEADER and has_workers(queue)
        if queue.find(Schedule) is not None and not has_tasks:
            states.append(SCHEDULED)
    return states


def limited_size(queue: Queue, rules: Rules, is_at_rest: bool) -> tuple[i64, i64]:
    """Return the number and the bytes of the messages in the `limited_states`."""
    count, size = _committed_count(queue), _committed_bytes(queue)
    for state in limited_states(queue, rules, is_at_rest):
        if state not in (READY, BLOCKED):
            count += count_in(queue, state)
            size += bytes_in(queue, state)
    return count, size


def excess_under(queue: Queue, rules: Rules, is_at_rest: bool) -> tuple[i64, i64]:
    """Return the messages and the bytes that `drop-head` would have to drop under other rules."""
    if rules.overflow != DROP_HEAD or queue.stream is not None:
        return 0, 0
    count, size = limited_size(queue, rules, is_at_rest)
    return _excess(count, rules.max_length), _excess(size, rules.max_length_bytes)


def has_excess_on_disk(queue: Queue) -> bool:
    """Return whether the queue is over its limits, and may have to read a message to drop it."""
    rules = queue.rules
    if not drops_head(queue) or not rules.has_length_limit() or queue.stream is not None:
        return False
    excess = _excess(_committed_count(queue), rules.max_length)
    return excess + _excess(_committed_bytes(queue), rules.max_length_bytes) > 0 and any(
        line.ready.is_paged for line in queue.lines()
    )


def drop_head(queue: Queue, drops_max: i64, one_by_one: bool) -> i64:
    """Drop up to `drops_max` messages from the head while the queue exceeds its length limits, and
    return the number of drops.

    With `one_by_one`, act as if the messages had arrived one at a time: an expired message that
    reaches the head is dropped as expired. `queue.serving` records whether the head must be read
    from disk first, and whether more drops are due.
    """
    rules = queue.rules
    if not drops_head(queue):
        return 0
    return _drop_until_within_limits(
        queue, rules.max_length, rules.max_length_bytes, drops_max, one_by_one
    )


@final
class Surplus:
    """How far requeued messages have pushed a queue over its length limits. Deliveries stop until
    this excess has been dropped from the head.
    """

    def __init__(self) -> None:
        self.count: i64 = 0
        self.body_bytes: i64 = 0

    def remains(self) -> bool:
        """Return whether messages must be dropped before the next delivery."""
        return self.count > 0 or self.body_bytes > 0

    def clear(self) -> None:
        self.count = self.body_bytes = 0

    def add(self, entries: list[QueueEntry]) -> None:
        """Allow as many messages and bytes to be dropped as were requeued."""
        self.count += len(entries)
        for entry in entries:
            self.body_bytes += entry.message.body_bytes()

    def drop(self, queue: Queue, drops_max: i64) -> i64:
        """Drop the excess, and return the number of drops. Some may remain for a disk read or a
        later turn.
        """
        if not drops_head(queue):
            self.clear()
            return 0
        rules, count, size = queue.rules, _committed_count(queue), _committed_bytes(queue)
        keep = _clamp_to_limit(count - self.count, rules.max_length)
        keep_bytes = _clamp_to_limit(size - self.body_bytes, rules.max_length_bytes)
        drops = _drop_until_within_limits(queue, keep, keep_bytes, drops_max, False)
        self.count = _excess(_committed_count(queue), keep)
        self.body_bytes = _excess(_committed_bytes(queue), keep_bytes)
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
    drops_at_expiry: i64 = 0
    schedule, backlog = queue.find(Schedule), queue.find(DeadLetterBacklog)
    while not is_restoring(queue):
        if backlog is not None and backlog.is_resuming:
            # Restored dead letters must not be mistaken for an excess of ready messages.
            drops += backlog.resume(drops_max - drops)
        excess = _excess(_committed_count(queue), max_length)
        excess_bytes = _excess(_committed_bytes(queue), max_length_bytes)
        if excess == 0 and excess_bytes == 0:
            break
        restore_skipped(queue)
        if schedule is not None:
            if one_by_one and schedule.due_tasks.may_hide_expired(wall_ms):
                queue.served().needs_head_read = True
                break
            schedule.due_tasks.recall_counted()
        line = line_to_drop_from(queue)
        ready = line.ready
        before = ready.count
        if before == 0 or line.is_head_uncommitted():
            break
        if drops == drops_max:
            queue.served().is_overdue = True
            break
        if schedule is not None and schedule.pass_uncounted_head(line):
            drops_max -= 1
            continue
        must_expire = one_by_one and drops > drops_at_expiry
        if must_expire and schedule is not None and schedule.pass_task_without_ttl(line):
            # The expired messages behind this task must not push it out of the queue.
            _discard_displaced(queue, dropped, reason)
            dropped = []
            drops_at_expiry = drops = drops + drop_expired(queue, drops_max - drops, True)
            continue
        if not line.is_head_loaded():
            if not _drop_whole_segment(queue, line, excess, excess_bytes):
                queue.served().needs_head_read = True
                break
        else:
            entry = ready.take()
            has_expired = one_by_one and drops > 0 and 0 < due_ms(queue, entry) <= wall_ms
            if has_expired != (reason == EXPIRED):
                _discard_displaced(queue, dropped, reason)
                dropped = []
                reason = EXPIRED if has_expired else MAXLEN
            dropped.append(entry)
        if reason == MAXLEN:
            line.overflow_drops += before - ready.count
        drops += 1
    _discard_displaced(queue, dropped, reason)
    return drops


def _discard_displaced(queue: Queue, dropped: list[QueueEntry], reason: int) -> None:
    """Discard messages that newer ones pushed out of a full queue. They stay on disk until the
    newer messages are written.
    """
    if not dropped:
        return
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
    if queue.find(Schedule) is not None:
        # Scheduled messages do not count towards the limits.
        return False
    if queue.has_default_priorities() and queue.ready_count() > line.ready.count:
        # Another line may have older messages than the segment's last.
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
