"""Commands that start a deletion of several turns, or must wait for one.

A command is checked once, before its job starts. It is repeated when the job
(core/topology/deletions.py) has ended, only to send the reply. The job continues if the channel
closes.
"""

from functools import partial
from typing import TYPE_CHECKING

from amqbroker.core.events.audit import DELETE_QUEUE
from amqbroker.core.topology.deletion_jobs import (
    DestinationDeletion,
    is_being_deleted,
    may_delete,
    pace_exchange_deletion,
    pace_queue_deletion,
)
from amqbroker.queues.queue import Queue
from amqbroker.runtime.scheduler import (
    MustWait,
)
from amqbroker.sessions.monitoring import events

if TYPE_CHECKING:
    from amqbroker.exchanges.base import Exchange
    from amqbroker.sessions.channel import Channel


def start_if_large(channel: Channel, target: Queue | Exchange, *, if_empty: bool = False) -> None:
    """Start a job and raise MustWait if `target` is too large to delete in one turn."""
    broker, vhost = channel.client.broker, channel.vhost
    if isinstance(target, Queue):
        job = pace_queue_deletion(broker, vhost, target, if_empty=if_empty)
    else:
        job = pace_exchange_deletion(broker, vhost, target)
    if job is not None:
        broker.cleanup.requested_deletions[id(channel)] = job
        broker.cleanup.call_when(job.has_ended, partial(_record_event, channel, job))
        raise MustWait(broker.cleanup.progressed)


def take_finished(channel: Channel) -> DestinationDeletion | None:
    """Return the finished job of a repeated command. Raise MustWait while the job runs.

    Return None if the command is new, or must start again because the controller has changed.
    """
    broker = channel.client.broker
    job = broker.cleanup.requested_deletions.get(id(channel))
    if job is None:
        return None
    if job.is_running:
        raise MustWait(broker.cleanup.progressed)
    del broker.cleanup.requested_deletions[id(channel)]
    return job if may_delete(broker) and not job.exists() else None


def wait_if_being_deleted(channel: Channel, target: Queue | Exchange) -> None:
    """Make a command wait until `target` is gone, if it is about to be deleted.

    That includes an exclusive queue whose connection has ended. An administrative command waits
    only for a job.
    """
    broker = channel.client.broker
    if is_being_deleted(broker, channel.vhost, target):
        channel.require_controller()
        raise MustWait(broker.cleanup.progressed)
    if isinstance(target, Queue) and channel.client.id != 0:
        if broker.cluster is not None and broker.cluster.is_being_deleted(target):
            # The controller may have started a job whose intent has not arrived yet.
            channel.require_controller()
        if _has_lost_owner(channel, target):
            raise MustWait(broker.cleanup.progressed)


def _has_lost_owner(channel: Channel, queue: Queue) -> bool:
    if queue.owner in (0, channel.client.id):
        return False
    broker = channel.client.broker
    owner = channel.client.registry.clients.get(queue.owner)
    return queue.owner in broker.cleanup.closed_owners or (
        owner is not None and owner.awaits_teardown()
    )


def _record_event(channel: Channel, job: DestinationDeletion) -> None:
    """Record a client's deletion in the event log, unless its job has given up."""
    if job.exists():
        return
    if isinstance(job.target, Queue):
        events.queue_removed(channel, DELETE_QUEUE, job.target, job.message_count)
    else:
        events.exchange_changed(channel, "delete_exchange", job.target, {})
