"""The states of a queue's messages, and statistics for each state.

Every message that a queue has accepted and not settled is in exactly one state:

- ready: waiting for a consumer.
- blocked: passed over because its group is at its limit (queues/waiting/groups.py).
- delayed: requeued and waiting for a retry (queues/waiting/retries.py).
- scheduled: waiting for the time in its header (queues/waiting/schedule.py).
- unacknowledged: held by a client, a lease or a move.
- dead_lettering: kept until its dead letter is safely stored in the target queue.

A message counts as ready until the queue tries to deliver it, even if its group is busy. Ages are
measured from when the message was enqueued. They are based on samples
(queues/statistics/arrivals.py), so they may be a few seconds too low.
"""

from __future__ import annotations

from math import inf
from typing import TYPE_CHECKING, Final

from mypy_extensions import i64

from amqbroker.queues.sorted_entries import SortedEntries
from amqbroker.queues.state_names import (
    BLOCKED,
    DEAD_LETTERING,
    DELAYED,
    READY,
    SCHEDULED,
    STATES,
    UNACKNOWLEDGED,
)
from amqbroker.queues.waiting_messages import WaitingMessages

if TYPE_CHECKING:
    from amqbroker.queues.line import Line
    from amqbroker.queues.queue import Queue
    from amqbroker.queues.unacked import Holder

# Larger than any count or index.
ALL: Final = (1 << 62) - 1


def count_in(queue: Queue, state: str) -> int:
    """Count the messages in this state."""
    if state == READY:
        return int(queue.ready_count()) - count_in(queue, BLOCKED)
    if state == UNACKNOWLEDGED:
        return int(queue.unacked_messages())
    if state == SCHEDULED:
        return int(queue.scheduled_count())
    if state != DEAD_LETTERING:
        waiting = _waiting_messages(queue, state)
        return 0 if waiting is None else int(waiting.entries.count)
    return _dead_lettering_count(queue)


def _dead_lettering_count(queue: Queue) -> int:
    count: i64 = 0
    for line in queue.lines():
        if line.dead_letters is not None:
            count += line.dead_letters.count
    return int(count)


def has_only_ready_messages(queue: Queue) -> bool:
    """Return whether all of the queue's messages, if it has any, are in the ready lists."""
    return (
        queue.unacked_count == 0
        and queue.retrying_count() == 0
        and queue.scheduled_count() == 0
        and not queue.has_ready_aside()
        and (queue.groups is None or queue.groups.entries.count == 0)
        and _dead_lettering_count(queue) == 0
    )


def held_count(queue: Queue) -> int:
    """Count the messages in all states."""
    return int(queue.waiting_count() + queue.unacked_messages()) + _dead_lettering_count(queue)


def is_empty(queue: Queue, own_deliveries: Holder | None = None) -> bool:
    """Return whether a deletion would destroy no message, as `if-empty` requires.

    Unacknowledged messages count, because their consumer may still fail. Those in `own_deliveries`
    do not, because the channel that holds them has asked for the deletion.
    """
    queue.catch_up()
    if queue.waiting_count() > 0 or has_waiting_dead_letters(queue):
        return False
    unacked = int(queue.unacked_messages())
    for holder in queue.context.holders.external:
        if not holder.awaits_consumer():
            unacked -= holder.count_in_flight(queue)
    if unacked > 0 and own_deliveries is not None:
        unacked -= len([each for each in own_deliveries.held_entries() if each.line.queue is queue])
    return unacked <= 0


def has_waiting_dead_letters(queue: Queue) -> bool:
    """Return whether deleting the queue could lose dead letters that it is meant to keep."""
    rules = queue.rules
    # Dead letters outlive the policy that named their exchange.
    may_wait = rules.keeps_dead_letters or rules.dead_letter_exchange is None
    may_wait = may_wait or queue.blocked_dead_letters() > 0
    return may_wait and count_in(queue, DEAD_LETTERING) > 0


