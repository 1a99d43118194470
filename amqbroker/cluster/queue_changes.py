"""Tells the components of the cluster when a queue is created, changed, placed or deleted."""

from typing import final, override

from mypy_extensions import i64

from amqbroker.cluster.clients.commit_requests import CommitChecks
from amqbroker.cluster.clients.fates import ClientFates
from amqbroker.cluster.clients.forwarding import Forwarding
from amqbroker.cluster.definitions.deletions import Deletions
from amqbroker.cluster.definitions.log import DefinitionLog
from amqbroker.cluster.leadership.failover import Failover
from amqbroker.cluster.replication.leader import QueueLeaders
from amqbroker.cluster.replication.node_loads import NodeLoads
from amqbroker.cluster.replication.planner import Placements
from amqbroker.cluster.replication.policies import configured_replicas
from amqbroker.cluster.replication.repair import Repairs
from amqbroker.core.broker import Broker
from amqbroker.core.cluster_api import (
    QueuesApi,
)
from amqbroker.message import Message
from amqbroker.queues.queue import Queue
from amqbroker.queues.replication.placement import Placement
from amqbroker.queues.rules.settings import Settings
from amqbroker.sessions.registry import registry_of


@final
class QueueChanges(QueuesApi):
    """Keeps this node's role in each queue in step with the queue's definition."""

    def __init__(
        self,
        broker: Broker,
        log: DefinitionLog,
        placements: Placements,
        node_loads: NodeLoads,
        queue_leaders: QueueLeaders,
        repairs: Repairs,
        failover: Failover,
        deletions: Deletions,
        fates: ClientFates,
        commit_checks: CommitChecks,
        forwarding: Forwarding,
        node_id: str,
    ) -> None:
        self._broker = broker
        self._log = log
        self._placements = placements
        self._node_loads = node_loads
        self._queue_leaders = queue_leaders
        self._repairs = repairs
        self._failover = failover
        self._deletions = deletions
        self._fates = fates
        self._commit_checks = commit_checks
        self._forwarding = forwarding
        self._node_id = node_id
        # True until this node has applied its first snapshot of the definitions.
        self.awaits_first_snapshot = True

    @override
    def assign_replicas(self, client_node: str, queue: Queue) -> None:
        """Choose the leader and replicas of a new queue. An unreplicated transient queue is led by
        the declaring client's node.
        """
        queue.leader = client_node
        if queue.durable or configured_replicas(self._broker, queue) is not None:
            queue.leader = self._placements.first_leader(queue, client_node)
        queue.placement = self._placements.initial_placement(queue, queue.leader)

    @override
    def queue_created(self, queue: Queue, from_snapshot: bool) -> None:
        """Set up this node's role in a new queue."""
        self._repairs.queue_created(queue, from_snapshot)
        if not queue.durable and queue.placement is None and queue.leader == self._node_id:
            # Delete a transient queue that has been orphaned. Either the queue belonged to this
            # node's previous process and no controller cleaned it up, or its owner disconnected
            # before the declaration was committed.
            is_stale = from_snapshot and self.awaits_first_snapshot
            owner = registry_of(self._broker).clients.get(queue.owner)
            if is_stale or (queue.owner != 0 and (owner is None or owner.vhost is None)):
                self._deletions.request(queue)
        self._node_loads.count(queue, 1)
        self._failover.queue_created(queue)

    @override
    def decided_settings(self, queue: Queue) -> Settings:
        """Return a queue's newest settings, even if they are not applied yet. Called only on the
        controller.
        """
        return self._placements.decided_settings(queue)

    @override
    def change_settings(self, queue: Queue, settings: Settings) -> None:
        """Replicate new settings for a queue to all nodes. Called only on the controller."""
        self._placements.change_settings(queue, settings)

    @override
    def place_queue(self, queue: Queue, leader: str, placement: Placement | None) -> None:
        """Apply the controller's placement decision for a queue."""
        if not self._log.is_committed() and placement is not None:
            # The previous controller's decision may be uncommitted, so it must be proposed again.
            self._placements.propose_again(queue, placement)
        else:
            self._node_loads.count(queue, -1)
            self._failover.apply_placement(queue, leader, placement)
            self._placements.forget_applied_decision(queue)
            self._broker.dead_letters.placement_changed(queue)
            self._node_loads.count(queue, 1)

    @override
    def rules_changed(self, queue: Queue) -> None:
        """Re-evaluate a queue's replication after a policy change."""
        self._placements.rules_changed(queue)
        led = self._queue_leaders.queues.get(queue.id)
        if led is not None:
            led.refresh()

    @override
    def queue_deleted(self, queue: Queue) -> None:
        """Remove a deleted queue from all cluster components."""
        self._broker.queues_by_id.pop(queue.id, None)
        self._node_loads.count(queue, -1)
        is_remote_change = self._broker.journal.is_applying_remote_changes()
        if is_remote_change and not self._deletions.is_pending(queue):
            self._fates.queue_deleted(queue)
        self._commit_checks.has_deletions = True
        self._forwarding.forget(queue)
        self._placements.forget(queue)
        self._failover.queue_deleted(queue)

    @override
    def forward(self, queue: Queue, message: Message, flags: i64) -> i64:
        """Forward a message that has no publisher, such as a dead letter."""
        return self._forwarding.publish(queue, message, flags, None, 0)
