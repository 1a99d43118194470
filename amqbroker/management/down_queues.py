"""Queues whose messages are on a node that is down.

Another node lists them. It has none of their messages and consumers, so its figures mean nothing.
Nodes send each other these figures all the same; whoever shows a list leaves them out.
"""

from __future__ import annotations

from typing import Final

from amqbroker.management.queue_columns import QUEUE_COLUMNS

DOWN: Final = "down"
LEADER_ONLY: Final = frozenset(column.name for column in QUEUE_COLUMNS if column.leader_only)


def reason(count: int, node: str) -> str:
    """Why these queues have no figures."""
    queues = "1 queue is" if count == 1 else f"{count} queues are"
    return f"{queues} down: the messages are on node {node}, which does not run"
