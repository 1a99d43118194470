"""Keeps Celery's tasks from running twice while a peer runs 0.9.

A leader of 0.9 requeues a node's deliveries as soon as that node is removed, and Celery forgets a
task only at a basic.cancel. On an unreplicated queue without groups, 0.9 also takes every claimed
delivery for a Celery task, and cancels a consumer that has lost one.

No other part of the cluster recognizes a framework. Delete this module, its callers and
`ChannelConsumer.has_tasks` when OLDEST_PEER_RELEASE becomes 10.
"""

from __future__ import annotations

from typing import Final, final

from amqbroker.cluster.clients.fates import REJOIN_S, ClientFates
from amqbroker.cluster.membership.election import FAILURE_TIMEOUT_S
from amqbroker.cluster.membership.nodes import Nodes
from amqbroker.core.broker import Broker
from amqbroker.message import ON_REMOTE_NODE
from amqbroker.queues.consumers import Consumer
from amqbroker.queues.entry import QueueEntry
from amqbroker.queues.frameworks import is_task, names_language
from amqbroker.queues.queue import Queue
from amqbroker.sessions.consume.consumer import ChannelConsumer
from amqbroker.sessions.remote import leader_changes

# The first release that reserves every delivery until the deadline.
DEADLINE_RELEASE: Final = 10


def is_older(nodes: Nodes, node: str) -> bool:
    return nodes.release_of(node) < DEADLINE_RELEASE


def claims_only_tasks(nodes: Nodes, node: str, queue: Queue) -> bool:
    """Return whether `node` takes every claimed delivery of a queue for a Celery task."""
    return _is_plain(queue) and is_older(nodes, node)


def note_delivery(consumer: Consumer, header: bytes) -> None:
    if isinstance(consumer, ChannelConsumer) and not consumer.has_tasks:
        consumer.has_tasks = is_task(header) and names_language(header)


def _is_plain(queue: Queue) -> bool:
    return queue.placement is None and queue.groups is None


def _cancel_workers(entries: list[QueueEntry]) -> None:
    """Cancel the Celery workers that hold any of these deliveries."""
    for consumer in {each.consumer: None for each in entries if each.file == ON_REMOTE_NODE}:
        if isinstance(consumer, ChannelConsumer) and leader_changes.is_wanted(consumer):
            # On other queues, 0.9 requires a control queue: any other consumer may ignore a cancel.
            hello = consumer.channel.client.hello
            has_control_queue = hello is not None and hello.worker_name != ""
            if consumer.has_tasks if _is_plain(consumer.queue) else has_control_queue:
                leader_changes.cancel(consumer)


@final
class OlderPeers:
    """Cancels the local workers whose tasks a leader of 0.9 has requeued."""

    def __init__(self, broker: Broker, nodes: Nodes, fates: ClientFates) -> None:
        self._broker = broker
        self._nodes = nodes
        self._fates = fates
        # The time of the last tick, and of the last one that ended a pause of this process.
        self._ticked_at = broker.now
        self._resumed_at = broker.now - REJOIN_S

    def tick(self, now: float) -> None:
        if now - self._ticked_at > FAILURE_TIMEOUT_S:
            self._resumed_at = now
        self._ticked_at = now

    def deliveries_revoked(self, node: str, entries: list[QueueEntry]) -> None:
        """Without a removal, a failover may have lost the task, so its worker must run it."""
        if self._fates.was_removed and is_older(self._nodes, node):
            _cancel_workers(entries)

    def cancel_stale_workers(self, node: str) -> None:
        """Cancel before a disconnected leader can, so that no worker runs a task and its copy."""
        nodes = self._nodes
        self.tick(self._broker.now)
        is_removed = nodes.is_member(node) and not nodes.is_member(nodes.own_id)
        has_paused = self._broker.now - self._resumed_at < REJOIN_S
        if (is_removed or has_paused) and is_older(nodes, node) and not nodes.is_up(node):
            for client in self._broker.local_clients():
                for channel in list(client.channels.values()):
                    held = [e for e in channel.held_entries() if e.line.queue.leader == node]
                    _cancel_workers([e for e in held if is_removed or _is_plain(e.line.queue)])
