"""The columns of `list_queues`, which are also the fields and Prometheus gauges of queues.

The command line imports this module, so it must not import the broker. A column therefore
names an attribute of `QueueItem`.
"""

from functools import partial
from typing import TYPE_CHECKING, Final

from amqbroker.management.columns import QUEUE_COARSE_METRICS, ApiVisibility, Column, Gauge
from amqbroker.management.listings.state_columns import (
    AGE_COLUMN_BY_STATE,
    BYTES_COLUMN_BY_STATE,
    COUNT_COLUMN_BY_STATE,
)
from amqbroker.management.schema import (
    flag,
    integer,
    nullable,
    number,
    reference,
    table,
    text,
    texts,
)
from amqbroker.queues.state_names import BLOCKED, DEAD_LETTERING, DELAYED, SCHEDULED, UNACKNOWLEDGED

if TYPE_CHECKING:
    from amqbroker.management.listings.queue_item import QueueItem

# A column that the HTTP API includes even with `disable_stats=true`.
_basic: Final = partial(Column, in_api=ApiVisibility.ALWAYS)
_statistic: Final = partial(Column, leader_only=True)
# A statistic that is not a field of the HTTP API.
_unlisted: Final = partial(Column, leader_only=True, in_api=ApiVisibility.NEVER)

_POLICY: Final = nullable(text("The name of the one that applies."))
_STREAMS_ONLY: Final = nullable(integer("Streams only."))
_DLX: Final = integer("RabbitMQ's names for `dead_lettering`.")
_CAPACITY: Final = number("The fraction of time in which the queue can deliver immediately.")
_REPLICAS: Final = texts("Quorum queues and streams: all and running replicas.")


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
        _statistic(
            COUNT_COLUMN_BY_STATE[state],
            f"{state}.count",
            integer("The messages in that state."),
            in_api=count_in_api,
            sort_key=COUNT_COLUMN_BY_STATE[state],
            gauges=(count,),
        ),
        _statistic(
            BYTES_COLUMN_BY_STATE[state],
            f"{state}.body_bytes",
            nullable(integer("Body bytes in that state.")),
            gauges=(size,),
        ),
        _statistic(
            AGE_COLUMN_BY_STATE[state],
            f"{state}.oldest_s",
            nullable(number("The age of the oldest message in that state.")),
            gauges=(age,),
        ),
    )


# Their values are null for a queue that is not a stream.
STREAM_COLUMNS: Final[tuple[Column[QueueItem], ...]] = (
    _statistic("first_offset", "first_offset", _STREAMS_ONLY),
    _statistic("last_offset", "last_offset", _STREAMS_ONLY),
    _statistic(
        "segments",
        "segments",
        _STREAMS_ONLY,
        gauges=(Gauge("stream_segments", "Segment files of a stream"),),
    ),
    _statistic(
        "messages_overtaken",
        "overtaken",
        integer("Streams: removed by retention before a consumer received them."),
    ),
)

