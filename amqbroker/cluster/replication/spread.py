"""Plans which replicas a rebalance moves (cluster/leadership/rebalance.py).

The plan is a series of *swaps*, each of which replaces one of a queue's nodes with another. A swap
is an improvement if fewer of the queue's replicas then share a zone, or if as many do and the old
node holds at least two replicas more than the new one. The planner tries one swap per queue, and
repeats that until nothing improves. Replica counts of 15, 15, 15, 0 and 0 thus become 9 each.
"""

from collections.abc import Iterator
from typing import final

from amqbroker.cluster.membership.zones import Zones
from amqbroker.cluster.replication.node_loads import Counts
from amqbroker.cluster.replication.policies import configured_replicas
from amqbroker.core.broker import Broker
from amqbroker.queues.queue import Queue
from amqbroker.queues.replication.placement import Placement


@final
class Swap:
    """The replacement of a replica on `source` with one on `target`.

    `zone_gain` is the decrease in the pairs of replicas that share a zone, and `load_gap` is how
    many more replicas the source holds than the target.
    """

    def __init__(self, source: str, target: str, zone_gain: int, load_gap: int) -> None:
        self.source = source
        self.target = target
        self.zone_gain = zone_gain
        self.load_gap = load_gap

    def exceeds(self, zone_gain: int, load_gap: int) -> bool:
        """Return whether this swap is better than one with these figures. Zones come first."""
        if self.zone_gain != zone_gain:
            return self.zone_gain > zone_gain
        return self.load_gap > load_gap

    def applied_to(self, replicas: list[str]) -> list[str]:
        return [*[node for node in replicas if node != self.source], self.target]


def best_swap(
    zones: Zones, replicas: list[str], sources: list[str], targets: list[str], loads: dict[str, int]
) -> Swap | None:
    """Return the best swap, even if it is no improvement. In a tie, the last source is chosen."""
    best: Swap | None = None
    for source in reversed(sources):
        staying = [node for node in replicas if node != source]
        neighbours = zones.count_neighbours(source, staying)
        for target in targets:
            if target not in replicas:
                gain = neighbours - zones.count_neighbours(target, staying)
                swap = Swap(source, target, gain, loads.get(source, 0) - loads.get(target, 0))
                if best is None or swap.exceeds(best.zone_gain, best.load_gap):
                    best = swap
    return best


def leader_first(placement: Placement) -> list[str]:
    """Return a placement's replicas, starting with the one that is costliest to move."""
    return [placement.leader, *[node for node in placement.replicas if node != placement.leader]]


def movable_count(broker: Broker, queue: Queue) -> int:
    """Return a queue's configured number of replicas, or 0 if the queue is not replicated or a
    policy determines its nodes.
    """
    spec = configured_replicas(broker, queue)
    return spec.count if spec is not None and spec.count > 1 and not queue.deleted else 0


def is_whole(placement: Placement, count: int) -> bool:
    """Return whether a placement has exactly `count` replicas, all in sync."""
    return len(placement.replicas) == count and len(placement.in_sync) == count


@final
class ReplicaPlan:
    """The nodes that queues should move to. `targets` are the nodes that may get replicas."""

    def __init__(self, broker: Broker, zones: Zones, targets: list[str], loads: Counts) -> None:
        self._broker = broker
        self._zones = zones
        self._targets = targets
        self._loads = loads
        # The new replicas of each queue that moves, by id.
        self.goals: dict[int, list[str]] = {}
        # The number of queues that stay where they are because a replica is not in sync.
        self.skipped_count = 0

    def compute(self) -> Iterator[None]:
        """Fill in the plan. Yields after each queue, and the broker may run meanwhile."""
        movable: list[tuple[Queue, list[str]]] = []
        for queue in list(self._broker.queues_by_id.values()):
            placement, count = queue.placement, movable_count(self._broker, queue)
            if placement is not None and count > 0 and self._has_target(placement.replicas):
                if is_whole(placement, count):
                    movable.append((queue, leader_first(placement)))
                else:
                    self.skipped_count += 1
            yield None
        has_improved = True
        while has_improved:
            has_improved = False
            for queue, replicas in movable:
                has_improved = self._improve(queue, replicas) or has_improved
                yield None

    def _has_target(self, replicas: list[str]) -> bool:
        return any(node not in replicas for node in self._targets)

    def _improve(self, queue: Queue, current: list[str]) -> bool:
        replicas = self.goals.get(queue.id, current)
        swap = best_swap(self._zones, replicas, replicas, self._targets, self._loads.like(queue))
        if swap is None or not swap.exceeds(0, 1):
            return False
        self._loads.move(queue, swap.source, swap.target)
        self.goals[queue.id] = swap.applied_to(replicas)
        if sorted(self.goals[queue.id]) == sorted(current):
            del self.goals[queue.id]
        return True
