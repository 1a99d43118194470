"""Postpones auto-delete and expiry while a queue's last consumer may be on a paused node."""

from __future__ import annotations

from typing import final

from amqbroker.cluster.membership.election import FAILURE_TIMEOUT_S
from amqbroker.cluster.membership.nodes import Nodes
from amqbroker.core.broker import Broker
from amqbroker.queues.queue import Queue
from amqbroker.queues.replication.placement import REMOTE_LEADER


@final
class SparedQueues:
    """The locally led queues that wait for the claims of awaited nodes (membership/absences.py)."""

    def __init__(self, broker: Broker, nodes: Nodes) -> None:
        self._broker = broker
        self._nodes = nodes
        self._queue_ids: dict[int, None] = {}
        # The time at which each of those nodes was last found to be awaited.
        self._awaited_at: dict[str, float] = {}

    def spare(self, queue: Queue) -> bool:
        """Keep a queue without consumers, unless its publishers could suffer. Return whether it is
        kept.
        """
        if queue.consumers.all or not (self._nodes.awaited and queue.ends_when_unused()):
            return False
        assert queue.vhost is not None, queue.name
        if not self._broker.vhosts[queue.vhost.name].may_linger(queue):
            return False
        if queue.idle_timeout is not None:
            queue.idle_timeout.cancel()
        self._queue_ids[queue.id] = None
        for node in self._nodes.awaited:
            self._awaited_at[node] = self._broker.now
        return True

    def tick(self, now: float) -> None:
        """Release the queues once each node is gone, or has had time for its claims."""
        broker, nodes = self._broker, self._nodes
        for node, awaited_at in list(self._awaited_at.items()):
            if node in nodes.awaited:
                self._awaited_at[node] = now
            elif not nodes.is_member(node) or now - awaited_at > FAILURE_TIMEOUT_S:
                del self._awaited_at[node]
        if self._awaited_at or not self._queue_ids:
            return
        for queue_id in nodes.pace.next_batch(self._queue_ids):
            del self._queue_ids[queue_id]
            queue = broker.queues_by_id.get(queue_id)
            if queue is not None and queue.role != REMOTE_LEADER and not queue.is_doomed:
                assert queue.vhost is not None, queue.name
                broker.start_expiry(broker.vhosts[queue.vhost.name], queue)
                broker.on_consumer_removed(broker.vhosts[queue.vhost.name], queue)
