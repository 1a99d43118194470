"""Listing of queues whose leader is down.

Another node lists such a queue. That node has none of its messages or consumers, so its counts are
meaningless. They are still sent between nodes, and are hidden when the listing is displayed.
"""

from __future__ import annotations

from typing import Final

from amqbroker.management.queue_columns import QUEUE_COLUMNS

DOWN: Final = "down"
LEADER_ONLY: Final = frozenset(column.name for column in QUEUE_COLUMNS if column.leader_only)


def reason(count: int, node: str) -> str:
    """Explain why these queues have no statistics."""
    queues = "1 queue is" if count == 1 else f"{count} queues are"
    return f"{queues} down: the messages are on node {node}, which is not running"
