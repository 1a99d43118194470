"""Listing of queues whose leader is down.

Such a queue is listed by another node, which has none of the queue's messages or consumers, so the
counts in its row are meaningless. They are still sent between nodes, but clients get null.
"""

from typing import Final

from amqbroker.management.listings.queue_columns import QUEUE_COLUMNS

DOWN: Final = "down"
LEADER_ONLY_COLUMNS: Final = frozenset(
    column.name for column in QUEUE_COLUMNS if column.leader_only
)


def down_queues_notice(count: int, node: str) -> str:
    """Return a notice that `count` queues are down because `node` is not running."""
    queues = "1 queue is" if count == 1 else f"{count} queues are"
    return f"{queues} down: the messages are on node {node}, which is not running"
