"""Finds the replicas on this node that are still catching up with their leaders."""

from __future__ import annotations

from amqbroker.cluster.membership.nodes import Nodes
from amqbroker.cluster.replication.policies import configured_replicas
from amqbroker.cluster.replication.spread import movable_count
from amqbroker.core.broker import Broker
from amqbroker.queues.queue import Queue


def lagging_queues(broker: Broker, nodes: Nodes) -> list[Queue]:
    """Return the queues whose local replica is not in sync or is about to be created.

    Queues without a running in-sync replica are omitted, because there is nothing to catch up from.
    So are queues that have all their replicas elsewhere, and are only moving one here.
    """
    found: list[Queue] = []
    for queue in broker.queues_by_id.values():
        placement = queue.placement
        if queue.deleted or placement is None or nodes.own_id in placement.in_sync:
            continue
        running = len([node for node in placement.in_sync if nodes.is_up(node)])
        if running == 0 or 0 < movable_count(broker, queue) <= running:
            continue
        if nodes.own_id in placement.replicas or _needs_replica(broker, nodes, queue):
            found.append(queue)
    return found


def _needs_replica(broker: Broker, nodes: Nodes, queue: Queue) -> bool:
    """Return whether the queue's configuration calls for another replica that could be placed on
    this node.
    """
    spec, placement = configured_replicas(broker, queue), queue.placement
    if spec is None or placement is None:
        return False
    if spec.names:
        return nodes.matches_any_name(nodes.own_id, spec.names)
    return spec.count == 0 or len(placement.replicas) < spec.count
