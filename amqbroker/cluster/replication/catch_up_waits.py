"""Makes publishes wait, instead of being nacked, while a queue needs a demoted mirror back.

Without the demotion, the queue would still have had enough in-sync replicas after a failure.
"""

from __future__ import annotations

from typing import Final, final

from amqbroker.cluster.membership.laggards import Laggards
from amqbroker.cluster.membership.nodes import Nodes
from amqbroker.cluster.replication.policies import required_in_sync_for
from amqbroker.queues.queue import Queue
from amqbroker.queues.replication.placement import Placement

CATCH_UP_WAIT_S: Final = 30.0


@final
class CatchUpWaits:
    """The queues that have recently fallen below `min-in-sync`. Every node tracks all of them."""

    def __init__(self, nodes: Nodes, laggards: Laggards) -> None:
        self._nodes = nodes
        self._laggards = laggards
        # The end of each wait, by queue id, earliest first.
        self.deadlines: dict[int, float] = {}

    def placement_changes(self, queue: Queue, placement: Placement, now: float) -> None:
        """Begin or end a wait for a placement that is about to be applied."""
        before = queue.placement
        if before is None or before.version >= placement.version:
            return
        if not self._needs_laggard(queue, placement):
            self.deadlines.pop(queue.id, None)
        elif len(before.in_sync) >= required_in_sync_for(queue, before):
            self.deadlines.setdefault(queue.id, now + CATCH_UP_WAIT_S)

    def tick(self, now: float) -> None:
        """End the waits that have reached the limit."""
        if self.deadlines and next(iter(self.deadlines.values())) <= now:
            self.deadlines = {key: end for key, end in self.deadlines.items() if end > now}

    def is_waiting(self, queue: Queue) -> bool:
        placement = queue.placement
        if placement is None or queue.id not in self.deadlines:
            return False
        return self._needs_laggard(queue, placement)

    def _needs_laggard(self, queue: Queue, placement: Placement) -> bool:
        count = len(placement.in_sync)
        available = count
        for node in placement.replicas:
            if node not in placement.in_sync and self._nodes.is_member(node):
                available += self._laggards.was_demoted(node)
        return count < available and count < required_in_sync_for(queue, placement) <= available
