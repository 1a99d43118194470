"""The Prometheus metrics: their names, help texts and sources.

Names are RabbitMQ's, without the prefix and without the `_total` of counters. A gauge that exports
a queue's column is declared with that column, in management/listings/queue_columns.py.
"""

from collections.abc import Callable, Iterable, Mapping
from operator import itemgetter
from typing import Final, NamedTuple, final

from amqbroker.api.http import Item
from amqbroker.management.columns import QUEUE_COARSE_METRICS, QUEUE_METRICS
from amqbroker.management.listings.queue_columns import QUEUE_COLUMNS
from amqbroker.queue_options import STREAM
from amqbroker.queues.discard import REASONS
from amqbroker.transfer.relay.status import RUNNING

GAUGE: Final = "gauge"
COUNTER: Final = "counter"
# Metrics with this prefix are ages, so they are aggregated by maximum instead of by sum.
AGE_METRIC_PREFIX: Final = "queue_oldest_"


class Source(NamedTuple):
    """The function that computes a metric from a row, and the columns that it reads.

    The function returns None if the metric does not apply to the row's object. `total`
    reads the metric from the totals of all queues, if `read` cannot.
    """

    read: Callable[[Item], float | None]
    columns: tuple[str, ...] = ()
    total: Callable[[Item], float] | None = None


def _column_source(column: str) -> Source:
    return Source(itemgetter(column), (column,))


def _message_stats_source(name: str) -> Source:
    """Return the source that reads the counter `name` from a row's `message_stats`."""
    return Source(lambda row: row["message_stats"].get(name, 0), ("message_stats",))


@final
class MetricSpec:
    """The definition of a Prometheus metric.

    `family` is the value of the `family` query parameter that selects the metric in
    /metrics/detailed. A metric whose family is None is not served by that endpoint.
    """

    def __init__(
        self, family: str | None, name: str, kind: str, help_text: str, source: Source
    ) -> None:
        self.family = family
        self.name = name
        self.kind = kind
        self.help_text = help_text
        self.value = source.read
        self.total = source.total or source.read
        self.columns = source.columns


def columns_for(specs: Iterable[MetricSpec], labels: Mapping[str, str]) -> list[str]:
    """Return the columns needed to compute and label these metrics, and to filter by vhost."""
    values = [column for spec in specs for column in spec.columns]
    return list(dict.fromkeys(["vhost", *labels.values(), *values]))


_NODE_FAMILY: Final = "node_metrics"
_NODE_COARSE_FAMILY: Final = "node_coarse_metrics"
_DELIVERY_FAMILY: Final = "queue_delivery_metrics"
_STREAM_FAMILY: Final = "stream_consumer_metrics"
_LINK_FAMILY: Final = "link_metrics"
_CHANNEL_FAMILY: Final = "channel_metrics"
_CONNECTION_FAMILY: Final = "connection_coarse_metrics"


