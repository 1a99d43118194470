"""The delivery pass, which matches a queue's ready messages with its consumers, and get requests.

A get request takes one message without a consumer. It is served after the queue's consumers have
taken what they can. It may have to wait for a disk read or for pending drops (`WaitingGet`). An
administrator's request ignores the gates and the limits of message groups.

Source: RabbitMQ's `rabbit_amqqueue_process`, `rabbit_priority_queue`.
"""

from typing import Final

from mypy_extensions import i64

from amqbroker.queues import priorities
from amqbroker.queues.dead_letters.backlog import DeadLetterBacklog, is_draining
from amqbroker.queues.entry import QueueEntry
from amqbroker.queues.limits.pruner import Pruner, drop_budget, ensure_pruner, is_stalled
from amqbroker.queues.limits.ttl import drop_expired, is_head_live, may_expire
from amqbroker.queues.queue import Queue
from amqbroker.queues.serving import Serving
from amqbroker.queues.waiting.due_tasks import recall_task
from amqbroker.queues.waiting.groups import MessageGroups, update_groups
from amqbroker.queues.waiting.retries import retries_of
from amqbroker.queues.waiting.schedule import Schedule
from amqbroker.queues.waiting.skipped import restore_skipped

# Maximum deliveries from one queue in a turn, so that other queues and the sockets are not starved.
DELIVERIES_PER_TURN: Final = 4096
# Publishers are considered to outpace consumers if more than this many messages remain when all
# consumers are at their limits.
OUTPACED_BACKLOG_MIN: Final = 1024


def deliver(queue: Queue) -> bool:
    """Run a queue's scheduled delivery pass, and complete its waiting get requests. Return whether
    work remains for the next turn.
    """
    if not queue.consumers.waiting_gets:
        return _run_scheduled_pass(queue)
    _complete_gets(queue)
    if _run_scheduled_pass(queue):
        return True
    if queue.consumers.awaited_requeues == 0 and not is_stalled(queue):
        # Nothing else will wake the queue, although the pass may have made the head known. A
        # request that still needs work wakes the queue itself.
        _complete_gets(queue)
    return False


def _run_scheduled_pass(queue: Queue) -> bool:
    queue.is_scheduled = False
    if queue.consumers.awaited_requeues > 0:
        return False
    backlog = queue.find(DeadLetterBacklog)
    if backlog is not None and backlog.loader is not None:
        backlog.loader.resume()
    if queue.is_suspended and (retries := retries_of(queue)) is not None:
        retries.check_quota()
    has_more_work = run_pass(queue)
    if is_stalled(queue):
        # The queue is woken again when dead-letter routing has caught up, or draining ends.
        if not is_draining(queue):
            queue.context.dead_letters.stalled_queues[queue.id] = queue
        return False
    return has_more_work


def run_pass(queue: Queue) -> bool:
    """Run one pass of the delivery loop. Return whether work remains."""
    if queue.stream is not None:
        # The streams of a plan's draft have no log, and therefore no watermark.
        return queue.watermark is not None and queue.stream.deliver()
    serving = queue.serving
    if serving is None:
        queue.context.budget.charge(0 if queue.is_doomed else 1)
        return False
    may_await_groups = queue.priority_lines is not None and queue.rules.group_header != ""
    if may_await_groups and (queue.find(MessageGroups) is None) != priorities.uses_added_lines(
        queue
    ):
        update_groups(queue)
    return not queue.is_doomed and _deliver_ready(queue, serving)


