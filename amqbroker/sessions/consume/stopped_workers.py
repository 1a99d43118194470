"""Counts no attempt for the tasks that a stopped Celery worker returns, as in a deployment.

Such a worker cancels its consumers before it disconnects, which a crashed worker does not. The
tasks that it has prefetched then cost no attempt. Celery also stops in this way after an
unrecoverable error, so a task gets only a few free returns, and a delivery limit still ends a crash
loop.
"""

from typing import TYPE_CHECKING, Final

from amqbroker.queues.entry import QueueEntry
from amqbroker.queues.frameworks import eta_of, is_task
from amqbroker.queues.header_times import NO_TIME

if TYPE_CHECKING:
    from amqbroker.sessions.client import Client

FREE_RETURNS_MAX: Final = 10
# The number of tasks whose free returns a node remembers.
TASKS_MAX: Final = 4_096


def take_free_return(client: Client, entry: QueueEntry) -> bool:
    """Return whether a delivery of a channel that has closed without consumers costs no attempt."""
    if not entry.line.queue.rules.counts_deliveries or not _is_workers_task(client, entry):
        return False
    counts, key = client.broker.cleanup.free_returns, (int(entry.queue_id), int(entry.index))
    count = counts[key] = counts.pop(key, 0) + 1
    if len(counts) > TASKS_MAX:
        del counts[next(iter(counts))]
    return count <= FREE_RETURNS_MAX


def _is_workers_task(client: Client, entry: QueueEntry) -> bool:
    if client.hello is not None and client.hello.worker_name:
        return True
    if entry.consumer is None:
        return False
    message = entry.message
    return eta_of(message) != NO_TIME if message.is_evicted() else is_task(message.header)
