"""Detects queues that lack replicas because their policy names nodes that are not members."""

from typing import TYPE_CHECKING

from amqbroker.queues.replication.placement import Placement
from amqbroker.queues.rules.policies import effective_definition

if TYPE_CHECKING:
    from amqbroker.queues.queue import Queue


def unassigned_replicas(queue: Queue, placement: Placement) -> int:
    """Return how many fewer replicas a queue has than its `ha-mode: nodes` policy has names."""
    definition = effective_definition(queue.rules.policy, queue.rules.operator_policy)
    names = definition.get("ha-params")
    if not isinstance(names, list) or definition.get("ha-mode") != "nodes":
        return 0
    if queue.type.replica_count(queue.arguments, definition) is not None:
        return 0
    # `a` and `rabbit@a` are the same node.
    distinct = {str(name).removeprefix("rabbit@") for name in names}
    return max(0, len(distinct) - len(placement.replicas))
