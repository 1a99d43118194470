"""Queues whose messages are on a node that is down.

Another node lists them. It has none of their messages and consumers, so its figures mean nothing.
Nodes send each other these figures all the same; whoever shows a list leaves them out.
"""

from __future__ import annotations

from typing import Final

from amqbroker.management.state_columns import STATE_COLUMNS

DOWN: Final = "down"
# The columns of `list_queues` that only the node with the messages knows.
FIGURES: Final = frozenset(
    {
        *("messages", "messages_ready", "messages_ram", *STATE_COLUMNS),
        *("messages_grouped", "deduplicated", "messages_paged_out"),
        *("message_bytes", "message_bytes_ram", "memory", "consumers"),
        *("consumer_capacity", "consumer_utilisation"),
        *("exclusive_consumer_pid", "exclusive_consumer_tag"),
        *("single_active_consumer_pid", "single_active_consumer_tag"),
        *("oldest_message_s", "publish_rate", "deliver_rate", "ack_rate", "message_stats"),
        *("messages_details", "messages_ready_details", "messages_unacknowledged_details"),
    }
)


def reason(count: int, node: str) -> str:
    """Why these queues have no figures."""
    queues = "1 queue is" if count == 1 else f"{count} queues are"
    return f"{queues} down: the messages are on node {node}, which does not run"
