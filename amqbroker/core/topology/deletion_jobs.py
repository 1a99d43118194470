"""The job that deletes a queue or an exchange in several turns (see deletions.py).

The conditions of a queue's deletion are checked once, before its job starts. They remain true,
because new consumers wait for the job, and a queue that must be empty refuses messages.
"""

from typing import TYPE_CHECKING, Final, final, override

from amqbroker.core.events.audit import BROKER, DELETE_QUEUE
from amqbroker.core.names import exchange_resource, queue_resource
from amqbroker.core.topology.partitions import partitions_of
from amqbroker.core.vhost import UNBIND_COST, VirtualHost
from amqbroker.exchanges.base import EXCHANGE, QUEUE, Destination, Exchange
from amqbroker.queues.queue import Queue
from amqbroker.runtime.scheduler import (
    Budget,
    Job,
)

if TYPE_CHECKING:
    from amqbroker.core.broker import Broker

# The work of deleting a partition, which is empty.
PARTITION_COST: Final = 16
# The work of cancelling a consumer.
CANCEL_COST: Final = 2


def may_delete(broker: Broker) -> bool:
    """Return whether this node is a single broker or the controller."""
    return broker.cluster is None or broker.cluster.is_controller()


class Deletion(Job):
    """A job that runs until its object is gone, or this node is no longer the controller."""

    def __init__(self, broker: Broker, vhost: VirtualHost) -> None:
        super().__init__(broker.scheduler.background)
        self.broker = broker
        self.vhost = vhost
        self.is_running = True

    def begin(self) -> None:
        """Run the job in the background."""
        self.schedule()

    @override
    def step(self, budget: Budget) -> bool:
        if may_delete(self.broker) and self.exists():
            self.delete_some(budget)
        self.is_running = may_delete(self.broker) and self.exists()
        if not self.is_running:
            self.broker.cleanup.progressed.notify()
        return self.is_running

    def has_ended(self) -> bool:
        return not self.is_running

    def exists(self) -> bool:
        """Return whether the object still exists. A new object with its name does not count."""
        raise NotImplementedError

    def delete_some(self, budget: Budget) -> None:
        """Perform part of the deletion."""
        raise NotImplementedError

    def describe(self) -> str:
        """Return the object's kind and name, for the log."""
        raise NotImplementedError


@final
class DestinationDeletion(Deletion):
    """A job that removes the bindings and consumers of a queue or exchange, and then deletes it."""

    def __init__(
        self, broker: Broker, vhost: VirtualHost, target: Queue | Exchange, reason: str = ""
    ) -> None:
        super().__init__(broker, vhost)
        self.target = target
        self._destination = destination_of(target)
        # The number of messages that were deleted with the queue.
        self.message_count = 0
        # Why the broker itself deletes the queue, for the event log. Empty if it was asked to.
        self._reason = reason

    @override
    def begin(self) -> None:
        self.broker.cleanup.running_deletions[id(self.target)] = self
        super().begin()

    @override
    def step(self, budget: Budget) -> bool:
        if not super().step(budget):
            self.broker.cleanup.running_deletions.pop(id(self.target), None)
        return self.is_running

    def record_intent(self) -> None:
        intended = self.vhost.deletion_intents.targets
        if self._destination not in intended:
            intended[self._destination] = None
            self.vhost.store_definition()

    @override
    def exists(self) -> bool:
        return find_target(self.vhost, self._destination) is self.target

    @override
    def delete_some(self, budget: Budget) -> None:
        broker, vhost, target = self.broker, self.vhost, self.target
        self.record_intent()
        if isinstance(target, Queue):
            if _has_many_consumers(broker, target):
                target.consumers.cancel_newest(budget.take(len(target.consumers.all), CANCEL_COST))
            elif not vhost.unbind_queue_batch(target, budget):
                self.message_count, _ = broker.delete_queue(vhost, target)
                if self._reason:
                    broker.events.record_removal(
                        DELETE_QUEUE, BROKER, vhost.name, target, self.message_count, self._reason
                    )
        elif not vhost.unbind_exchange_batch(target, budget) and self._delete_partitions(
            target, budget
        ):
            budget.charge(UNBIND_COST * target.binding_count())
            vhost.remove_exchange(target)

    def _delete_partitions(self, exchange: Exchange, budget: Budget) -> bool:
        """Delete one batch of partitions, and return whether the exchange fits into it too."""
        for queue in partitions_of(self.vhost, exchange):
            if budget.is_spent() or self.vhost.unbind_queue_batch(queue, budget):
                return False
            budget.charge(UNBIND_COST * _partition_work(self.vhost, queue))
            self.broker.delete_queue(self.vhost, queue)
        return True

    @override
    def describe(self) -> str:
        if isinstance(self.target, Queue):
            return queue_resource(self.target.name, self.vhost.name)
        return exchange_resource(self.target.name, self.vhost.name)


