"""Cleanup jobs for closed channels and connections, which may span several turns."""

from typing import TYPE_CHECKING, Final, final, override

from amqbroker.message import ON_REMOTE_NODE
from amqbroker.queues.consumers import REFERENCES_PER_CONSUMER
from amqbroker.runtime.scheduler import (
    Budget,
    Job,
    TurnExhausted,
)
from amqbroker.sessions.consume.settling import SETTLE_BATCH_SIZE
from amqbroker.sessions.consume.stopped_workers import take_free_return
from amqbroker.sessions.transactions.tx_methods import apply_commit

if TYPE_CHECKING:
    from amqbroker.core.broker import Broker
    from amqbroker.core.vhost import VirtualHost
    from amqbroker.queues.consumers import Consumers
    from amqbroker.queues.queue import Queue
    from amqbroker.sessions.channel import Channel
    from amqbroker.sessions.consume.consumer import ChannelConsumer

# The work of updating a queue that has lost a consumer.
LEFT_QUEUE_COST: Final = 2
# Requeue jobs divide a share into at most this many batches, so that none is inefficiently small.
SHARING_JOBS_MAX: Final = 128


@final
class RequeueJob(Job):
    """A job that requeues the unacknowledged deliveries of a closed channel.

    If a commit is in progress, the job finishes the commit first. If the transaction's publishes
    are not yet durable across the cluster, the deliveries that it would have settled are requeued
    too. Before that, it updates `left_queues`, which have each lost a consumer of the channel.

    If the job takes several turns, its queues deliver nothing meanwhile. Newer messages would
    otherwise reach a consumer before the requeued ones.

    Several jobs take turns in small batches. The messages of channels that shared a queue then
    return roughly in index order, which is cheaper than interleaving one channel after another.
    """

    def __init__(
        self, channel: Channel, consumers: list[ChannelConsumer], left_queues: list[Queue]
    ) -> None:
        super().__init__(channel.client.broker.scheduler.requeues)
        self._channel = channel
        self._is_attempt = not channel.client.is_dismissed
        self._had_consumers = bool(consumers)
        self._consumers = consumers
        self._left_queues = left_queues
        # The waiting queues. Each is paired with its `consumers`, which a leader change replaces.
        self._waiting: list[tuple[Queue, Consumers]] = []

    @override
    def step(self, budget: Budget) -> bool:
        channel = self._channel
        broker = channel.client.broker
        try:
            self._update_left_queues(budget)
            if channel.transaction is not None:
                if not apply_commit(channel, channel.transaction):
                    channel.roll_back(channel.transaction)
                channel.transaction = None
        except TurnExhausted:
            pass
        else:
            self._requeue_some(budget)
        if channel.transaction is not None:
            # An atomic commit delays all journal writes, so it must not wait for other channels.
            self.phase = broker.scheduler.commands
        elif self._left_queues or channel.unacked.count > 0:
            self.phase = broker.scheduler.requeues
        else:
            channel.client.registry.closing_channels.pop(id(channel), None)
            self._resume_queues()
            broker.cleanup.progressed.notify()
            return False
        if id(channel) not in channel.client.registry.closing_channels:
            channel.client.registry.closing_channels[id(channel)] = channel
            self._hold_back_queues()
            # Release the consumers now, or their deleted queues would all be freed in one turn.
            consumers, self._consumers = self._consumers, []
            references = len(consumers) * REFERENCES_PER_CONSUMER
            broker.context.disposal.add(consumers, references)
        return True

    def _requeue_some(self, budget: Budget) -> None:
        channel = self._channel
        broker = channel.client.broker
        other_jobs = broker.scheduler.requeues.count
        is_new = id(channel) not in channel.client.registry.closing_channels
        batch_size = min(budget.share(), SETTLE_BATCH_SIZE)
        if other_jobs == 0 or (is_new and channel.unacked.count <= batch_size):
            while channel.unacked.count > 0 and not budget.is_spent():
                self._requeue(batch_size)
        elif not is_new:
            self._requeue(max(budget.share() // min(other_jobs + 1, SHARING_JOBS_MAX), 1))

    def _requeue(self, count_max: int) -> None:
        entries = self._channel.unacked.take_first(count_max)
        local = [entry for entry in entries if entry.file != ON_REMOTE_NODE]
        if self._is_attempt and not self._had_consumers:
            free = {each: None for each in local if take_free_return(self._channel.client, each)}
            self._channel.requeue(list(free), False, False)
            local = [each for each in local if each not in free]
        self._channel.requeue(local, self._is_attempt, self._is_attempt)

    def _source_queues(self) -> list[Queue]:
        """Return the queues of the remaining deliveries. The channel's consumers usually account
        for all of them, which spares a visit to each.
        """
        channel = self._channel
        busy = [consumer for consumer in self._consumers if consumer.unacked > 0]
        count = sum([consumer.unacked for consumer in busy])
        if channel.transaction is None and count == channel.unacked.count:
            return list({consumer.queue: None for consumer in busy})
        return channel.unacked.queues()

    def _hold_back_queues(self) -> None:
        for queue in self._source_queues():
            if queue.is_served() and not queue.type.has_independent_consumers:
                queue.consumers.awaited_requeues += 1
                self._waiting.append((queue, queue.consumers))

    def _resume_queues(self) -> None:
        for queue, consumers in self._waiting:
            consumers.awaited_requeues -= 1
            if not queue.deleted:
                queue.wake()

    def _update_left_queues(self, budget: Budget) -> None:
        broker = self._channel.client.broker
        while self._left_queues:
            if not budget.take_one(LEFT_QUEUE_COST):
                raise TurnExhausted
            broker.on_consumer_removed(self._channel.vhost, self._left_queues.pop())


@final
class ExclusiveQueueCleanup(Job):
    """A job that deletes the exclusive queues of a closed connection.

    `queues` holds the queues still to delete, and `position` is the journal position at which the
    deletions so far are durable.
    """

    def __init__(self, broker: Broker, vhost: VirtualHost, owner: int) -> None:
        super().__init__(broker.scheduler.commands)
        self._broker = broker
        self._vhost = vhost
        self._owner = owner
        self.position = 0
        self.queues = list(broker.exclusive_queues.get(owner, {}).values())
        self.queues.reverse()

    @override
    def step(self, budget: Budget) -> bool:
        self._delete_some(budget)
        cleanup = self._broker.cleanup
        if self.queues:
            cleanup.closed_owners[self._owner] = None
            return self.awaited_signal is None
        cleanup.closed_owners.pop(self._owner, None)
        cleanup.progressed.notify()
        return False

    def _delete_some(self, budget: Budget) -> None:
        while self.queues and not budget.is_spent():
            queue = self.queues[-1]
            if (
                queue.consumers.awaited_requeues > 0
                and queue.rules.dead_letter_exchange is not None
            ):
                # The deletion would drop the messages that the requeue must dead-letter.
                self.wait_for(self._broker.cleanup.progressed)
                return
            cluster = self._broker.cluster
            may_unbind = not queue.deleted and (cluster is None or cluster.is_controller())
            if may_unbind and self._vhost.unbind_queue_batch(queue, budget):
                return
            self.queues.pop()
            if not queue.deleted:
                # Requeued messages may have expired; dead-letter them before deleting the queue.
                queue.catch_up()
                queue.ledger.ending = "its connection closed"
                _, position = self._broker.delete_queue(self._vhost, queue)
                self.position = max(self.position, position)
