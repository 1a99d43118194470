"""Stores the transient messages that a queue held when it became a quorum queue or replicated.

From then on, the queue stores every new message itself. A backlog is stored over several batches.
"""

from typing import TYPE_CHECKING, Final, final, override

from mypy_extensions import i64

from amqbroker.queues.dead_letters.public import loading_dead_letters
from amqbroker.queues.entry import QueueEntry
from amqbroker.queues.queue import Queue
from amqbroker.queues.replication.transient_messages import store_transient
from amqbroker.queues.unacked import Holder
from amqbroker.runtime.scheduler import Budget, Job

if TYPE_CHECKING:
    from amqbroker.core.broker import Broker

# The bytes of transient messages that are added to one journal batch.
STORED_BYTES_PER_BATCH: Final = 16 * 1024 * 1024
# The work of examining a queue that has nothing to store.
QUEUE_COST: Final = 16


@final
class TransientStorage(Job):
    """The queues of this node that have yet to store their transient messages."""

    def __init__(self, broker: Broker) -> None:
        super().__init__(broker.scheduler.background)
        self._broker = broker
        self.queues: dict[int, Queue] = {}
        self._allowance: i64 = STORED_BYTES_PER_BATCH

    def add(self, queue: Queue) -> None:
        """Begin to store a queue's transient messages. A small backlog is stored at once."""
        if not self._store(queue):
            self.queues[queue.id] = queue

    def on_synced(self) -> None:
        """Continue after the journal has written a batch."""
        self._allowance = STORED_BYTES_PER_BATCH
        if self.queues:
            self.schedule()

    def finish(self) -> None:
        """Store all that remains, because the node stops."""
        while self.queues:
            self._allowance = STORED_BYTES_PER_BATCH
            self._continue()

    @override
    def step(self, budget: Budget) -> bool:
        while self.queues and self._allowance > 0:
            if not budget.take_one(QUEUE_COST):
                return True
            self._continue()
        return False

    def _continue(self) -> None:
        queue = next(iter(self.queues.values()))
        if self._store(queue):
            del self.queues[queue.id]

    def _store(self, queue: Queue) -> bool:
        """Store as much as the batch allows, and return whether nothing remains."""
        if queue.deleted or not queue.is_served() or queue.line.log is None:
            return True
        if self._allowance > 0:
            held = held_entries(self._broker, queue)
            self._allowance = store_transient(queue, held, self._allowance)
        return self._allowance > 0


def holders_of(broker: Broker, queue: Queue) -> list[Holder]:
    """Return at least those holders that have entries from `queue`."""
    channels: dict[Holder, None] = {}
    for consumer in queue.consumers.all:
        if (channel := consumer.holder()) is not None:
            channels[channel] = None
    held = [entry for each in channels for entry in each.held_entries()]
    if sum([entry.line.queue is queue for entry in held]) < queue.unacked_count:
        return broker.holders()
    holders: list[Holder] = [*channels, *broker.context.holders.external, *queue.waiting_lists()]
    holders.extend(broker.cleanup.dropped)
    letters = broker.dead_letters.unroutable.by_queue.get(queue.id)
    return holders if letters is None else [*holders, letters]


def held_entries(broker: Broker, queue: Queue) -> list[QueueEntry]:
    """Return the queue's messages that are neither ready, settled nor packed."""
    found = [
        entry
        for holder in holders_of(broker, queue)
        for entries in holder.held_slices()
        for entry in entries
        if entry.line.queue is queue
    ]
    found.extend([entry for entry in broker.dead_letters.entries() if entry.line.queue is queue])
    found.extend([entry for each in loading_dead_letters(queue) for entry in each])
    return found
