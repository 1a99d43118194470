"""Deletions of queues and exchanges that have too many bindings to remove in one turn.

The command removes a batch of bindings, and is repeated in the next turn. If its channel closes
first, a background job finishes the deletion. Otherwise the queue or exchange would remain with
only some of its bindings.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, final

from amqbroker.core.audit import DELETE_QUEUE
from amqbroker.core.partitions import delete_exchange
from amqbroker.core.work import TurnExhausted, Work
from amqbroker.queues.queue import Queue
from amqbroker.sessions import audit

if TYPE_CHECKING:
    from amqbroker.exchanges.base import Exchange
    from amqbroker.sessions.channel import Channel


def reduce_bindings(channel: Channel, target: Queue | Exchange) -> None:
    """Remove a batch of bindings and raise TurnExhausted, unless one turn can delete `target`."""
    deletions = channel.client.broker.cleanup.partial_deletions
    deletion = PartialDeletion(channel, target)
    if deletion.unbind_batch():
        deletions[id(channel)] = deletion
        raise TurnExhausted
    deletions.pop(id(channel), None)


@final
class PartialDeletion(Work):
    """A job that finishes the deletion that a closed channel had begun."""

    def __init__(self, channel: Channel, target: Queue | Exchange) -> None:
        self._channel = channel
        self._target = target

    def unbind_batch(self) -> bool:
        """Remove one batch of bindings. Return False if the remainder fits into one turn."""
        vhost, target = self._channel.vhost, self._target
        if isinstance(target, Queue):
            return vhost.unbind_queue_batch(target)
        return vhost.unbind_exchange_batch(target)

    def resume(self) -> None:
        channel, target = self._channel, self._target
        broker, vhost = channel.client.broker, channel.vhost
        existing = vhost.queues if isinstance(target, Queue) else vhost.exchanges
        may_delete = broker.cluster is None or broker.cluster.is_controller()
        if existing.get(target.name) is not target or not may_delete:
            return
        if self.unbind_batch():
            broker.deferred_jobs.append(self)
        elif isinstance(target, Queue):
            target.catch_up()
            count, _ = broker.delete_queue(vhost, target)
            audit.queue_removed(channel, DELETE_QUEUE, target, count)
        else:
            delete_exchange(broker, vhost, target)
            audit.exchange_changed(channel, "delete_exchange", target, {})
