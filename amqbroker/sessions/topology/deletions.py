"""Commands that start a deletion of several turns (core/topology/deletions.py), or must wait for
one.

A command is checked once, before its job starts. It is then repeated in each turn only to see
whether the job has ended. The job continues if the channel closes.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, final

from amqbroker.core.cluster_api import require_controller
from amqbroker.core.events.audit import DELETE_QUEUE
from amqbroker.core.topology.deletion_jobs import (
    DestinationDeletion,
    is_being_deleted,
    may_delete,
    pace_exchange_deletion,
    pace_queue_deletion,
)
from amqbroker.queues.queue import Queue
from amqbroker.runtime.scheduler import TurnExhausted, Work
from amqbroker.sessions.monitoring import events

if TYPE_CHECKING:
    from amqbroker.exchanges.base import Exchange
    from amqbroker.sessions.channel import Channel


def start_if_large(channel: Channel, target: Queue | Exchange, *, if_empty: bool = False) -> None:
    """Start a job and raise TurnExhausted if `target` is too large to delete in one turn."""
    broker, vhost = channel.client.broker, channel.vhost
    if isinstance(target, Queue):
        job = pace_queue_deletion(broker, vhost, target, if_empty=if_empty)
    else:
        job = pace_exchange_deletion(broker, vhost, target)
    if job is not None:
        request = RequestedDeletion(channel, job)
        broker.cleanup.requested_deletions[id(channel)] = request
        request.resume()
        raise TurnExhausted


def take_finished(channel: Channel) -> DestinationDeletion | None:
    """Return the finished job of a repeated command. Raise TurnExhausted while the job runs.

    Return None if the command is new, or must start again because the controller has changed.
    """
    broker = channel.client.broker
    request = broker.cleanup.requested_deletions.get(id(channel))
    if not isinstance(request, RequestedDeletion):
        return None
    if request.job.is_running:
        raise TurnExhausted
    del broker.cleanup.requested_deletions[id(channel)]
    return request.job if may_delete(broker) and not request.job.exists() else None


def wait_if_being_deleted(channel: Channel, target: Queue | Exchange) -> None:
    """Make a command wait until `target` is gone, if it is about to be deleted.

    That includes an exclusive queue whose connection has ended. An administrative command waits
    only for a job.
    """
    broker = channel.client.broker
    if is_being_deleted(broker, channel.vhost, target):
        require_controller(broker.cluster)
        raise TurnExhausted
    if isinstance(target, Queue) and channel.client.id != 0:
        if broker.cluster is not None and broker.cluster.is_being_deleted(target):
            # The controller may have started a job whose intent has not arrived yet.
            require_controller(broker.cluster)
        if _has_lost_owner(channel, target):
            raise TurnExhausted


def _has_lost_owner(channel: Channel, queue: Queue) -> bool:
    if queue.owner in (0, channel.client.id):
        return False
    broker = channel.client.broker
    owner = broker.clients.get(queue.owner)
    return queue.owner in broker.cleanup.closed_owners or (
        owner is not None and owner.awaits_teardown()
    )


@final
class RequestedDeletion(Work):
    """A job that records a client's deletion in the event log once the deletion has finished."""

    def __init__(self, channel: Channel, job: DestinationDeletion) -> None:
        self._channel = channel
        self.job = job

    def resume(self) -> None:
        job, target = self.job, self.job.target
        if job.is_running:
            job.broker.deferred_jobs.append(self)
        elif job.exists():
            return
        elif isinstance(target, Queue):
            events.queue_removed(self._channel, DELETE_QUEUE, target, job.message_count)
        else:
            events.exchange_changed(self._channel, "delete_exchange", target, {})