QUEUE_COLUMNS: Final[tuple[Column[QueueItem], ...]] = (
    _basic("name", "queue.name", text(), is_individual=True, sort_key="name"),
    _basic("vhost", "vhost.name", text(), sort_key="vhost"),
    _basic("type", "type_name", text("`classic`, `quorum` or `stream`."), sort_key="type"),
    _basic("durable", "queue.durable", flag(), sort_key="durable"),
    _basic("auto_delete", "queue.auto_delete", flag(), sort_key="auto_delete"),
    _basic("exclusive", "is_exclusive", flag(), sort_key="exclusive"),
    Column("owner_pid", "owner_pid", is_individual=True, in_api=ApiVisibility.NEVER),
    _basic("arguments", "arguments", table(), is_individual=True),
    Column("policy", "policy", _POLICY, sort_key="policy"),
    Column("operator_policy", "operator_policy", _POLICY),
    Column("effective_policy_definition", "policy_definition", table("Both policies, merged.")),
    _basic(
        "messages",
        "messages",
        integer("The messages in all states."),
        leader_only=True,
        sort_key="messages",
        gauges=(Gauge("queue_messages", "Messages in any state", QUEUE_COARSE_METRICS),),
    ),
    _basic(
        "messages_ready",
        "ready",
        integer("Ready and blocked messages."),
        leader_only=True,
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
    _statistic(
        "unreadable_times",
        "unreadable_times",
        nullable(integer("The messages whose schedule header was unreadable.")),
    ),
    _statistic("deduplicated", "deduplicated", integer("The duplicates that were dropped.")),
    _statistic("ledger", "ledger", reference("Ledger"), is_individual=True),
    *STREAM_COLUMNS,
    # A node of 0.11 may ask for this column, and takes a refusal to mean that the queues are down.
    _unlisted("messages_grouped", "blocked.count"),
    _statistic("messages_dlx", "dead_lettering.count", _DLX),
    _statistic("message_bytes_dlx", "dead_lettering.body_bytes", _DLX),
    _statistic(
        "messages_ram",
        "in_memory",
        integer("In memory."),
        gauges=(Gauge("queue_messages_ram", "Messages in memory"),),
    ),
    _statistic(
        "messages_paged_out",
        "paged_out",
        integer("On disk only."),
        gauges=(Gauge("queue_messages_paged_out", "Messages on disk only"),),
    ),
    _statistic(
        "message_bytes",
        "ready_bytes",
        integer("Body bytes of `messages_ready`."),
        sort_key="message_bytes",
        gauges=(
            Gauge("queue_messages_bytes", "Size of message bodies in bytes"),
            Gauge("queue_messages_ready_bytes", "Size of the bodies of ready messages in bytes"),
        ),
    ),
    _statistic("message_bytes_ram", "bytes_in_memory", integer("In memory.")),
    _statistic(
        "memory",
        "memory",
        integer("The bytes of memory that the queue uses."),
        sort_key="memory",
        gauges=(Gauge("queue_process_memory_bytes", "Memory used by a queue"),),
    ),
    _statistic(
        "consumers",
        "consumers",
        integer(),
        sort_key="consumers",
        gauges=(Gauge("queue_consumers", "Consumers on a queue", "queue_consumer_count"),),
    ),
    _statistic("consumer_capacity", "consumer_capacity", _CAPACITY),
    _statistic(
        "consumer_utilisation",
        "consumer_capacity",
        _CAPACITY,
        gauges=(
            Gauge(
                "queue_consumer_utilisation",
                "Fraction of time in which a queue can deliver immediately",
            ),
        ),
    ),
    _unlisted("exclusive_consumer_pid", "exclusive_consumer_pid"),
    _statistic("exclusive_consumer_tag", "exclusive_consumer_tag", nullable(text())),
    _unlisted("single_active_consumer_pid", "active_consumer_pid"),
    _statistic("single_active_consumer_tag", "active_consumer_tag", nullable(text())),
    _basic(
        "state",
        "state",
        text("`running`, `paused`, or `down` if it has no leader."),
        sort_key="state",
    ),
    _basic(
        "leader", "leader", text("Quorum queues and streams: the same as `node`."), sort_key="node"
    ),
    _basic(
        "in_sync",
        "in_sync_nodes",
        texts("Replicated queues: the nodes whose replicas are in sync."),
    ),
    _basic("members", "members", _REPLICAS),
    _basic("online", "online_members", _REPLICAS),
    _basic("slave_pids", "mirrors"),
    _basic("synchronised_slave_pids", "mirrors_in_sync"),
    _statistic(
        "oldest_message_s",
        "oldest_ready_s",
        number("The age of the oldest ready or blocked message, in seconds."),
        sort_key="oldest_message_s",
        gauges=(Gauge("queue_oldest_message_seconds", "Age of the oldest ready message"),),
    ),
    _unlisted("ready_samples", "ready_samples", is_individual=True),
    _unlisted("publish_rate", "publish_rate", sort_key="message_stats.publish_details.rate"),
    _unlisted("deliver_rate", "delivery_rate", sort_key="message_stats.deliver_get_details.rate"),
    _unlisted("ack_rate", "ack_rate", sort_key="message_stats.ack_details.rate"),
    _statistic(
        "message_stats",
        "message_stats",
        table(
            "Counters such as `publish`, `deliver_get`, `ack` and `redeliver`, each with a rate in "
            "`NAME_details`. It may be absent until there is traffic.",
            additionalProperties={"anyOf": [integer(), reference("Rate")]},
        ),
        is_individual=True,
    ),
    _statistic("messages_details", "messages_details", reference("Rate")),
    _statistic("messages_ready_details", "ready_details", reference("Rate")),
    _statistic("messages_unacknowledged_details", "unacknowledged_details", reference("Rate")),
)
