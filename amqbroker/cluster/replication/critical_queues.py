"""Finds the queues that lack replicas, or would if this node or all other nodes stopped.

Readiness, the maintenance checks and `drain` all get their answers here. A standby counts as a
replica, because a drain or a clean stop brings it into sync.
"""

from amqbroker.cluster.membership.nodes import Nodes
from amqbroker.cluster.replication.policies import configured_replicas, required_in_sync
from amqbroker.cluster.replication.spread import movable_count
from amqbroker.core.broker import Broker
from amqbroker.queues.queue import Queue
from amqbroker.queues.states import held_count
from amqbroker.sessions.consume.consumer import ChannelConsumer


def is_unreplicated(queue: Queue) -> bool:
    """Return whether a queue is durable, non-exclusive and not replicated."""
    placement = queue.placement
    return queue.durable and queue.owner == 0 and (placement is None or len(placement.replicas) < 2)


def queues_depending_on_node(broker: Broker, nodes: Nodes, *, can_change: bool) -> list[Queue]:
    """Return the durable or mirrored queues that would refuse publishes or be unavailable if this
    node stopped.

    `can_change` is whether new leaders can be elected. If it is false, every queue with an in-sync
    replica on this node is included.
    """
    queues = broker.queues_by_id.values()
    return [each for each in queues if depends_on_node(broker, nodes, each, can_change=can_change)]


def depends_on_node(broker: Broker, nodes: Nodes, queue: Queue, *, can_change: bool) -> bool:
    placement = queue.placement
    if queue.deleted:
        return False
    if placement is None:
        return queue.leader == nodes.own_id and is_unreplicated(queue)
    if nodes.own_id not in placement.in_sync or not (
        queue.durable or _wants_mirrors(broker, queue)
    ):
        return False
    remaining = [each for each in placement.current() if each != nodes.own_id and nodes.is_up(each)]
    return not can_change or len(remaining) < required_in_sync(queue)


def queues_with_last_replica_here(broker: Broker, nodes: Nodes) -> list[Queue]:
    """Return the queues that should have mirrors, but are in sync on no other running node."""
    return [
        queue
        for queue in broker.queues_by_id.values()
        if _running_in_sync(nodes, queue) == [nodes.own_id] and _wants_mirrors(broker, queue)
    ]


def queues_deleted_by_stop(broker: Broker, nodes: Nodes) -> list[Queue]:
    """Return the non-exclusive queues that end with this node, although they have messages, or
    consumers on other nodes.
    """
    return [
        queue
        for queue in broker.queues_by_id.values()
        if not (queue.durable or queue.owner or queue.is_delay_queue)
        and queue.leader == nodes.own_id
        and len(_running_in_sync(nodes, queue)) < 2
        and (held_count(queue) > 0 or _has_remote_consumer(queue))
    ]


def _has_remote_consumer(queue: Queue) -> bool:
    return any(
        isinstance(each, ChannelConsumer) and each.channel.client.proxy_for != ""
        for each in queue.consumers.all
    )


def _wants_mirrors(broker: Broker, queue: Queue) -> bool:
    spec = configured_replicas(broker, queue)
    return spec is not None and (spec.count or len(spec.names)) != 1


def awaits_replica(broker: Broker, nodes: Nodes, queue: Queue, *, may_assign: bool = True) -> bool:
    """Return whether a replicated queue has fewer current replicas than the running nodes could
    give it. With `may_assign`, the missing ones need not be assigned yet.
    """
    spec, placement = configured_replicas(broker, queue), queue.placement
    if spec is None or placement is None or spec.count == 1:
        return False
    current = [node for node in placement.current() if nodes.is_up(node)]
    if spec.count > 0 and len(current) >= spec.count:
        return False
    return any(
        node not in current and (not spec.names or nodes.matches_any_name(node, spec.names))
        for node in [nodes.own_id, *nodes.connections]
        if nodes.is_up(node) and (may_assign or node in placement.replicas)
    )


def awaits_lost_replica(broker: Broker, nodes: Nodes, queue: Queue) -> bool:
    """Like `awaits_replica`, but ignore the replicas that the queue has never had. Those may wait
    for disk space for good.
    """
    placement = queue.placement
    return (
        placement is not None
        and len([node for node in placement.current() if nodes.is_up(node)])
        < placement.peak_in_sync
        and awaits_replica(broker, nodes, queue)
    )


def awaits_slow_replica(nodes: Nodes, queue: Queue) -> bool:
    """Return whether a queue lacks in-sync replicas only until a slow one has caught up. Its
    publishes then wait, instead of being refused.
    """
    placement = queue.placement
    if placement is None or not nodes.recently_slow:
        return False
    available = nodes.recently_slow.intersection(placement.replicas).union(placement.in_sync)
    return len(placement.in_sync) < required_in_sync(queue) <= len(available)


def lagging_queues(broker: Broker, nodes: Nodes) -> list[Queue]:
    """Return the queues whose local replica is catching up or is about to be created.

    Queues without a running in-sync replica are omitted, because there is nothing to catch up from.
    So are queues that have all their replicas elsewhere, and are only moving one here.
    """
    found: list[Queue] = []
    for queue in broker.queues_by_id.values():
        placement = queue.placement
        if queue.deleted or placement is None or nodes.own_id in placement.current():
            continue
        running = len(_running_in_sync(nodes, queue))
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


def _running_in_sync(nodes: Nodes, queue: Queue) -> list[str]:
    holders = [] if queue.placement is None else nodes.holders(queue)
    return [node for node in holders if nodes.is_up(node)]


def count_leaderless(broker: Broker, nodes: Nodes) -> dict[str, int]:
    """Count the durable queues that no running node leads, by their last leader. If the cluster
    has forgotten that node, they count for this one.
    """
    incarnations = {node: nodes.incarnation_of(node) for node in nodes.members()}
    counts: dict[str, int] = {}
    for queue in broker.queues_by_id.values():
        leader, placement = queue.leader, queue.placement
        running = incarnations.get(leader, 0)
        has_restarted = placement is not None and placement.incarnation != running
        if queue.durable and (running == 0 or has_restarted):
            node = leader if leader in incarnations or nodes.may_rejoin(leader) else nodes.own_id
            counts[node] = counts.get(node, 0) + 1
    return counts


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
