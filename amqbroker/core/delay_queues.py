"""The queues in which delayed messages wait (queues/delays.py).

A broker of its own makes each of them when a message first needs it. In a cluster the controller
makes all that a durable exchange may need, when it is declared: they are known to all nodes, and
have copies as quorum queues have. There are fewer of them, so that a message may wait in several,
one after the other.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from mypy_extensions import i64

from amqbroker.core import definitions
from amqbroker.core.vhost import WAITING_PREFIX, VirtualHost
from amqbroker.exchanges.base import Exchange, Table
from amqbroker.exchanges.delayed import DELAY_MS_MAX
from amqbroker.queues.delays import round_delay, rounded_up
from amqbroker.queues.placement import ALONE, ELSEWHERE
from amqbroker.queues.queue import Queue

if TYPE_CHECKING:
    from amqbroker.core.broker import Broker

# From here on ids are those of queues that one node of a cluster keeps to itself.
OWN_IDS: Final = 1 << 60
# For how long messages wait in the queues that all nodes know.
SHARED_MS: Final = tuple(
    [
        step * 10**power
        for power in range(1, 10)
        for step in (1, 2, 5)
        if step * 10**power <= DELAY_MS_MAX
    ]
)
# An exchange that was there before the cluster gets those queues soon. Until then its messages go
# round in one that this node keeps to itself.
SOON_MS: Final = 25


def waiting_queue(broker: Broker, vhost: VirtualHost, exchange: Exchange, left_ms: int) -> Queue:
    """The queue in which a message waits that this exchange delays for so long."""
    if broker.others is None or not exchange.durable:
        ttl_ms = round_delay(left_ms)
    else:
        ttl_ms = max([ms for ms in SHARED_MS if ms <= rounded_up(left_ms)], default=SHARED_MS[0])
        if (exchange.name, ttl_ms) not in vhost.waiting:
            ttl_ms = SOON_MS
    queue = vhost.waiting.get((exchange.name, ttl_ms))
    if queue is None:
        queue = _new(broker, exchange, _own_id(broker), ttl_ms)
        vhost.add_waiting(queue)
        if queue.durable:
            # Before the first message in the journal: who waits for that waits for this, too.
            _write_down(broker, vhost, queue)
    return queue


def make_shared(broker: Broker, vhost: VirtualHost, exchange: Exchange) -> int:
    """The controller makes the queues that a delayed-message exchange lacks; the journal position
    to wait for."""
    position = 0
    others = broker.others
    if others is None or not exchange.delays or not exchange.durable:
        return position
    for ttl_ms in SHARED_MS:
        if (exchange.name, ttl_ms) not in vhost.waiting:
            queue = _new(broker, exchange, int(broker.next_queue_id), ttl_ms)
            broker.next_queue_id += 1
            queue.delays = True
            others.place(others.home, queue)
            position = add_shared(broker, vhost, queue)
    return position


def add_shared(broker: Broker, vhost: VirtualHost, queue: Queue) -> int:
    """Add a queue for delayed messages that all nodes have; the journal position to wait for."""
    others = broker.others
    assert others is not None, queue.name
    queue.role = ALONE if queue.leader == others.home else ELSEWHERE
    broker.queues_by_id[queue.id] = queue
    vhost.add_waiting(queue)
    position = _write_down(broker, vhost, queue)
    others.queue_made(queue)
    return position


def is_shared(name: str) -> bool:
    """Whether all nodes know the queue of this name: not if it is one that a node made for its own
    delayed messages."""
    return not name.startswith(WAITING_PREFIX) or int(name[len(WAITING_PREFIX) :]) < OWN_IDS


def _new(broker: Broker, exchange: Exchange, queue_id: int, ttl_ms: int) -> Queue:
    arguments: Table = {"x-message-ttl": ttl_ms, "x-dead-letter-exchange": exchange.name}
    name = f"{WAITING_PREFIX}{queue_id}"
    return Queue(broker.turn, queue_id, name, exchange.durable, False, 0, arguments)


def _write_down(broker: Broker, vhost: VirtualHost, queue: Queue) -> int:
    queue.open_log(broker.journal)
    key = definitions.queue_key(vhost.name, queue.name)
    return broker.journal.define(key, definitions.queue_value(queue))


def _own_id(broker: Broker) -> int:
    """The id of a queue that no other node knows; in a cluster the controller gives the others."""
    if broker.others is None:
        broker.next_queue_id += 1
        return int(broker.next_queue_id) - 1
    found: i64 = OWN_IDS
    for vhost in broker.vhosts.values():
        for queue in vhost.waiting.values():
            found = max(found, queue.id)
    return int(found) + 1
