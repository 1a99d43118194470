"""Length limits of queues, and what happens to a message that is too much.

Ready messages count, and the bytes of their bodies; what is out for delivery does not. Where the
queue drops its head, a message comes in first and is offered to consumers; then messages go from
the head until what is left is within the limits. Where it refuses, it looks before the message
comes in: with what waits at that moment and without asking consumers whether they want this one.
What comes back is never refused, and what is too much by that goes before consumers are asked.

A limit on bytes of a queue that was on disk at a start may be based on an estimate, until the
segment that was settled in part is read (store/backlog.py). A head that must go and is on disk is
read first: until then the queue is longer than it may be, and after a requeue it gives nobody
anything (`Pruner.surplus`).

What new messages push out stays on disk until they are there: a crash leaves the one or the other.

Source: RabbitMQ's `rabbit_amqqueue_process` (`maybe_deliver_or_enqueue`, `maybe_drop_head`,
`will_overflow`, `over_max_length`, `requeue_and_run`).
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from mypy_extensions import i64

from amqbroker.message import MOVED
from amqbroker.queues import delays
from amqbroker.queues.discard import EXPIRED, MAXLEN
from amqbroker.queues.entry import NEVER_ENQUEUED, QueueEntry
from amqbroker.queues.expiry import deadline_of
from amqbroker.queues.rules import DROP_HEAD, NO_LIMIT, REJECT_PUBLISH_DLX

if TYPE_CHECKING:
    from amqbroker.message import Message
    from amqbroker.queues.line import Line
    from amqbroker.queues.queue import Queue

# What enqueue returns, instead of a journal position, for a message that was refused.
REFUSED: Final = -1


def enqueue(queue: Queue, line: Line, message: Message) -> i64:
    """A message for a queue with rules; as `Queue.enqueue`."""
    if queue.delays:
        return delays.enqueue(queue, message)
    if queue.seen is not None and queue.seen.drops(message):
        return queue.seen.covered()
    if not queue.turn.room_is_known and refuses(queue, message):
        # Consumers may take, and time may have taken, what is in the way.
        queue.catch_up()
        if refuses(queue, message):
            _refuse(queue, line, message)
            return REFUSED
    return append(queue, line, message)


def append(queue: Queue, line: Line, message: Message) -> i64:
    """A message that comes in; as `Line.append`."""
    index = line.next_index
    position = line.append(message, deadline_of(queue, message))
    if queue.seen is not None:
        queue.seen.note(message, line.id - queue.id, index)
    return position


def refuses(queue: Queue, message: Message) -> bool:
    """Whether the queue has no room for this message, and does not make any."""
    rules = queue.rules
    if rules.overflow == DROP_HEAD:
        return False
    promised = _promised(queue)
    if rules.max_length != NO_LIMIT and queue.ready_count() - promised >= rules.max_length:
        return True
    if rules.max_length_bytes == NO_LIMIT:
        return False
    size = queue.ready_bytes() - _promised_bytes(queue, promised)
    return size + len(message.body) > rules.max_length_bytes


def _promised(queue: Queue) -> i64:
    """The number of uncommitted messages that consumers have room for. They would be delivered by
    now without a watermark, so they take no room in the queue. A message with a group may yet be
    blocked, so it does take room."""
    watermark = queue.watermark
    if watermark is None or watermark.count == 0 or queue.holds_back or queue.groups is not None:
        return 0
    return queue.consumers.room(min(watermark.count, queue.ready_count()))


def _promised_bytes(queue: Queue, promised: i64) -> i64:
    """The size of so many uncommitted messages, by their average."""
    watermark = queue.watermark
    if watermark is None or promised == 0:
        return 0
    return watermark.body_bytes * promised // watermark.count


def _committed_count(queue: Queue) -> i64:
    """The ready messages that count where the queue drops its head."""
    watermark = queue.watermark
    return queue.ready_count() if watermark is None else queue.ready_count() - watermark.count


def _committed_bytes(queue: Queue) -> i64:
    watermark = queue.watermark
    return queue.ready_bytes() if watermark is None else queue.ready_bytes() - watermark.body_bytes


def have_room(queue: Queue, messages: list[Message]) -> bool:
    """Whether the queue takes all of these, one after the other."""
    rules = queue.rules
    if rules.overflow == DROP_HEAD:
        return True
    queue.catch_up()
    promised = _promised(queue)
    count = queue.ready_count() - promised
    size = queue.ready_bytes() - _promised_bytes(queue, promised)
    # The first ones go to consumers that wait, unless their groups block them.
    groups = queue.groups
    claimed: dict[bytes, int] = {}
    room: i64 = 0
    if count == (0 if groups is None else groups.entries.count) and not queue.holds_back:
        room = queue.consumers.room(promised + len(messages)) - promised
    for message in messages:
        body_bytes: i64 = len(message.body)
        if rules.max_length != NO_LIMIT and count >= rules.max_length:
            return False
        if rules.max_length_bytes != NO_LIMIT and size + body_bytes > rules.max_length_bytes:
            return False
        if room > 0 and (groups is None or groups.claim_slot(message, claimed)):
            room -= 1
        else:
            count += 1
            size += body_bytes
    return True


def _refuse(queue: Queue, line: Line, message: Message) -> None:
    """The message does not come in; it may be dead-lettered all the same. A moved message is not:
    it stays in the queue that it comes from."""
    if queue.rules.overflow == REJECT_PUBLISH_DLX and message.bits & MOVED == 0:
        line.memory.hold(message)
        entry = QueueEntry(message, line, line.next_index)
        entry.delivery_tag = NEVER_ENQUEUED
        queue.discard([entry], MAXLEN)


def drop_head(queue: Queue, drops_max: i64, one_by_one: bool) -> i64:
    """Remove messages from the head while there are too many; how much was done, at most
    `drops_max`.

    With `one_by_one` they came one after the other: what had expired was dropped as such as soon as
    there was nothing in front of it. If the head is on disk and must go, the pruner's `wants_head`
    is set; if more has to go, `is_overdue`.
    """
    rules = queue.rules
    if rules.overflow != DROP_HEAD:
        return 0
    return _drop_down_to(queue, rules.max_length, rules.max_length_bytes, drops_max, one_by_one)


def came_back(queue: Queue, entries: list[QueueEntry], drops_max: i64) -> i64:
    """Count messages that came back to the queue. If there are too many now, drop as many from the
    head at most. The result is that of `drop_surplus`."""
    size: i64 = 0
    for entry in entries:
        size += entry.message.body_bytes()
    pruner = queue.ensure_pruner()
    pruner.surplus += len(entries)
    pruner.surplus_bytes += size
    return drop_surplus(queue, drops_max)


def drop_surplus(queue: Queue, drops_max: i64) -> i64:
    """Remove from the head what is too much since messages came back; as `drop_head`. What must
    wait for the disk, or for another turn, stays the pruner's `surplus`: nobody gets anything
    before."""
    rules = queue.rules
    pruner = queue.ensure_pruner()
    drops: i64 = 0
    if rules.overflow == DROP_HEAD:
        count = _committed_count(queue)
        size = _committed_bytes(queue)
        keep = _floor(count - pruner.surplus, rules.max_length)
        keep_bytes = _floor(size - pruner.surplus_bytes, rules.max_length_bytes)
        drops = _drop_down_to(queue, keep, keep_bytes, drops_max, False)
        pruner.surplus = _excess(_committed_count(queue), keep)
        pruner.surplus_bytes = _excess(_committed_bytes(queue), keep_bytes)
    else:
        pruner.clear_surplus()
    return drops


def _floor(wanted: i64, limit: i64) -> i64:
    return NO_LIMIT if limit == NO_LIMIT else max(wanted, limit)


def _drop_down_to(
    queue: Queue, max_length: i64, max_length_bytes: i64, drops_max: i64, one_by_one: bool
) -> i64:
    dropped: list[QueueEntry] = []
    reason = MAXLEN
    wall_ms = queue.turn.wall_ms()
    drops: i64 = 0
    while True:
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
        if not line.is_loaded():
            if not _drop_whole_segment(queue, line, excess, excess_bytes):
                queue.ensure_pruner().wants_head = True
                break
        else:
            entry = ready.take()
            has_expired = one_by_one and drops > 0 and 0 < entry.expires_at <= wall_ms
            if has_expired != (reason == EXPIRED):
                if dropped:
                    _push_out(queue, dropped, reason)
                    dropped = []
                reason = EXPIRED if has_expired else MAXLEN
            dropped.append(entry)
        if reason == MAXLEN:
            line.pushed_out += before - ready.count
        drops += 1
    if dropped:
        _push_out(queue, dropped, reason)
    return drops


def _push_out(queue: Queue, dropped: list[QueueEntry], reason: int) -> None:
    """New messages take the places of these."""
    log = queue.line.log
    if log is None:
        queue.discard(dropped, reason)
        return
    log.journal.replaces = True
    queue.discard(dropped, reason)
    log.journal.replaces = False


def _excess(present: i64, limit: i64) -> i64:
    return 0 if limit == NO_LIMIT or present <= limit else present - limit


def _drop_whole_segment(queue: Queue, line: Line, excess: i64, excess_bytes: i64) -> bool:
    """Drop the line's next segment unread, if all of it must go and nobody wants to have it."""
    backlog = line.backlog
    assert backlog is not None, queue.name
    segment = backlog.next_segment()
    fits = segment.unread <= excess or (excess_bytes > 0 and segment.unread_bytes <= excess_bytes)
    if not fits or queue.rules.dead_letter_exchange is not None:
        return False
    if segment.again.total > 0:
        # What came back is settled one by one.
        return False
    line.memory.outbox.replaced[segment.name] = True
    if line.log is None:
        line.drop_segment()
        return True
    # Mirrors keep it for as long.
    journal = line.log.journal
    journal.replaces = True
    line.drop_segment()
    journal.replaces = False
    return True
