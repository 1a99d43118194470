"""The names of the cluster nodes that hold a queue's replicas.

RabbitMQ's terms depend on the queue type: a classic queue has a master and slaves, while a quorum
queue has members, one of which is the leader.
"""

from amqbroker.core.broker import Broker
from amqbroker.queues.queue import Queue


def leader_of(broker: Broker, queue: Queue) -> str:
    """Return the name of the node that leads the queue."""
    if broker.cluster is None or queue.is_served():
        return broker.name
    return broker.cluster.name_of(queue.leader)


def in_sync_nodes(broker: Broker, queue: Queue) -> list[str]:
    """Return the nodes whose replicas of the queue are in sync."""
    return _names(broker, in_sync_ids(broker, queue))


def members(broker: Broker, queue: Queue) -> list[str]:
    """Return the members of a quorum queue; empty for other queue types."""
    if not queue.type.has_members:
        return []
    if queue.placement is None:
        return [leader_of(broker, queue)]
    return _names(broker, queue.placement.replicas)


def online_members(broker: Broker, queue: Queue) -> list[str]:
    """Return the members of a quorum queue that are running."""
    cluster = broker.cluster
    if cluster is None or queue.placement is None or not queue.type.has_members:
        return members(broker, queue)
    return _names(broker, [node for node in queue.placement.replicas if cluster.is_up(node)])


def mirrors(broker: Broker, queue: Queue) -> list[str]:
    """Return the running nodes that are assigned to mirror a classic queue."""
    return _names(broker, _mirrors(broker, queue))


def mirrors_in_sync(broker: Broker, queue: Queue) -> list[str]:
    """Return the mirrors of a classic queue that are in sync."""
    known = in_sync_ids(broker, queue)
    return _names(broker, [node for node in _mirrors(broker, queue) if node in known])


def in_sync_ids(broker: Broker, queue: Queue) -> list[str]:
    """Return the ids of the in-sync replicas, without one that its leader bypasses."""
    cluster = broker.cluster
    return [] if cluster is None or queue.placement is None else cluster.holders(queue)


def _mirrors(broker: Broker, queue: Queue) -> list[str]:
    cluster, placement = broker.cluster, queue.placement
    if cluster is None or placement is None or queue.type.has_members:
        return []
    return [node for node in placement.replicas if node != placement.leader and cluster.is_up(node)]


def _names(broker: Broker, nodes: list[str]) -> list[str]:
    cluster = broker.cluster
    return [] if cluster is None else sorted([cluster.name_of(node) for node in nodes])
