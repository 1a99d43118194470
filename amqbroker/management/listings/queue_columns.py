"""The columns of `list_queues`, which are also the fields and Prometheus gauges of queues.

The command line imports this module, so it must not import the broker. A column therefore
names an attribute of `QueueItem`.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from amqbroker.management.columns import QUEUE_COARSE_METRICS, ApiVisibility, Column, Gauge
from amqbroker.management.listings.state_columns import (
    AGE_COLUMN_BY_STATE,
    BYTES_COLUMN_BY_STATE,
    COUNT_COLUMN_BY_STATE,
)
from amqbroker.queues.state_names import BLOCKED, DEAD_LETTERING, DELAYED, SCHEDULED, UNACKNOWLEDGED

if TYPE_CHECKING:
    from amqbroker.management.listings.queue_item import QueueItem


def _state_columns(
    state: str,
    description: str,
    *,
    metric: str = "",
    count_in_api: ApiVisibility = ApiVisibility.WITH_STATS,
) -> tuple[Column[QueueItem], ...]:
    """Return the columns for the count, size and age of the messages in `state`.

    `metric` replaces the name of the state in the names of the Prometheus gauges.
    """
    word = metric or state
    count = Gauge(f"queue_messages_{word}", f"Messages {description}", QUEUE_COARSE_METRICS)
    size = Gauge(f"queue_messages_{word}_bytes", f"Bytes of messages {description}")
    age = Gauge(f"queue_oldest_{word}_message_seconds", f"Age of the oldest message {description}")
    return (
        Column(
            COUNT_COLUMN_BY_STATE[state],
            f"{state}.count",
            leader_only=True,
            in_api=count_in_api,
            sort_key=COUNT_COLUMN_BY_STATE[state],
            gauges=(count,),
        ),
        Column(
            BYTES_COLUMN_BY_STATE[state],
            f"{state}.body_bytes",
            leader_only=True,
            gauges=(size,),
        ),
        Column(
            AGE_COLUMN_BY_STATE[state],
            f"{state}.oldest_s",
            leader_only=True,
            gauges=(age,),
        ),
    )


def _stream_column(name: str, attribute: str, *gauges: Gauge) -> Column[QueueItem]:
    """Return a column whose value is null for a queue that is not a stream."""
    return Column(name, attribute, leader_only=True, gauges=gauges)


STREAM_COLUMNS: Final = (
    _stream_column("first_offset", "first_offset"),
    _stream_column("last_offset", "last_offset"),
    _stream_column("segments", "segments", Gauge("stream_segments", "Segment files of a stream")),
    _stream_column("messages_overtaken", "overtaken"),
)

QUEUE_COLUMNS: Final[tuple[Column[QueueItem], ...]] = (
    Column("name", "queue.name", is_individual=True, in_api=ApiVisibility.ALWAYS, sort_key="name"),
    Column("vhost", "vhost.name", in_api=ApiVisibility.ALWAYS, sort_key="vhost"),
    Column("type", "type_name", in_api=ApiVisibility.ALWAYS, sort_key="type"),
    Column("durable", "queue.durable", in_api=ApiVisibility.ALWAYS, sort_key="durable"),
    Column("auto_delete", "queue.auto_delete", in_api=ApiVisibility.ALWAYS, sort_key="auto_delete"),
    Column("exclusive", "is_exclusive", in_api=ApiVisibility.ALWAYS, sort_key="exclusive"),
    Column("owner_pid", "owner_pid", is_individual=True, in_api=ApiVisibility.NEVER),
    Column("arguments", "arguments", is_individual=True, in_api=ApiVisibility.ALWAYS),
    Column("policy", "policy", sort_key="policy"),
    Column("operator_policy", "operator_policy"),
    Column("effective_policy_definition", "policy_definition"),
    Column(
        "messages",
        "messages",
        leader_only=True,
        in_api=ApiVisibility.ALWAYS,
        sort_key="messages",
        gauges=(Gauge("queue_messages", "Messages in any state", QUEUE_COARSE_METRICS),),
    ),
    Column(
        "messages_ready",
        "ready",
        leader_only=True,
        in_api=ApiVisibility.ALWAYS,
        sort_key="messages_ready",
        gauges=(Gauge("queue_messages_ready", "Messages ready", QUEUE_COARSE_METRICS),),
    ),
    *_state_columns(BLOCKED, "waiting for their group"),
    *_state_columns(DELAYED, "waiting for a retry"),
    *_state_columns(
        UNACKNOWLEDGED,
        "delivered and not yet acknowledged",
        metric="unacked",
        count_in_api=ApiVisibility.ALWAYS,
    ),
    *_state_columns(DEAD_LETTERING, "being dead-lettered"),
    *_state_columns(SCHEDULED, "waiting for their delivery time"),
    Column("unreadable_times", "unreadable_times", leader_only=True),
    Column("deduplicated", "deduplicated", leader_only=True),
    Column("ledger", "ledger", leader_only=True, is_individual=True),
    *STREAM_COLUMNS,
    Column("messages_grouped", "blocked.count", leader_only=True),
    Column("messages_dlx", "dead_lettering.count", leader_only=True),
    Column("message_bytes_dlx", "dead_lettering.body_bytes", leader_only=True),
    Column(
        "messages_ram",
        "in_memory",
        leader_only=True,
        gauges=(Gauge("queue_messages_ram", "Messages in memory"),),
    ),
    Column(
        "messages_paged_out",
        "paged_out",
        leader_only=True,
        gauges=(Gauge("queue_messages_paged_out", "Messages on disk only"),),
    ),
    Column(
        "message_bytes",
        "ready_bytes",
        leader_only=True,
        sort_key="message_bytes",
        gauges=(
            Gauge("queue_messages_bytes", "Size of message bodies in bytes"),
            Gauge("queue_messages_ready_bytes", "Size of the bodies of ready messages in bytes"),
        ),
    ),
    Column("message_bytes_ram", "bytes_in_memory", leader_only=True),
    Column(
        "memory",
        "memory",
        leader_only=True,
        sort_key="memory",
        gauges=(Gauge("queue_process_memory_bytes", "Memory used by a queue"),),
    ),
    Column(
        "consumers",
        "consumers",
        leader_only=True,
        sort_key="consumers",
        gauges=(Gauge("queue_consumers", "Consumers on a queue", "queue_consumer_count"),),
    ),
    Column("consumer_capacity", "consumer_capacity", leader_only=True),
    Column(
        "consumer_utilisation",
        "consumer_capacity",
        leader_only=True,
        gauges=(
            Gauge(
                "queue_consumer_utilisation",
                "Fraction of time in which a queue can deliver immediately",
            ),
        ),
    ),
    Column(
        "exclusive_consumer_pid",
        "exclusive_consumer_pid",
        leader_only=True,
        in_api=ApiVisibility.NEVER,
    ),
    Column("exclusive_consumer_tag", "exclusive_consumer_tag", leader_only=True),
    Column(
        "single_active_consumer_pid",
        "active_consumer_pid",
        leader_only=True,
        in_api=ApiVisibility.NEVER,
    ),
    Column("single_active_consumer_tag", "active_consumer_tag", leader_only=True),
    Column("state", "state", in_api=ApiVisibility.ALWAYS, sort_key="state"),
    Column("leader", "leader", in_api=ApiVisibility.ALWAYS, sort_key="node"),
    Column("in_sync", "in_sync_nodes", in_api=ApiVisibility.ALWAYS),
    Column("members", "members", in_api=ApiVisibility.ALWAYS),
    Column("online", "online_members", in_api=ApiVisibility.ALWAYS),
    Column("slave_pids", "mirrors", in_api=ApiVisibility.ALWAYS),
    Column("synchronised_slave_pids", "mirrors_in_sync", in_api=ApiVisibility.ALWAYS),
    Column(
        "oldest_message_s",
        "oldest_ready_s",
        leader_only=True,
        sort_key="oldest_message_s",
        gauges=(Gauge("queue_oldest_message_seconds", "Age of the oldest ready message"),),
    ),
    Column(
        "ready_samples",
        "ready_samples",
        leader_only=True,
        is_individual=True,
        in_api=ApiVisibility.NEVER,
    ),
    Column(
        "publish_rate",
        "publish_rate",
        leader_only=True,
        in_api=ApiVisibility.NEVER,
        sort_key="message_stats.publish_details.rate",
    ),
    Column(
        "deliver_rate",
        "delivery_rate",
        leader_only=True,
        in_api=ApiVisibility.NEVER,
        sort_key="message_stats.deliver_get_details.rate",
    ),
    Column(
        "ack_rate",
        "ack_rate",
        leader_only=True,
        in_api=ApiVisibility.NEVER,
        sort_key="message_stats.ack_details.rate",
    ),
    Column("message_stats", "message_stats", leader_only=True, is_individual=True),
    Column("messages_details", "messages_details", leader_only=True),
    Column("messages_ready_details", "ready_details", leader_only=True),
    Column("messages_unacknowledged_details", "unacknowledged_details", leader_only=True),
)
