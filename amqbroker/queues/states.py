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

from math import inf
from typing import TYPE_CHECKING, Final

from mypy_extensions import i64

from amqbroker.queues.sorted_entries import SortedEntries
from amqbroker.queues.state_names import (
    BLOCKED,
    DEAD_LETTERING,
    READY,
    SCHEDULED,
    STATES,
    UNACKNOWLEDGED,
)

if TYPE_CHECKING:
    from amqbroker.queues.line import Line
    from amqbroker.queues.queue import Queue

# Larger than any count or index.
ALL: Final = (1 << 62) - 1


def count_in(queue: Queue, state: str) -> int:
    """Count the messages in this state."""
    if state == READY:
        return int(queue.ready_count()) - count_in(queue, BLOCKED)
    if state == UNACKNOWLEDGED:
        return int(queue.unacked_messages())
    if state == DEAD_LETTERING:
        return _dead_lettering_count(queue)
    count: i64 = 0
    for waiting in queue.waiting_lists():
        count += waiting.count() if waiting.state == state else 0
    return int(count)


def _dead_lettering_count(queue: Queue) -> int:
    count: i64 = 0
    for line in queue.lines():
        if line.dead_letters is not None:
            count += line.dead_letters.count
    return int(count)


def has_only_ready_messages(queue: Queue) -> bool:
    """Return whether all of the queue's messages, if it has any, are in the ready lists."""
    for waiting in queue.waiting_lists():
        if waiting.count() > 0:
            return False
    return queue.unacked_count == 0 and _dead_lettering_count(queue) == 0


def held_count(queue: Queue) -> int:
    """Count the messages in all states."""
    count = queue.unacked_messages() + queue.usage().messages
    for line in queue.lines():
        count += line.ready.count
    return int(count)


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
        for waiting in queue.waiting_lists():
            size += waiting.total_bytes() if waiting.state == state else 0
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
    schedule = line.queue.waiting_in(SCHEDULED)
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
    waiting = [each for each in line.queue.waiting_lists() if each.state == state]
    lists = [entries for each in waiting for entries in each.sorted_lists()]
    for entries in entry_lists(line.queue, state) if state == DEAD_LETTERING else lists:
        entry = entries.first_from(line.id, 0)
        if entry is not None and entry.line is line:
            oldest = min(oldest, entry.index)
    return oldest


def entry_lists(queue: Queue, state: str) -> list[SortedEntries]:
    """Return the sorted lists that hold a queue's entries in this state, excluding the ready
    lists.
    """
    if state == DEAD_LETTERING:
        return [line.dead_letters for line in queue.lines() if line.dead_letters is not None]
    return [each.entries for each in queue.waiting_lists() if each.state == state]
