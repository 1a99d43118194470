"""The copies of a queue, as policies and arguments want them: how many there are to be and on which
nodes, which node leads first, and whether confirms wait for all.

Quorum queues have three copies, or as many as `x-quorum-initial-group-size` says. Classic queues
have those of RabbitMQ's `ha-mode` and `ha-params`, or else the cluster's default.

The first leader is the node of the client who declares the queue, unless a policy or an argument
has another strategy. The parts of a partitioned queue are led by all nodes in turn, so that one
busy name uses the whole cluster. Nothing is drawn: the name of a queue decides.

Source: RabbitMQ's `rabbit_queue_master_location_misc` and `rabbit_queue_location`.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import final

from amqbroker.core.broker import Broker
from amqbroker.core.partitions import PARTITION_OF, partition_number
from amqbroker.exchanges.base import Table
from amqbroker.queues.policies import ASYNC, MIN_IN_SYNC, REPLICATION, effective_definition
from amqbroker.queues.queue import Queue
from amqbroker.queues.types import CLIENT_LOCAL, QUORUM_REPLICAS, RANDOM
from amqbroker.store.checksum import crc32


@final
class Copies:
    """The number of copies, 0 for one on each node; or the names of the nodes that have them."""

    def __init__(self, count: int, names: list[str] | None = None) -> None:
        self.count = count
        self.names = names or []


def definition_of(queue: Queue) -> Table:
    """The effective policy of this queue."""
    return effective_definition(queue.rules.policy, queue.rules.operator_policy)


def copies_of(broker: Broker, queue: Queue) -> Copies | None:
    """The copies that this queue is to have; None for one."""
    if not queue.durable or queue.owner != 0:
        return None
    if queue.delays:
        # Messages for queues of all sorts wait there.
        return Copies(QUORUM_REPLICAS)
    count = queue.type.replica_count(queue.arguments)
    if count is not None:
        return Copies(count)
    definition = definition_of(queue)
    mode, wanted = definition.get("ha-mode"), definition.get("ha-params")
    if mode == "all":
        return Copies(0)
    if mode == "exactly" and isinstance(wanted, int):
        return Copies(max(wanted, 1))
    if mode == "nodes" and isinstance(wanted, list):
        return Copies(0, [str(name) for name in wanted])
    default = broker.config.cluster.copies
    return Copies(default) if default > 1 else None


def needed_in_sync(queue: Queue) -> int:
    """The number of nodes in sync that publishes need. A queue that gets its first mirrors goes on
    as it was until they have all messages."""
    placement = queue.placement
    if placement is None:
        return 1
    wanted = definition_of(queue).get(MIN_IN_SYNC)
    if not isinstance(wanted, int) or wanted < 1:
        wanted = 2 if len(placement.copies) >= QUORUM_REPLICAS else 1
    return min(wanted, int(placement.most_in_sync))


def is_async(queue: Queue) -> bool:
    """Whether confirms do not wait for mirrors."""
    return definition_of(queue).get(REPLICATION) == ASYNC


def first_leader(
    queue: Queue, home: str, able: list[str], loads: Callable[[], dict[str, int]]
) -> str:
    """The node that leads a new queue, which a client of `home` declares: one of those that are
    `able`, which are sorted. `loads` counts how many queues each node leads."""
    number = partition_number(queue)
    if number >= 0:
        exchange = str(queue.arguments[PARTITION_OF])
        return able[(_hash(exchange) + number) % len(able)]
    strategy = CLIENT_LOCAL
    if queue.owner == 0:
        strategy = queue.type.leader_strategy(queue.arguments, definition_of(queue))
    if strategy == CLIENT_LOCAL and home in able:
        return home
    if strategy == RANDOM:
        return able[_hash(queue.name) % len(able)]
    counts = loads()
    return min(able, key=lambda node: (counts.get(node, 0), node != home, node))


def _hash(name: str) -> int:
    return int(crc32(name.encode(errors="surrogateescape")))