QUEUE_METRIC_SPECS: Final = (
    *(
        MetricSpec(gauge.family, gauge.name, GAUGE, gauge.help, _column_source(column.name))
        for column in QUEUE_COLUMNS
        for gauge in column.gauges
    ),
    MetricSpec(
        QUEUE_COARSE_METRICS,
        "queue_messages_without_consumer",
        GAUGE,
        "Messages ready in a queue that has no consumer",
        Source(
            lambda row: 0 if row["consumers"] or row["type"] == STREAM else row["messages_ready"],
            ("consumers", "type", "messages_ready"),
            itemgetter("messages_without_consumer"),
        ),
    ),
    MetricSpec(
        _STREAM_FAMILY,
        "stream_messages_overtaken",
        COUNTER,
        "Messages that retention removed from a stream before a consumer received them",
        _column_source("messages_overtaken"),
    ),
    MetricSpec(
        QUEUE_METRICS,
        "queue_messages_published",
        COUNTER,
        "Messages published to a queue",
        _message_stats_source("publish"),
    ),
    MetricSpec(
        _DELIVERY_FAMILY,
        "queue_messages_delivered_ack",
        COUNTER,
        "Messages delivered with acknowledgements",
        _message_stats_source("deliver"),
    ),
    MetricSpec(
        _DELIVERY_FAMILY,
        "queue_messages_delivered",
        COUNTER,
        "Messages delivered without acknowledgements",
        _message_stats_source("deliver_no_ack"),
    ),
    MetricSpec(
        _DELIVERY_FAMILY,
        "queue_messages_redelivered",
        COUNTER,
        "Redelivered messages",
        _message_stats_source("redeliver"),
    ),
    MetricSpec(
        _DELIVERY_FAMILY,
        "queue_messages_acked",
        COUNTER,
        "Acknowledged messages",
        _message_stats_source("ack"),
    ),
)
CHANNEL_METRIC_SPECS: Final = (
    MetricSpec(
        _CHANNEL_FAMILY, "channel_consumers", GAUGE, "Consumers", _column_source("consumer_count")
    ),
    MetricSpec(
        _CHANNEL_FAMILY,
        "channel_messages_unacked",
        GAUGE,
        "Messages delivered and not yet acknowledged",
        _column_source("messages_unacknowledged"),
    ),
    MetricSpec(
        _CHANNEL_FAMILY,
        "channel_messages_unconfirmed",
        GAUGE,
        "Messages published and not yet confirmed",
        _column_source("messages_unconfirmed"),
    ),
    MetricSpec(
        _CHANNEL_FAMILY,
        "channel_messages_uncommitted",
        GAUGE,
        "Messages published in open transactions",
        _column_source("messages_uncommitted"),
    ),
    MetricSpec(
        _CHANNEL_FAMILY,
        "channel_acks_uncommitted",
        GAUGE,
        "Acknowledgements in open transactions",
        _column_source("acks_uncommitted"),
    ),
    MetricSpec(
        _CHANNEL_FAMILY,
        "channel_prefetch",
        GAUGE,
        "Channel prefetch limit",
        _column_source("global_prefetch_count"),
    ),
    MetricSpec(
        _CHANNEL_FAMILY,
        "channel_messages_published",
        COUNTER,
        "Messages published",
        _message_stats_source("publish"),
    ),
    MetricSpec(
        _CHANNEL_FAMILY,
        "channel_messages_confirmed",
        COUNTER,
        "Messages confirmed",
        _message_stats_source("confirm"),
    ),
    MetricSpec(
        _CHANNEL_FAMILY,
        "channel_messages_unroutable_returned",
        COUNTER,
        "Messages returned as unroutable",
        _message_stats_source("return_unroutable"),
    ),
    MetricSpec(
        _CHANNEL_FAMILY,
        "channel_messages_unroutable_dropped",
        COUNTER,
        "Messages dropped as unroutable",
        _message_stats_source("drop_unroutable"),
    ),
    MetricSpec(
        _CHANNEL_FAMILY,
        "channel_messages_delivered_ack",
        COUNTER,
        "Messages delivered with acknowledgements",
        _message_stats_source("deliver"),
    ),
    MetricSpec(
        _CHANNEL_FAMILY,
        "channel_messages_delivered",
        COUNTER,
        "Messages delivered without acknowledgements",
        _message_stats_source("deliver_no_ack"),
    ),
    MetricSpec(
        _CHANNEL_FAMILY,
        "channel_messages_redelivered",
        COUNTER,
        "Redelivered messages",
        _message_stats_source("redeliver"),
    ),
    MetricSpec(
        _CHANNEL_FAMILY,
        "channel_messages_acked",
        COUNTER,
        "Acknowledged messages",
        _message_stats_source("ack"),
    ),
    MetricSpec(
        _CHANNEL_FAMILY,
        "channel_get_ack",
        COUNTER,
        "Messages fetched by basic.get with acknowledgements",
        _message_stats_source("get"),
    ),
    MetricSpec(
        _CHANNEL_FAMILY,
        "channel_get",
        COUNTER,
        "Messages fetched by basic.get without acknowledgements",
        _message_stats_source("get_no_ack"),
    ),
    MetricSpec(
        _CHANNEL_FAMILY,
        "channel_get_empty",
        COUNTER,
        "basic.get requests that found no message",
        _message_stats_source("get_empty"),
    ),
)
CONNECTION_METRIC_SPECS: Final = (
    MetricSpec(
        _CONNECTION_FAMILY,
        "connection_incoming_bytes",
        COUNTER,
        "Bytes received",
        _column_source("recv_oct"),
    ),
    MetricSpec(
        _CONNECTION_FAMILY,
        "connection_outgoing_bytes",
        COUNTER,
        "Bytes sent",
        _column_source("send_oct"),
    ),
    MetricSpec(
        _CONNECTION_FAMILY,
        "connection_incoming_packets",
        COUNTER,
        "Socket reads",
        _column_source("recv_cnt"),
    ),
    MetricSpec(
        _CONNECTION_FAMILY,
        "connection_outgoing_packets",
        COUNTER,
        "Socket writes",
        _column_source("send_cnt"),
    ),
    MetricSpec(
        _CONNECTION_FAMILY,
        "connection_pending_packets",
        GAUGE,
        "Bytes waiting to be sent",
        _column_source("send_pend"),
    ),
    MetricSpec(
        _CONNECTION_FAMILY,
        "connection_channels",
        GAUGE,
        "Open channels",
        _column_source("channels"),
    ),
)
LINK_METRIC_SPECS: Final = (
    MetricSpec(
        _LINK_FAMILY,
        "link_up",
        GAUGE,
        "1 if a shovel or federation link is running",
        Source(lambda row: row["state"] == RUNNING, ("state",)),
    ),
    MetricSpec(
        _LINK_FAMILY,
        "link_forwarded",
        COUNTER,
        "Messages that the destination of a link has accepted",
        _column_source("forwarded"),
    ),
    MetricSpec(
        _LINK_FAMILY,
        "link_backlog",
        GAUGE,
        "Messages ready in the source queue of a link",
        Source(lambda row: row["backlog"] or 0, ("backlog",)),
    ),
)
STREAM_NAME_METRIC_SPECS: Final = (
    MetricSpec(
        _STREAM_FAMILY,
        "stream_consumer_lag",
        GAUGE,
        "Messages from the stored offset of a consumer name to the end of its stream",
        _column_source("lag"),
    ),
)
OBJECT_METRICS: Final = (
    (
        "list_stream_offsets",
        STREAM_NAME_METRIC_SPECS,
        {"vhost": "vhost", "queue": "stream", "name": "name"},
    ),
    ("list_link_reports", LINK_METRIC_SPECS, {"vhost": "vhost", "kind": "kind", "link": "name"}),
    ("list_queues", QUEUE_METRIC_SPECS, {"vhost": "vhost", "queue": "name"}),
    ("list_channels", CHANNEL_METRIC_SPECS, {"channel": "name"}),
    ("list_connections", CONNECTION_METRIC_SPECS, {"connection": "name"}),
)
_LEDGER_SPECS: Final = tuple(
    MetricSpec("ledger_metrics", name, COUNTER, help_text, _column_source(column))
    for name, help_text, column in (
        ("queue_messages_removed", "Messages that left a queue", "removed"),
        ("queue_messages_refused", "Messages that a queue did not accept", "refused"),
        ("exchange_messages_unroutable", "Messages dropped as unroutable", "unroutable"),
        ("exchange_messages_returned", "Messages returned as unroutable", "returned"),
    )
)
# These are not aggregated, because the node keeps its own totals.
LEDGER_METRICS: Final = (
    (
        "list_ledger_entries",
        _LEDGER_SPECS[:2],
        {"vhost": "vhost", "queue": "queue", "reason": "reason"},
    ),
    ("list_unroutable", _LEDGER_SPECS[2:], {"vhost": "vhost", "exchange": "exchange"}),
)
# Family names that /metrics/detailed accepts as aliases for other families.
FAMILY_ALIASES: Final = {
    "connection_metrics": _CONNECTION_FAMILY,
    "channel_exchange_metrics": _CHANNEL_FAMILY,
    "channel_queue_metrics": _CHANNEL_FAMILY,
}
CHURN_FAMILY: Final = "connection_churn_metrics"
# Cluster-wide metrics.
VHOST_METRIC_SPECS: Final = (
    MetricSpec(
        "vhost_status",
        "vhost_status",
        GAUGE,
        "1 if the virtual host is running",
        Source(lambda _: 1),
    ),
)
EXCHANGE_METRIC_SPECS: Final = (
    MetricSpec(
        "exchange_names", "exchange_name", GAUGE, "1 for each exchange", Source(lambda _: 1)
    ),
    MetricSpec(
        "exchange_bindings",
        "exchange_bindings",
        GAUGE,
        "Bindings from an exchange",
        _column_source("bindings"),
    ),
)


