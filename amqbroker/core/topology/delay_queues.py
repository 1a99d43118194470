"""Creates the internal queues that hold delayed messages (queues/delayed_exchange/delays.py).

A single broker creates each delay queue when a message first needs it. In a cluster, the
controller creates all delay queues of a durable exchange when the exchange is declared. These are
known to all nodes and replicated like quorum queues. Their TTLs are coarser, so a message may pass
through several of them in turn.
"""

from bisect import bisect_right
from typing import TYPE_CHECKING, Final

from mypy_extensions import i64

from amqbroker.core.definitions import encoding
from amqbroker.core.vhost import DELAY_QUEUE_PREFIX, VirtualHost
from amqbroker.exchanges.base import Exchange, Table
from amqbroker.exchanges.delayed import DELAY_MS_MAX
from amqbroker.queues.delayed_exchange.public import round_delay, with_jitter_margin
from amqbroker.queues.queue import Queue

if TYPE_CHECKING:
    from amqbroker.core.broker import Broker

# Queue ids at or above this value are reserved for delay queues that exist on only one node.
LOCAL_ID_MIN: Final = 1 << 60
# The TTLs of the cluster-wide delay queues: 10, 20, 50, 100, ... ms.
SHARED_TTLS_MS: Final = tuple(
    [
        step * 10**power
        for power in range(1, 10)
        for step in (1, 2, 5)
        if step * 10**power <= DELAY_MS_MAX
    ]
)
# The TTL of the local delay queue that is used while an exchange has no cluster-wide delay queues
# yet. This happens briefly for exchanges that were declared before the cluster was formed.
INTERIM_TTL_MS: Final = 25


def delay_queue_for(
    broker: Broker, vhost: VirtualHost, exchange: Exchange, remaining_ms: i64
) -> Queue:
    """Return the delay queue for a message due in `remaining_ms`, creating the queue if needed."""
    if broker.cluster is None or not exchange.durable:
        ttl_ms = int(round_delay(remaining_ms))
    else:
        position = bisect_right(SHARED_TTLS_MS, int(with_jitter_margin(remaining_ms)))
        ttl_ms = SHARED_TTLS_MS[max(position - 1, 0)]
        if (exchange.name, ttl_ms) not in vhost.delay_queues:
            ttl_ms = INTERIM_TTL_MS
    queue = vhost.delay_queues.get((exchange.name, ttl_ms))
    if queue is None:
        queue = _new_queue(broker, exchange, _next_local_id(broker), ttl_ms)
        vhost.add_delay_queue(queue)
        if queue.durable:
            # There is no need to wait: the definition is journaled before the queue's first
            # message, so it is durable by the time that message is confirmed.
            _persist(broker, vhost, queue)
    return queue


def create_shared_delay_queues(broker: Broker, vhost: VirtualHost, exchange: Exchange) -> int:
    """Create an exchange's missing cluster-wide delay queues. Call this only on the controller.

    Return the journal position to wait for.
    """
    position = 0
    cluster = broker.cluster
    if cluster is None or not exchange.delays or not exchange.durable:
        return position
    for ttl_ms in SHARED_TTLS_MS:
        if (exchange.name, ttl_ms) not in vhost.delay_queues:
            queue = _new_queue(broker, exchange, int(broker.next_queue_id), ttl_ms)
            broker.next_queue_id += 1
            queue.is_delay_queue = True
            cluster.queues.assign_replicas(cluster.node_id, queue)
            position = add_shared_delay_queue(broker, vhost, queue)
    return position


def add_shared_delay_queue(
    broker: Broker, vhost: VirtualHost, queue: Queue, from_snapshot: bool = False
) -> int:
    """Register a cluster-wide delay queue, and return the journal position to wait for."""
    cluster = broker.cluster
    assert cluster is not None, queue.name
    if queue.leader != cluster.node_id:
        queue.cancel_serving()
    broker.queues_by_id[queue.id] = queue
    vhost.add_delay_queue(queue)
    position = _persist(broker, vhost, queue)
    cluster.queues.queue_created(queue, from_snapshot)
    return position


def is_shared(name: str) -> bool:
    """Return whether the named queue is defined on all nodes. Only local delay queues are not."""
    return (
        not name.startswith(DELAY_QUEUE_PREFIX)
        or int(name[len(DELAY_QUEUE_PREFIX) :]) < LOCAL_ID_MIN
    )


def _new_queue(broker: Broker, exchange: Exchange, queue_id: int, ttl_ms: int) -> Queue:
    arguments: Table = {"x-message-ttl": ttl_ms, "x-dead-letter-exchange": exchange.name}
    name = f"{DELAY_QUEUE_PREFIX}{queue_id}"
    return Queue(broker.context, queue_id, name, exchange.durable, False, 0, arguments)


def _persist(broker: Broker, vhost: VirtualHost, queue: Queue) -> int:
    queue.open_log(broker.journal)
    key = encoding.queue_key(vhost.name, queue.name)
    return broker.journal.define(key, encoding.queue_value(queue))


def _next_local_id(broker: Broker) -> int:
    """Allocate the id of a local delay queue, outside the range that the controller assigns."""
    if broker.cluster is None:
        broker.next_queue_id += 1
        return int(broker.next_queue_id) - 1
    highest_id: i64 = LOCAL_ID_MIN
    for vhost in broker.vhosts.values():
        for queue in vhost.delay_queues.values():
            highest_id = max(highest_id, queue.id)
    return int(highest_id) + 1
