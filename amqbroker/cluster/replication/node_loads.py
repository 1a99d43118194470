"""Tracks how many queues each node leads, and how many replicas it holds.

The queues are counted once and the counts are then updated incrementally, so that declaring a queue
takes constant time.

Delay queues come in dozens and are mostly idle. They are counted and balanced separately, because
the node that has them would otherwise get none of the queues that do the work.
"""

from typing import final

from amqbroker.core.broker import Broker
from amqbroker.queues.frameworks import CELERY_DELAY_PREFIX
from amqbroker.queues.queue import Queue


@final
class Counts:
    """A number for each node, once for delay queues and once for all other queues."""

    def __init__(self) -> None:
        self._ordinary: dict[str, int] = {}
        self._delay: dict[str, int] = {}

    def like(self, queue: Queue) -> dict[str, int]:
        """Return the counts of the queues of this queue's kind. A missing node has none."""
        is_delay = queue.is_delay_queue or queue.name.startswith(CELERY_DELAY_PREFIX)
        return self._delay if is_delay else self._ordinary

    def total(self, node: str) -> int:
        return self._ordinary.get(node, 0) + self._delay.get(node, 0)

    def add(self, queue: Queue, node: str, amount: int) -> None:
        counts = self.like(queue)
        counts[node] = counts.get(node, 0) + amount

    def move(self, queue: Queue, source: str, target: str) -> None:
        self.add(queue, source, -1)
        self.add(queue, target, 1)

    def copy(self) -> Counts:
        copied = Counts()
        copied._ordinary, copied._delay = dict(self._ordinary), dict(self._delay)
        return copied


@final
class Loads:
    """The leaders of all queues, and the replicas of the replicated queues."""

    def __init__(self, leaders: Counts, replicas: Counts) -> None:
        self.leaders = leaders
        self.replicas = replicas


@final
class NodeLoads:
    """The loads that follow from the applied placements."""

    def __init__(self, broker: Broker) -> None:
        self._broker = broker
        self._loads: Loads | None = None

    def snapshot(self) -> Loads:
        """Return a copy of the loads, to which the caller may add its own decisions."""
        if self._loads is None:
            self._loads = Loads(Counts(), Counts())
            for queue in self._broker.queues_by_id.values():
                self.count(queue, 1)
        return Loads(self._loads.leaders.copy(), self._loads.replicas.copy())

    def count(self, queue: Queue, amount: int) -> None:
        """Add a queue's current placement to the loads, or with -1, subtract it."""
        loads = self._loads
        if loads is not None:
            loads.leaders.add(queue, queue.leader, amount)
            if queue.placement is not None:
                for node in queue.placement.replicas:
                    loads.replicas.add(queue, node, amount)

    def invalidate(self) -> None:
        """Invalidate the counts after many leaders have changed."""
        self._loads = None