def bytes_in(queue: Queue, state: str) -> int:
    """Return the total body size of the messages in this state."""
    if state == READY:
        return int(queue.ready_bytes()) - bytes_in(queue, BLOCKED)
    size: i64 = 0
    if state == UNACKNOWLEDGED:
        if queue.unacked_messages() > 0:
            for line in queue.lines():
                size += line.unacked_bytes
    elif state == DEAD_LETTERING:
        for line in queue.lines():
            size += line.dead_letter_bytes
    else:
        waiting = _waiting_messages(queue, state)
        size = 0 if waiting is None else waiting.body_bytes
        if state == SCHEDULED and queue.schedule is not None:
            size += queue.schedule.stub_bytes
    return int(size)


def oldest_age_s(queue: Queue, state: str) -> float:
    """Return the age of the oldest message in this state in seconds; 0 if there is none."""
    return max(0.0, queue.context.now - oldest_arrival(queue, state))


def oldest_ready_s(queue: Queue) -> float:
    """Return the age of the oldest message counted in `messages_ready`."""
    if queue.ready_count() == 0:
        return 0.0
    return max(oldest_age_s(queue, READY), oldest_age_s(queue, BLOCKED))


def oldest_arrival(queue: Queue, state: str) -> float:
    """Return a time by which the oldest message in this state had arrived; infinity if there is no
    such message, or no sample has seen it yet.
    """
    time = inf
    for line in queue.lines():
        index = _oldest_index(line, state)
        if index < line.next_index:
            time = min(time, waiting_since(line, index, state))
    return time


def waiting_since(line: Line, index: i64, state: str) -> float:
    """Return when a message arrived, or when it became due if it then began to wait."""
    schedule = line.queue.schedule
    if schedule is None or state not in (READY, BLOCKED):
        return line.arrivals.arrived_by(index)
    return schedule.waiting_since(line, index)


def reported_state(queue: Queue, state: str) -> str:
    """Return the state under which a search shows the queue's messages in this state."""
    return SCHEDULED if queue.is_delay_queue else state


def oldest_index(line: Line) -> i64:
    """Return an index that no message of the line, in any state, is below."""
    if has_only_ready_messages(line.queue):
        return line.first_index()
    oldest = line.next_index
    for state in STATES:
        oldest = min(oldest, _oldest_index(line, state))
    return oldest


def _oldest_index(line: Line, state: str) -> i64:
    """Return the lowest index among the line's messages in this state, or `line.next_index` if
    there are none.
    """
    if state == UNACKNOWLEDGED:
        return line.oldest_unacked_index if line.queue.unacked_messages() > 0 else line.next_index
    oldest = line.first_index() if state == READY else line.next_index
    lists = entry_lists(line.queue, state)
    if state == SCHEDULED and line.queue.schedule is not None:
        lists.append(line.queue.schedule.stubs)
    for entries in lists:
        entry = entries.first_from(line.id, 0)
        if entry is not None and entry.line is line:
            oldest = min(oldest, entry.index)
    return oldest


def _waiting_messages(queue: Queue, state: str) -> WaitingMessages | None:
    if state == READY:
        return queue.skipped
    if state == BLOCKED:
        return queue.groups
    if state == SCHEDULED:
        return queue.schedule
    assert state == DELAYED, state
    return queue.retries


def entry_lists(queue: Queue, state: str) -> list[SortedEntries]:
    """Return the sorted lists that hold a queue's entries in this state, excluding the ready
    lists.
    """
    if state == DEAD_LETTERING:
        return [line.dead_letters for line in queue.lines() if line.dead_letters is not None]
    waiting = _waiting_messages(queue, state)
    lists = [] if waiting is None else [waiting.entries]
    if state == READY and queue.schedule is not None:
        lists.append(queue.schedule.due_tasks.entries)
    return lists


def blocked_groups(queue: Queue, count_max: int) -> list[tuple[str, int]]:
    """Return the key and the blocked-message count of up to `count_max` groups, highest count
    first.
    """
    return [] if queue.groups is None else queue.groups.largest_groups(count_max)


def retry_now(queue: Queue) -> int:
    """End all retry delays, and return the number of messages affected. One batch of messages
    becomes ready immediately, and any others follow in the next few turns.
    """
    count = int(queue.retrying_count())
    retries = queue.retries
    if retries is not None:
        retries.make_all_due()
        retries.requeue_now()
    return count
