"""The listing of queues, and which node of a cluster reports each of them.

Source: the info keys of RabbitMQ's `rabbit_amqqueue`.
"""

from collections.abc import Iterator
from typing import Final

from amqbroker.core.broker import Broker
from amqbroker.core.vhost import VirtualHost
from amqbroker.management.listings.listing import ListingSpec
from amqbroker.management.listings.queue_columns import QUEUE_COLUMNS
from amqbroker.management.listings.queue_item import QueueItem, likeness_of
from amqbroker.queues.queue import Queue


def _queues(broker: Broker, vhosts: list[VirtualHost]) -> Iterator[QueueItem]:
    for vhost in vhosts:
        for queue in list(vhost.queues.values()):
            if not queue.deleted and _is_reported_here(broker, queue):
                yield QueueItem(vhost, queue, broker)


def _queues_named(broker: Broker, vhosts: list[VirtualHost], name: str) -> Iterator[QueueItem]:
    for vhost in vhosts:
        queue = vhost.queues.get(name)
        if queue is not None and _is_reported_here(broker, queue):
            yield QueueItem(vhost, queue, broker)


def _is_reported_here(broker: Broker, queue: Queue) -> bool:
    """Return whether this node lists the queue, which is normally the job of its leader."""
    return queue.is_served() or _stands_in_for(broker, queue.leader)


def all_queues(vhosts: list[VirtualHost]) -> Iterator[tuple[VirtualHost, Queue]]:
    for vhost in vhosts:
        for queue in list(vhost.queues.values()):
            if not queue.deleted:
                yield vhost, queue


def _stands_in_for(broker: Broker, leader: str) -> bool:
    """Return whether this node is the controller and the node `leader` is down."""
    cluster = broker.cluster
    return cluster is not None and cluster.is_controller() and not cluster.is_up(leader)


def rows_of_down_queues(broker: Broker, columns: list[str]) -> Iterator[dict[str, object] | None]:
    """Yield the rows that this node lists in place of leaders that are down.

    None is yielded for each other queue, but only while there is such a leader.
    """
    leaders = broker.context.census.remote_leaders()
    if any(_stands_in_for(broker, leader) for leader in leaders):
        for vhost, queue in all_queues(list(broker.vhosts.values())):
            if not queue.is_served() and _stands_in_for(broker, queue.leader):
                item = QueueItem(vhost, queue, broker)
                yield {name: QUEUES.columns[name].getter(item) for name in columns}
            else:
                yield None


QUEUES: Final = ListingSpec(
    "queues", ("name", "messages"), QUEUE_COLUMNS, _queues, {"name": _queues_named}, likeness_of
)
