"""The columns of `list_queues`, which are also the fields and Prometheus gauges of queues.

The command line imports this module, so it must not import the broker. A getter that needs the
broker's functions calls a method of `QueueItem`.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from amqbroker.management.columns import QUEUE_COARSE_METRICS, ApiVisibility, Column, Gauge
from amqbroker.management.state_columns import (
    AGE_COLUMN_BY_STATE,
    BYTES_COLUMN_BY_STATE,
    COUNT_COLUMN_BY_STATE,
)
from amqbroker.queues.state_names import BLOCKED, DEAD_LETTERING, DELAYED, UNACKNOWLEDGED

if TYPE_CHECKING:
    from amqbroker.management.listing import QueueItem
    from amqbroker.queues.streams.stream import Stream


def _state_columns(
    state: str,
    description: str,
    *,
    count_since: int,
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
            lambda row: row.count_in(state),
            since=count_since,
            leader_only=True,
            in_api=count_in_api,
            sort_key=COUNT_COLUMN_BY_STATE[state],
            gauges=(count,),
        ),
        Column(
            BYTES_COLUMN_BY_STATE[state],
            lambda row: row.bytes_in(state),
            since=4,
            leader_only=True,
            gauges=(size,),
        ),
        Column(
            AGE_COLUMN_BY_STATE[state],
            lambda row: row.oldest_age_s(state),
            since=4,
            leader_only=True,
            gauges=(age,),
        ),
    )


def _stream_column(
    name: str, getter: Callable[[Stream], int | None], *gauges: Gauge
) -> Column[QueueItem]:
    """Return a column whose value is null for a queue that is not a stream."""
    return Column(
        name,
        lambda row: None if row.queue.stream is None else getter(row.queue.stream),
        since=4,
        leader_only=True,
        gauges=gauges,
    )


STREAM_COLUMNS: Final = (
    _stream_column("first_offset", lambda stream: stream.first_offset()),
    _stream_column("last_offset", lambda stream: stream.last_offset()),
    _stream_column(
        "segments",
        lambda stream: len(stream.storage.segments()),
        Gauge("stream_segments", "Segment files of a stream"),
    ),
    _stream_column("messages_overtaken", lambda stream: int(stream.cursors.overtaken_count)),
)

QUEUE_COLUMNS: Final[tuple[Column[QueueItem], ...]] = (
    Column("name", lambda row: row.queue.name, in_api=ApiVisibility.ALWAYS, sort_key="name"),
    Column("vhost", lambda row: row.vhost.name, in_api=ApiVisibility.ALWAYS, sort_key="vhost"),
    Column("type", lambda row: row.type_name(), in_api=ApiVisibility.ALWAYS, sort_key="type"),
    Column(
        "durable", lambda row: row.queue.durable, in_api=ApiVisibility.ALWAYS, sort_key="durable"
    ),
    Column(
        "auto_delete",
        lambda row: row.queue.auto_delete,
        in_api=ApiVisibility.ALWAYS,
        sort_key="auto_delete",
    ),
    Column(
        "exclusive",
        lambda row: row.queue.owner != 0,
        in_api=ApiVisibility.ALWAYS,
        sort_key="exclusive",
    ),
    Column("owner_pid", lambda row: row.owner_pid(), in_api=ApiVisibility.NEVER),
    Column("arguments", lambda row: row.arguments(), in_api=ApiVisibility.ALWAYS),
    Column("policy", lambda row: row.policy()["policy"], sort_key="policy"),
    Column("operator_policy", lambda row: row.policy()["operator_policy"]),
    Column("effective_policy_definition", lambda row: row.policy()["effective_policy_definition"]),
    Column(
        "messages",
        lambda row: (
            int(row.queue.ready_count() + row.queue.unacked_messages() + row.queue.retrying_count())
            + row.count_in(DEAD_LETTERING)
        ),
        leader_only=True,
        in_api=ApiVisibility.ALWAYS,
        sort_key="messages",
        gauges=(Gauge("queue_messages", "Messages in any state", QUEUE_COARSE_METRICS),),
    ),
    Column(
        "messages_ready",
        lambda row: int(row.queue.ready_count()),
        leader_only=True,
        in_api=ApiVisibility.ALWAYS,
        sort_key="messages_ready",
        gauges=(Gauge("queue_messages_ready", "Messages ready", QUEUE_COARSE_METRICS),),
    ),
    *_state_columns(BLOCKED, "waiting for their group", count_since=4),
    *_state_columns(DELAYED, "waiting for a retry", count_since=3),
    *_state_columns(
        UNACKNOWLEDGED,
        "delivered and not yet acknowledged",
        count_since=0,
        metric="unacked",
        count_in_api=ApiVisibility.ALWAYS,
    ),
    *_state_columns(DEAD_LETTERING, "being dead-lettered", count_since=4),
    Column(
        "deduplicated",
        lambda row: 0 if row.queue.deduplication is None else row.queue.deduplication.dropped_count,
        since=3,
        leader_only=True,
    ),
    Column("ledger", lambda row: row.ledger(), since=5, leader_only=True),
    *STREAM_COLUMNS,
    Column("messages_grouped", lambda row: row.count_in(BLOCKED), since=3, leader_only=True),
    Column("messages_dlx", lambda row: row.count_in(DEAD_LETTERING), since=5, leader_only=True),
    Column(
        "message_bytes_dlx", lambda row: row.bytes_in(DEAD_LETTERING), since=5, leader_only=True
    ),
    Column(
        "messages_ram",
        lambda row: int(
            row.queue.ready_count() - row.paged_out_count() + row.queue.unacked_messages()
        ),
        leader_only=True,
        gauges=(Gauge("queue_messages_ram", "Messages in memory"),),
    ),
    Column(
        "messages_paged_out",
        lambda row: row.paged_out_count(),
        leader_only=True,
        gauges=(Gauge("queue_messages_paged_out", "Messages on disk only"),),
    ),
    Column(
        "message_bytes",
        lambda row: int(row.queue.ready_bytes()),
        leader_only=True,
        sort_key="message_bytes",
        gauges=(
            Gauge("queue_messages_bytes", "Size of message bodies in bytes"),
            Gauge("queue_messages_ready_bytes", "Size of the bodies of ready messages in bytes"),
        ),
    ),
    Column(
        "message_bytes_ram",
        lambda row: row.bytes_in_memory(),
        leader_only=True,
    ),
    Column(
        "memory",
        lambda row: row.memory(),
        leader_only=True,
        sort_key="memory",
        gauges=(Gauge("queue_process_memory_bytes", "Memory used by a queue"),),
    ),
    Column(
        "consumers",
        lambda row: len(row.queue.consumers.all),
        leader_only=True,
        sort_key="consumers",
        gauges=(Gauge("queue_consumers", "Consumers on a queue", "queue_consumer_count"),),
    ),
    Column(
        "consumer_capacity", lambda row: row.queue.consumers.capacity(), since=3, leader_only=True
    ),
    Column(
        "consumer_utilisation",
        lambda row: row.queue.consumers.capacity(),
        since=3,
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
        lambda row: row.exclusive_consumer().pid,
        leader_only=True,
        in_api=ApiVisibility.NEVER,
    ),
    Column("exclusive_consumer_tag", lambda row: row.exclusive_consumer().tag, leader_only=True),
    Column(
        "single_active_consumer_pid",
        lambda row: row.active_consumer().pid,
        leader_only=True,
        in_api=ApiVisibility.NEVER,
    ),
    Column("single_active_consumer_tag", lambda row: row.active_consumer().tag, leader_only=True),
    Column("state", lambda row: row.state(), in_api=ApiVisibility.ALWAYS, sort_key="state"),
    Column("leader", lambda row: row.leader(), in_api=ApiVisibility.ALWAYS, sort_key="node"),
    Column("in_sync", lambda row: row.in_sync_nodes(), in_api=ApiVisibility.ALWAYS),
    Column("members", lambda row: row.members(), in_api=ApiVisibility.ALWAYS),
    Column("online", lambda row: row.online_members(), in_api=ApiVisibility.ALWAYS),
    Column("slave_pids", lambda row: row.mirrors(), in_api=ApiVisibility.ALWAYS),
    Column(
        "synchronised_slave_pids", lambda row: row.mirrors_in_sync(), in_api=ApiVisibility.ALWAYS
    ),
    Column(
        "oldest_message_s",
        lambda row: row.oldest_ready_s(),
        leader_only=True,
        sort_key="oldest_message_s",
        gauges=(Gauge("queue_oldest_message_seconds", "Age of the oldest ready message"),),
    ),
    Column(
        "ready_samples",
        lambda row: row.ready_samples(),
        since=3,
        leader_only=True,
        in_api=ApiVisibility.NEVER,
    ),
    Column(
        "publish_rate",
        lambda row: row.rate("publish"),
        leader_only=True,
        in_api=ApiVisibility.NEVER,
        sort_key="message_stats.publish_details.rate",
    ),
    Column(
        "deliver_rate",
        lambda row: row.delivery_rate(),
        leader_only=True,
        in_api=ApiVisibility.NEVER,
        sort_key="message_stats.deliver_get_details.rate",
    ),
    Column(
        "ack_rate",
        lambda row: row.rate("ack"),
        leader_only=True,
        in_api=ApiVisibility.NEVER,
        sort_key="message_stats.ack_details.rate",
    ),
    Column("message_stats", lambda row: row.message_stats(), leader_only=True),
    Column("messages_details", lambda row: row.length_rate("messages"), leader_only=True),
    Column(
        "messages_ready_details", lambda row: row.length_rate("messages_ready"), leader_only=True
    ),
    Column(
        "messages_unacknowledged_details",
        lambda row: row.length_rate("messages_unacknowledged"),
        leader_only=True,
    ),
)