def _disk_metric(name: str, kind: str, help_text: str, field: str) -> MetricSpec:
    """Return the metric for a field of the node's `disk_health`. A list is counted."""

    def read(facts: Item) -> float:
        value = facts["disk_health"][field]
        return float(len(value) if isinstance(value, list) else value)

    return MetricSpec(None, f"disk_{name}", kind, help_text, Source(read))


_DISK_METRIC_SPECS: Final = (
    _disk_metric("damage_found", COUNTER, "Files found damaged or missing", "damage_found"),
    _disk_metric("repairs", COUNTER, "Files and replicas repaired", "repairs"),
    _disk_metric(
        "files_awaiting_repair", GAUGE, "Damaged files being replaced", "files_awaiting_repair"
    ),
    _disk_metric(
        "replicas_awaiting_repair",
        GAUGE,
        "Replicas that must copy data from another node",
        "replicas_awaiting_repair",
    ),
    _disk_metric(
        "unrepairable_segments",
        GAUGE,
        "Damaged segments without another replica",
        "unrepairable_segments",
    ),
    _disk_metric(
        "messages_lost", COUNTER, "Unreadable messages that were skipped", "messages_lost"
    ),
    _disk_metric(
        "journal_records_lost",
        GAUGE,
        "1 if a node with unreplicated data started on a damaged journal",
        "journal_records_lost",
    ),
    _disk_metric(
        "set_aside_directories", GAUGE, "Copies of data that the cluster lacks", "set_aside"
    ),
    _disk_metric("verified_bytes", COUNTER, "Bytes read by verification", "verified_bytes"),
    _disk_metric(
        "verification_passes", COUNTER, "Complete passes of verification", "verification_passes"
    ),
    _disk_metric(
        "verification_age_seconds",
        GAUGE,
        "Time since the last complete pass of verification began",
        "verification_age_s",
    ),
)
# Node metrics, computed from the result of `list_nodes`.
NODE_METRIC_SPECS: Final = (
    MetricSpec(
        _NODE_COARSE_FAMILY,
        "process_resident_memory_bytes",
        GAUGE,
        "Memory used",
        _column_source("memory_bytes"),
    ),
    MetricSpec(
        _NODE_FAMILY,
        "resident_memory_limit_bytes",
        GAUGE,
        "Memory high watermark",
        _column_source("memory_limit_bytes"),
    ),
    MetricSpec(
        _NODE_COARSE_FAMILY,
        "disk_space_available_bytes",
        GAUGE,
        "Disk space available",
        _column_source("disk_free_bytes"),
    ),
    MetricSpec(
        _NODE_FAMILY,
        "disk_space_available_limit_bytes",
        GAUGE,
        "Free disk space low watermark",
        _column_source("disk_free_limit_bytes"),
    ),
    MetricSpec(
        _NODE_COARSE_FAMILY,
        "process_open_fds",
        GAUGE,
        "Open file descriptors",
        _column_source("files_open"),
    ),
    MetricSpec(
        _NODE_FAMILY,
        "process_max_fds",
        GAUGE,
        "Open file descriptors limit",
        _column_source("files_max"),
    ),
    MetricSpec(
        _NODE_COARSE_FAMILY,
        "process_open_tcp_sockets",
        GAUGE,
        "Open TCP sockets",
        _column_source("connections"),
    ),
    MetricSpec(
        _NODE_FAMILY,
        "process_max_tcp_sockets",
        GAUGE,
        "Open TCP sockets limit",
        _column_source("files_max"),
    ),
    MetricSpec(
        _NODE_FAMILY, "erlang_uptime_seconds", GAUGE, "Node uptime", _column_source("uptime_s")
    ),
    MetricSpec(
        None, "connections", GAUGE, "Connections currently open", _column_source("connections")
    ),
    MetricSpec(None, "channels", GAUGE, "Channels currently open", _column_source("channels")),
    MetricSpec(
        None, "consumers", GAUGE, "Consumers currently connected", _column_source("consumers")
    ),
    MetricSpec(None, "queues", GAUGE, "Queues that this node leads", _column_source("queues_led")),
    MetricSpec(
        None,
        "queue_copies_behind",
        GAUGE,
        "Replicas that are not in sync",
        _column_source("copies_behind"),
    ),
    MetricSpec(
        None,
        "journal_failed",
        GAUGE,
        "1 if the node needs a restart",
        Source(lambda facts: bool(facts["fault"])),
    ),
    *_DISK_METRIC_SPECS,
    MetricSpec(
        None,
        "unreachable_cluster_peers_count",
        GAUGE,
        "Unreachable cluster nodes",
        _column_source("nodes_unreachable"),
    ),
    MetricSpec(
        None,
        "queues_down",
        GAUGE,
        "Durable queues of the cluster that have no leader",
        _column_source("queues_down"),
    ),
    MetricSpec(
        None,
        "remote_guest",
        GAUGE,
        "1 if other hosts can log in as guest with the default password",
        _column_source("remote_guest"),
    ),
    MetricSpec(
        None,
        "zookeeper_unreachable",
        GAUGE,
        "1 if the node is in a cluster and cannot use ZooKeeper",
        _column_source("zookeeper_unreachable"),
    ),
    MetricSpec(
        None,
        "disk_slow",
        GAUGE,
        "1 if the node is in a cluster and its journal writes take more than a second",
        _column_source("disk_is_slow"),
    ),
    MetricSpec(
        None,
        "node_demoted",
        GAUGE,
        "1 if the node lags so much that its cluster does not wait for it",
        _column_source("is_demoted"),
    ),
    MetricSpec(
        None,
        "replica_bypass_seconds",
        COUNTER,
        "Time for which the node has confirmed messages without a lagging replica",
        _column_source("bypassed_s"),
    ),
    MetricSpec(
        None,
        "replica_lag_seconds",
        GAUGE,
        "Time that the slowest other node takes to store this node's writes",
        _column_source("replica_lag_s"),
    ),
    MetricSpec(None, "io_sync_ops", COUNTER, "Synced journal writes", _column_source("sync_count")),
    MetricSpec(
        None,
        "io_sync_time_seconds",
        COUNTER,
        "Total duration of synced journal writes",
        _column_source("sync_s"),
    ),
    MetricSpec(
        None,
        "plaintext_nodes",
        GAUGE,
        "Unencrypted nodes that have an empty key source or encrypted peers",
        _column_source("plaintext_nodes"),
    ),
    MetricSpec(
        None,
        "global_publishers",
        GAUGE,
        "Channels that have published",
        _column_source("publishers"),
    ),
    MetricSpec(
        None,
        "global_consumers",
        GAUGE,
        "Consumers currently connected",
        _column_source("consumers"),
    ),
    MetricSpec(
        None,
        "alarms_memory_used_watermark",
        GAUGE,
        "1 if there is a memory alarm",
        _column_source("memory_alarm"),
    ),
    MetricSpec(
        None,
        "alarms_free_disk_space_watermark",
        GAUGE,
        "1 if there is a free disk space alarm",
        _column_source("disk_alarm"),
    ),
    MetricSpec(
        None,
        "alarms_file_descriptor_limit",
        GAUGE,
        "1 if there is a file descriptor alarm",
        Source(lambda _: 0),
    ),
)
CHURN_COUNTER_BY_METRIC: Final = {
    "connections_opened": "connection_created",
    "connections_closed": "connection_closed",
    "channels_opened": "channel_created",
    "channels_closed": "channel_closed",
    "queues_declared": "queue_declared",
    "queues_created": "queue_created",
    "queues_deleted": "queue_deleted",
}
COUNTERS_BY_GLOBAL_METRIC: Final = {
    "global_messages_received": ("publish",),
    "global_messages_received_confirm": ("publish_confirm",),
    "global_messages_confirmed": ("confirm",),
    "global_messages_routed": ("publish_out",),
    "global_messages_unroutable_returned": ("return_unroutable",),
    "global_messages_unroutable_dropped": ("drop_unroutable",),
    "global_messages_delivered": ("deliver", "deliver_no_ack", "get", "get_no_ack"),
    "global_messages_delivered_consume_manual_ack": ("deliver",),
    "global_messages_delivered_consume_auto_ack": ("deliver_no_ack",),
    "global_messages_delivered_get_manual_ack": ("get",),
    "global_messages_delivered_get_auto_ack": ("get_no_ack",),
    "global_messages_get_empty": ("get_empty",),
    "global_messages_redelivered": ("redeliver",),
    "global_messages_acknowledged": ("ack",),
    **{f"global_messages_dead_lettered_{each}": (f"dead_letter_{each}",) for each in REASONS},
}
