"""The states of a queue's messages, with the figures of each state.

Every message that a queue has accepted and not settled is in exactly one of them:

- ready: it waits for a consumer.
- blocked: the queue has passed over it, because its group is at its limit (groups.py).
- delayed: it was returned, and waits for its next attempt (retries.py).
- unacknowledged: a client, a lease or a move has it.
- dead_lettering: it stays until its dead letter is safe in the next queue.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from amqbroker.queues.entry import QueueEntry
    from amqbroker.queues.queue import Queue

READY: Final = "ready"
BLOCKED: Final = "blocked"
DELAYED: Final = "delayed"
UNACKNOWLEDGED: Final = "unacknowledged"
DEAD_LETTERING: Final = "dead_lettering"
STATES: Final = (READY, BLOCKED, DELAYED, UNACKNOWLEDGED, DEAD_LETTERING)


def count_in(queue: Queue, state: str) -> int:
    """Count the messages in this state."""
    if state == READY:
        return int(queue.ready_count()) - count_in(queue, BLOCKED)
    if state == BLOCKED:
        return 0 if queue.groups is None else int(queue.groups.parked_count)
    if state == DELAYED:
        return int(queue.retrying_count())
    if state == UNACKNOWLEDGED:
        return int(queue.unacked_count)
    assert state == DEAD_LETTERING, state
    return int(queue.dying + queue.held)


def bytes_in(queue: Queue, state: str) -> int:
    """Add up the body sizes of the messages in this state."""
    if state == READY:
        return int(queue.ready_bytes()) - bytes_in(queue, BLOCKED)
    return sum([int(entry.message.body_bytes()) for entry in entries_in(queue, state)])


def oldest_s(queue: Queue, state: str) -> float:
    """Return the seconds since the oldest message in this state entered the queue; 0 if there is
    none."""
    now = queue.turn.now
    if state == READY:
        return max([line.arrivals.age(now, line.first_index()) for line in queue.lines()])
    ages = [entry.line.arrivals.age(now, entry.index) for entry in entries_in(queue, state)]
    return max(ages, default=0.0)


def entries_in(queue: Queue, state: str) -> list[QueueEntry]:
    """List the messages in a state other than ready."""
    if state == BLOCKED and queue.groups is not None:
        return queue.groups.held()
    if state == DELAYED and queue.retries is not None:
        return queue.retries.held()
    return []


def blocked_groups(queue: Queue, count_max: int) -> list[tuple[str, int]]:
    """List the groups with blocked messages, the largest first: key and number of messages."""
    return [] if queue.groups is None else queue.groups.largest(count_max)


def retry_now(queue: Queue) -> int:
    """End the delay of all delayed messages, and return their number."""
    count = int(queue.retrying_count())
    if queue.retries is not None:
        queue.retries.end()
    return count