# An example of a pass. The queue has a length limit of 1 and holds m1, which has expired. In this
# turn, m2 to m6 have arrived. Consumer A has room for two messages, and B for one.
#
#     step                                       ready afterwards
#     `drop_expired` drops m1                    m2 m3 m4 m5 m6
#     m2 goes to A, m3 to B, and m4 to A         m5 m6
#     no consumer has room, so the loop ends     m5 m6
#     `drop_undelivered` applies the limit       m6
#
# The limit comes last, so that it drops no message that a consumer could have taken. A queue
# without expiry, limits or groups has no pruner, and performs only the two middle steps.
def _deliver_ready(queue: Queue, serving: Serving) -> bool:
    line = queue.line
    has_lines = queue.priority_lines is not None
    consumers = serving.consumers
    groups = queue.find(MessageGroups)
    backlog = queue.find(DeadLetterBacklog)
    is_held_back = queue.is_suspended or (backlog is not None and backlog.stops_deliveries())
    limit: i64 = 0 if is_held_back else DELIVERIES_PER_TURN
    queue.is_delivering = True
    serving.needs_head_read = serving.is_overdue = False
    # `pruner` is None unless `needs_message_checks` was set when the pass began.
    pruner = ensure_pruner(queue) if queue.needs_message_checks else None
    drops_max: i64 = 0 if pruner is None else drop_budget(queue)
    wall_ms: i64 = 0 if pruner is None else queue.context.wall_ms()
    drops: i64 = 0
    if pruner is not None and pruner.surplus.remains():
        drops = pruner.surplus.drop(queue, drops_max)
        if pruner.surplus.remains():
            limit = 0
    sent: i64 = 0
    may_deliver = False
    while sent < limit and (pruner is None or not _yields_prefetch(queue, serving)):
        if pruner is not None and (queue.is_overdue() or not is_head_live(queue, backlog, wall_ms)):
            drops += drop_expired(queue, drops_max - drops, False)
            if queue.is_overdue() or (queue.has_ready_aside() and _awaits_credit(queue, serving)):
                break
            if groups is None:
                if queue.has_ready_aside() and _restore_for_consumer(queue):
                    continue
            elif _is_awaited(queue):
                newly_blocked = groups.block_busy_heads(limit - sent)
                if newly_blocked > 0:
                    sent += newly_blocked
                    continue
                if not groups.is_head_deliverable:
                    break
        if has_lines:
            line = queue.first_line()
        ready = line.ready
        if ready.count == 0 or line.is_head_uncommitted():
            break
        if ready.is_paged and not line.is_head_loaded():
            # Drop nothing yet: the waiting consumers have not been offered the messages that
            # follow the paged-out head.
            may_deliver = consumers.can_any_take() or consumers.undecided is not None
            break
        consumer = consumers.next_consumer()
        if consumer is None:
            consumers.mark_busy(queue.context)
            may_deliver = consumers.undecided is not None
            if (sent > 0 or consumers.had_direct_delivery) and ready.count > OUTPACED_BACKLOG_MIN:
                queue.context.outpaced_at = queue.context.now
            break
        if line.horizon is not None and not line.horizon.admits(ready.head().index):
            may_deliver = True
            break
        if pruner is not None and not _start_delivery(serving, ready.head(), will_wait=True):
            break
        consumers.rotate()
        consumer.send(ready.take())
        sent += 1
    if pruner is not None:
        if sent < DELIVERIES_PER_TURN and not may_deliver and not pruner.surplus.remains():
            drops += pruner.drop_undelivered(drops_max - drops)
        _prepare_next_pass(queue, serving, pruner)
    return _finish_pass(queue, serving, sent, drops)


def _start_delivery(serving: Serving, entry: QueueEntry, *, will_wait: bool) -> bool:
    """Pass the first ready message through the gates, and announce it to the waiting messages.

    Return False if a gate holds it back. With `will_wait`, the queue is then woken when the message
    may be delivered.
    """
    for gate in serving.gates:
        if gate.credit(1) == 0:
            gate.hold_back()
            if will_wait:
                gate.wait()
            return False
    for gate in serving.gates:
        gate.take(entry)
    for waiting in serving.waiting:
        waiting.delivering(entry)
    return True


def _finish_pass(queue: Queue, serving: Serving, sent: i64, drops: i64) -> bool:
    """Record the work done by a delivery pass and start read-ahead. Return whether work remains."""
    serving.consumers.had_direct_delivery = False
    if sent > 0 or drops > 0:
        queue.context.delivery_sequence += 1
        queue.last_served_sequence = queue.context.delivery_sequence
    line = queue.line if queue.priority_lines is None else queue.first_line()
    if line.ready.is_paged:
        line.read_ahead(serving.needs_head_read, drops > 0)
    if queue.priority_lines is not None:
        for each in queue.priority_lines:
            if each.horizon is not None:
                each.horizon.review()
    elif line.horizon is not None:
        line.horizon.review()
    queue.context.budget.charge(1 + sent + drops)
    queue.is_delivering = False
    return serving.is_overdue or (sent >= DELIVERIES_PER_TURN and queue.ready_count() > 0)


def _is_awaited(queue: Queue) -> bool:
    """Return whether a consumer wants a message. An empty queue blocks no consumer, which would
    make it claim a share of the channel's prefetch limit.
    """
    if queue.line.ready.count == 0 and not queue.has_ready_aside():
        return queue.consumers.can_any_take()
    return queue.consumers.next_consumer() is not None


def _yields_prefetch(queue: Queue, serving: Serving) -> bool:
    """Return whether a gate is closed, so that the queue must not claim a share of a channel's
    prefetch limit. If so, wait for the gate.
    """
    if serving.consumers.shares_prefetch:
        for gate in serving.gates:
            if gate.credit(1) == 0 and queue.ready_count() > 0:
                gate.wait()
                return True
    return False