def start_deletion(
    broker: Broker, vhost: VirtualHost, target: Queue | Exchange, reason: str = ""
) -> DestinationDeletion:
    """Record the intent to delete `target` and schedule its job, or return the running job."""
    job = broker.cleanup.running_deletions.get(id(target))
    if job is not None:
        return job
    started = DestinationDeletion(broker, vhost, target, reason)
    started.record_intent()
    started.begin()
    return started


def pace_queue_deletion(
    broker: Broker, vhost: VirtualHost, queue: Queue, *, if_empty: bool = False, reason: str = ""
) -> DestinationDeletion | None:
    """Return the job that deletes a queue with many bindings or consumers, starting it if needed.

    Return None if the caller must use `Broker.delete_queue` instead.
    """
    if not may_delete(broker):
        return None
    if not is_being_deleted(broker, vhost, queue):
        has_many_bindings = vhost.binding_count_of(queue) > broker.budget.share(UNBIND_COST)
        is_large = has_many_bindings or _has_many_consumers(broker, queue)
        if not is_large:
            return None
        if if_empty and broker.cluster is not None:
            # A new leader would not know that the queue is closed, and would confirm messages.
            return None
    if if_empty and broker.cluster is None:
        queue.set_closed(True)
    return start_deletion(broker, vhost, queue, reason)


def pace_exchange_deletion(
    broker: Broker, vhost: VirtualHost, exchange: Exchange
) -> DestinationDeletion | None:
    """Return the job that deletes a large exchange, starting it if necessary.

    Return None if the caller must use `delete_exchange` instead.
    """
    if not may_delete(broker):
        return None
    work = exchange.binding_count() + vhost.binding_count_to(destination_of(exchange))
    work += sum([_partition_work(vhost, queue) for queue in partitions_of(vhost, exchange)])
    return (
        start_deletion(broker, vhost, exchange) if work > broker.budget.share(UNBIND_COST) else None
    )


def _has_many_consumers(broker: Broker, queue: Queue) -> bool:
    """Return whether to cancel consumers in batches. A cluster's controller may not have them."""
    return broker.cluster is None and len(queue.consumers.all) > broker.budget.share(CANCEL_COST)


def _partition_work(vhost: VirtualHost, queue: Queue) -> int:
    """Estimate the cost of deleting a partition, in units of removing a binding."""
    return PARTITION_COST + vhost.binding_count_of(queue) + len(queue.consumers.all)


def is_being_deleted(broker: Broker, vhost: VirtualHost, target: Queue | Exchange) -> bool:
    """Return whether a job on this node or on the controller is deleting `target`."""
    intended = vhost.deletion_intents.targets
    if intended and destination_of(target) in intended:
        return True
    return id(target) in broker.cleanup.running_deletions


def destination_of(target: Queue | Exchange) -> Destination:
    return Destination(QUEUE if isinstance(target, Queue) else EXCHANGE, target.name)


def find_target(vhost: VirtualHost, destination: Destination) -> Queue | Exchange | None:
    if destination.kind == QUEUE:
        return vhost.queues.get(destination.name)
    return vhost.exchanges.get(destination.name)
