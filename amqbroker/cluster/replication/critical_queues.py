"""Finds the queues that would be affected if this node stopped, or if all other nodes stopped."""

from __future__ import annotations

from amqbroker.cluster.membership.nodes import Nodes
from amqbroker.cluster.replication.policies import required_in_sync
from amqbroker.core.broker import Broker
from amqbroker.queues.queue import Queue


def is_unreplicated(queue: Queue) -> bool:
    """Return whether a queue is durable, non-exclusive and not replicated."""
    placement = queue.placement
    return queue.durable and queue.owner == 0 and (placement is None or len(placement.replicas) < 2)


def queues_depending_on_node(broker: Broker, nodes: Nodes, *, can_change: bool) -> list[Queue]:
    """Return the durable queues that would refuse publishes or be unavailable if this node stopped.

    `can_change` is whether new leaders can be elected. If it is false, every queue with an in-sync
    replica on this node is included.
    """
    found: list[Queue] = []
    for queue in broker.queues_by_id.values():
        placement = queue.placement
        if queue.deleted:
            continue
        if placement is None:
            if queue.leader == nodes.own_id and is_unreplicated(queue):
                found.append(queue)
        elif nodes.own_id in placement.in_sync:
            remaining = [
                each for each in placement.in_sync if each != nodes.own_id and nodes.is_up(each)
            ]
            if not can_change or len(remaining) < required_in_sync(queue):
                found.append(queue)
    return found


def queues_needing_peers(broker: Broker, node: str) -> list[Queue]:
    """Return the queues with a replica on `node` that refuse publishes while no other node is
    running.
    """
    return [
        queue
        for queue in broker.queues_by_id.values()
        if queue.placement is not None
        and node in queue.placement.replicas
        and required_in_sync(queue) > 1
    ]
