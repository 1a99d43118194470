"""Moves replicas off nodes that leave together, if too few would stay to accept publishes.

A node *leaves* if it is in maintenance or absent. One such node causes no copy, because it usually
returns soon. Nor does anything move if the staying nodes are too few, as when a cluster stops.
"""

from typing import Final, final

from amqbroker.cluster.membership.nodes import Nodes
from amqbroker.cluster.membership.status import StatusExchange
from amqbroker.cluster.replication.policies import required_in_sync_for
from amqbroker.cluster.replication.spread import movable_count
from amqbroker.core.broker import Broker
from amqbroker.queues.queue import Queue
from amqbroker.queues.replication.placement import Placement

# Moves begin this long after the latest drain, because the other nodes may be about to drain too.
EVACUATION_DELAY_S: Final = 5.0


@final
class Evacuation:
    """The draining and staying members at one moment."""

    def __init__(self, broker: Broker, nodes: Nodes, statuses: StatusExchange) -> None:
        self._broker = broker
        self._nodes = nodes
        members = nodes.members()
        self.draining = [node for node in members if statuses.status_of(node).is_draining]
        self.staying = [
            node for node in members if not (node in self.draining or node in nodes.stopping)
        ]
        self.targets = [
            node
            for node in self.staying
            if nodes.is_up(node) and not statuses.status_of(node).disk_is_low
        ]

    def may_move_more_than(self, earlier: Evacuation) -> bool:
        """Return whether the queues must be evaluated again."""
        if not self.draining or len(self.draining) + len(self._nodes.absent_nodes()) < 2:
            return False
        return (self.draining, self.targets) != (earlier.draining, earlier.targets)

    def shortfall(self, queue: Queue, placement: Placement, replicas: list[str]) -> int:
        """Return how many staying nodes a queue needs besides `replicas` to outlast the drains."""
        if not any(node in self.draining for node in placement.replicas):
            return 0
        # A queue that needs all its replicas halts during any restart, as it was configured to.
        spared = (movable_count(self._broker, queue) or len(placement.replicas)) - 1
        needed = min(required_in_sync_for(queue, placement), spared)
        return max(needed - len([node for node in replicas if node in self.staying]), 0)

    def count_moves(self, queue: Queue, placement: Placement, replicas: list[str]) -> int:
        """Return the shortfall, or 0 if moving replicas cannot make up for it."""
        count = self.shortfall(queue, placement, replicas) if self.draining else 0
        if count == 0 or movable_count(self._broker, queue) == 0:
            return 0
        return count if count <= len([node for node in self.targets if node not in replicas]) else 0

    def is_pending(self, queue: Queue) -> bool:
        """Return whether a queue needs the local replica until others have been copied."""
        nodes, placement = self._nodes, queue.placement
        if placement is None or nodes.own_id not in placement.current():
            return False
        running = [node for node in placement.current() if nodes.is_up(node)]
        return self.count_moves(queue, placement, running) > 0
