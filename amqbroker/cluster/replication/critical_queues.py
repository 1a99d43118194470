"""Finds the queues that depend on one node, or on the nodes that it would go on without."""

from __future__ import annotations

from amqbroker.cluster.membership.nodes import Nodes
from amqbroker.cluster.replication.policies import needed_in_sync
from amqbroker.core.broker import Broker
from amqbroker.queues.queue import Queue


def has_one_copy(queue: Queue) -> bool:
    """Whether a queue is meant to outlive its node's process, and is not replicated."""
    placement = queue.placement
    return queue.durable and queue.owner == 0 and (placement is None or len(placement.copies) < 2)


def endangered_queues(broker: Broker, nodes: Nodes, *, can_change: bool) -> list[Queue]:
    """The durable queues that would refuse publishes, or be unavailable, if this node stopped.
    Unless leaders `can_change`, these are all that it has."""
    found: list[Queue] = []
    for queue in broker.queues_by_id.values():
        placement = queue.placement
        if queue.deleted:
            continue
        if placement is None:
            if queue.leader == nodes.own_id and has_one_copy(queue):
                found.append(queue)
        elif nodes.own_id in placement.in_sync:
            left = [
                each for each in placement.in_sync if each != nodes.own_id and nodes.is_up(each)
            ]
            if not can_change or len(left) < needed_in_sync(queue):
                found.append(queue)
    return found


def refusing_alone(broker: Broker, node: str) -> list[Queue]:
    """The queues with a copy on this node that refuse publishes while no other node runs."""
    return [
        queue
        for queue in broker.queues_by_id.values()
        if queue.placement is not None
        and node in queue.placement.copies
        and needed_in_sync(queue) > 1
    ]