def _awaits_credit(queue: Queue, serving: Serving) -> bool:
    """Return whether a gate holds a consumer up, and if so wait for the gate.

    Restoring skipped messages for such a consumer would livelock a filtered move.
    """
    for gate in serving.gates:
        if gate.credit(1) == 0 and serving.consumers.next_consumer() is not None:
            gate.wait()
            return True
    return False


def _restore_for_consumer(queue: Queue) -> bool:
    if queue.consumers.next_consumer() is None:
        queue.consumers.mark_busy(queue.context)
        return False
    return restore_skipped(queue) or recall_task(queue)


def _prepare_next_pass(queue: Queue, serving: Serving, pruner: Pruner) -> None:
    """Let the waiting messages finish the pass, leave the checked path if nothing needs it, and set
    the expiry timer.
    """
    is_empty = queue.ready_count() == 0 and queue.scheduled_count() == 0
    for waiting in serving.waiting:
        waiting.pass_ended(is_empty)
    if is_empty and queue.find(Schedule) is None:
        # The last message that could expire or be scheduled is gone.
        queue.needs_message_checks = queue.always_checks_messages()
    if may_expire(queue) and not serving.is_overdue:
        pruner.set_timer()


# Get requests.


def is_head_known(queue: Queue, is_administrator: bool) -> bool:
    """Return whether `take_next` can give a result now, without waiting for a disk read, pending
    drops or a handover.
    """
    if is_draining(queue) and not is_administrator:
        return False
    if not queue.has_unclaimed_messages():
        return True
    is_caught_up = _bring_next_to_head(queue, is_administrator)
    line = queue.first_line()
    if queue.watermark is not None and is_administrator and line.is_head_uncommitted():
        # Only administrative requests wait for a commit here. Clients wait in
        # sessions/queue_waits.py.
        return not queue.watermark.is_pending()
    # A tampered segment stops the queue indefinitely, so requests do not wait for it.
    is_stopped = line.backlog is not None and line.backlog.is_tampered()
    if not line.is_head_loaded():
        return is_caught_up and is_stopped
    return is_caught_up and (line.ready.count == 0 or line.is_head_within_horizon())


def _bring_next_to_head(queue: Queue, is_administrator: bool) -> bool:
    """Bring the message that `take_next` should return to the head of the ready list. Return False
    if that needs more than one turn.
    """
    groups = queue.find(MessageGroups)
    if groups is not None and not is_administrator:
        return groups.find_next()
    is_caught_up = queue.catch_up()
    while is_caught_up and restore_skipped(queue):
        is_caught_up = queue.catch_up()
    recall_task(queue)
    if groups is not None:
        groups.release_oldest()
    return is_caught_up


def take_next(queue: Queue, is_administrator: bool) -> QueueEntry | None:
    """Remove and return the next message for a get request, or None if there is none."""
    queue.touch()
    if queue.is_suspended or not queue.has_unclaimed_messages():
        return None
    must_search = queue.find(MessageGroups) is not None or queue.has_ready_aside()
    if must_search and not _bring_next_to_head(queue, is_administrator):
        return None
    line = queue.first_line()
    if line.ready.count == 0 or not line.is_head_loaded() or line.is_head_uncommitted():
        return None
    if not line.is_head_within_horizon():
        return None
    if queue.needs_message_checks and not _claim(queue, line.ready.head(), is_administrator):
        return None
    entry = line.ready.take()
    if queue.needs_message_checks:
        # Drop expired messages now, so that they are not included in the remaining count.
        queue.catch_up()
        queue.wake()
    return entry


def _claim(queue: Queue, entry: QueueEntry, is_administrator: bool) -> bool:
    """Count the first ready message against the queue's limits. Return whether they allow it."""
    schedule, groups = queue.find(Schedule), queue.find(MessageGroups)
    if schedule is not None and schedule.clear_head(entry.line):
        queue.wake()
        return False
    if is_administrator:
        if groups is not None:
            groups.acquire_slot(entry)
        return True
    is_deliverable = groups is None or groups.is_head_deliverable
    return is_deliverable and _start_delivery(queue.served(), entry, will_wait=False)


def _complete_gets(queue: Queue) -> None:
    """Complete each waiting get request that can now be answered, with a message or as empty."""
    waiting = queue.consumers.waiting_gets
    queue.consumers.waiting_gets = []
    for get in waiting:
        if not get.is_active():
            continue
        if get.can_complete(queue):
            get.complete()
        else:
            queue.consumers.waiting_gets.append(get)
