"""Get requests, which take one message from a queue without a consumer.

A request is served after the queue's consumers have taken what they can. It may have to wait for a
disk read or for pending drops (`WaitingGet`). An administrator's request ignores rate limits and
the limits of message groups.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from amqbroker.queues.entry import QueueEntry
    from amqbroker.queues.queue import Queue


def is_head_known(queue: Queue, is_administrator: bool) -> bool:
    """Return whether `take_next` can give a result now, without waiting for a disk read, pending
    drops or a handover.
    """
    if queue.is_draining_dead_letters() and not is_administrator:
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
    return is_caught_up and (is_stopped or line.is_head_loaded())


def _bring_next_to_head(queue: Queue, is_administrator: bool) -> bool:
    """Bring the message that `take_next` should return to the head of the ready list. Return False
    if that needs more than one turn.
    """
    groups = queue.groups
    if groups is not None and not is_administrator:
        return groups.find_next()
    is_caught_up = queue.catch_up()
    while is_caught_up and queue.restore_skipped():
        is_caught_up = queue.catch_up()
    if groups is not None:
        groups.release_oldest()
    return is_caught_up


def take_next(queue: Queue, is_administrator: bool) -> QueueEntry | None:
    """Remove and return the next message for a get request, or None if there is none."""
    queue.touch()
    if queue.is_suspended or not queue.has_unclaimed_messages():
        return None
    groups = queue.groups
    if (groups is not None or queue.skipped is not None) and not _bring_next_to_head(
        queue, is_administrator
    ):
        return None
    line = queue.first_line()
    if line.ready.count == 0 or not line.is_head_loaded() or line.is_head_uncommitted():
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
    groups = queue.groups
    if is_administrator:
        if groups is not None:
            groups.acquire_slot(entry)
        return True
    is_deliverable = groups is None or groups.is_head_deliverable
    return is_deliverable and queue.start_delivery(entry, will_wait=False)


def deliver_with_gets(queue: Queue) -> bool:
    """Run the scheduled delivery pass of a queue with waiting get requests. Return whether work
    remains for the next turn.
    """
    _complete_gets(queue)
    if queue.deliver():
        return True
    pruner = queue.pruner
    if queue.consumers.awaited_requeues == 0 and (pruner is None or not pruner.is_stalled()):
        # Nothing else will wake the queue, although the pass may have made the head known. A
        # request that still needs work wakes the queue itself.
        _complete_gets(queue)
    return False


def _complete_gets(queue: Queue) -> None:
    """Complete each waiting get request that can now be answered, with a message or as
    empty.
    """
    waiting = queue.consumers.waiting_gets
    queue.consumers.waiting_gets = []
    for get in waiting:
        if not get.is_active():
            continue
        if get.can_complete(queue):
            get.complete()
        else:
            queue.consumers.waiting_gets.append(get)
