"""Lets a non-durable queue be replicated like a durable one.

Its replicas store their messages in the journal, but its definition stays transient. A node that
restarts therefore drops its replica, and copies it again if the queue still exists.
"""

from typing import TYPE_CHECKING, Final

from amqbroker.queues.stored_state import load_state, save_state
from amqbroker.queues.waiting.schedule import Schedule

if TYPE_CHECKING:
    from amqbroker.queues.queue import Queue
    from amqbroker.store.journal.journal import Journal

# The state record of an auto-delete queue that has had a consumer.
CONSUMED_RECORD: Final = "consumed"


def open_logs(queue: Queue, journal: Journal) -> None:
    """Open the logs of a queue that may already have messages."""
    queue.open_log(journal)
    for line in queue.lines():
        log = line.log = line.log or journal.open_queue(line.id)
        if line.backlog is not None:
            log.backlog = line.backlog
            log.backlog.seal()
    if queue.consumers.had_consumer:
        record_consumer(queue)


def record_consumer(queue: Queue, cancels_on_failover: bool = False) -> None:
    """Note that a queue has had a consumer. Its next leader learns of it, unless the consumer
    expects to subscribe again after a failover.
    """
    queue.consumers.had_consumer = True
    if (schedule := queue.find(Schedule)) is not None:
        schedule.record_workers()
    if queue.auto_delete and not queue.durable:
        save_state(queue, CONSUMED_RECORD, b"" if cancels_on_failover else b"\1")


def forget_consumers(queue: Queue) -> None:
    """Keep an auto-delete queue until its next consumer has left."""
    queue.consumers.had_consumer = False
    save_state(queue, CONSUMED_RECORD, b"")


def was_consumed(queue: Queue) -> bool:
    return load_state(queue, CONSUMED_RECORD) != b""
