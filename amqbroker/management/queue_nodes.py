"""On which nodes of a cluster a queue is, by their names.

RabbitMQ has other words for each type: a classic queue has a master and slaves, a quorum queue has
a leader and members, the leader among them.
"""

from __future__ import annotations

from amqbroker.core.broker import Broker
from amqbroker.queues.placement import ELSEWHERE
from amqbroker.queues.queue import Queue


def leader_of(broker: Broker, queue: Queue) -> str:
    """The node that has a queue's messages."""
    if broker.others is None or queue.role != ELSEWHERE:
        return broker.name
    return broker.others.name_of(queue.leader)


def in_sync(broker: Broker, queue: Queue) -> list[str]:
    """The nodes that have all messages of a mirrored queue."""
    return [] if queue.placement is None else _names(broker, queue.placement.in_sync)


def members(broker: Broker, queue: Queue) -> list[str]:
    """The nodes of a quorum queue."""
    if not queue.type.has_members:
        return []
    if queue.placement is None:
        return [leader_of(broker, queue)]
    return _names(broker, queue.placement.copies)


def online(broker: Broker, queue: Queue) -> list[str]:
    """The members of a quorum queue that are running."""
    others = broker.others
    if others is None or queue.placement is None or not queue.type.has_members:
        return members(broker, queue)
    return _names(broker, [node for node in queue.placement.copies if others.is_up(node)])


def mirrors(broker: Broker, queue: Queue) -> list[str]:
    """The nodes that run and are to have copies of a classic queue, without its leader."""
    return _names(broker, _mirrors(broker, queue))


def mirrors_in_sync(broker: Broker, queue: Queue) -> list[str]:
    """The mirrors that have all messages."""
    placement = queue.placement
    known = [] if placement is None else placement.in_sync
    return _names(broker, [node for node in _mirrors(broker, queue) if node in known])


def _mirrors(broker: Broker, queue: Queue) -> list[str]:
    others, placement = broker.others, queue.placement
    if others is None or placement is None or queue.type.has_members:
        return []
    return [node for node in placement.copies if node != placement.leader and others.is_up(node)]


def _names(broker: Broker, nodes: list[str]) -> list[str]:
    others = broker.others
    return [] if others is None else sorted([others.name_of(node) for node in nodes])
