"""The metrics that there are: their names and meanings, and where their values are.

Names are RabbitMQ's, without the prefix and without the `_total` of counters.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, final

from amqbroker.api.http import Item
from amqbroker.management.state_columns import AGES, BYTES, COUNTS, STATE_COLUMNS
from amqbroker.queues.discard import REASONS
from amqbroker.queues.state_names import BLOCKED, DEAD_LETTERING, DELAYED, UNACKNOWLEDGED

GAUGE: Final = "gauge"
COUNTER: Final = "counter"
# Metrics that begin like this are ages. Of several queues the largest counts, not the sum.
OLDEST: Final = "queue_oldest_"

Value = Callable[[Item], float]


def _count(name: str) -> Value:
    return lambda row: row[name]


def _stat(*names: str) -> Value:
    """The sum of these figures in `message_stats`."""
    return lambda row: sum(row["message_stats"].get(name, 0) for name in names)


@final
class Measure:
    """One metric of queues, channels or connections, and the family that it is asked for by."""

    def __init__(self, family: str, name: str, kind: str, what: str, value: Value) -> None:
        self.family = family
        self.name = name
        self.kind = kind
        self.what = what
        self.value = value


_COARSE: Final = "queue_coarse_metrics"
_QUEUE: Final = "queue_metrics"
_DELIVERED: Final = "queue_delivery_metrics"
_CHANNEL: Final = "channel_metrics"
_CONNECTION: Final = "connection_coarse_metrics"


def _of_state(state: str, word: str, which: str) -> tuple[Measure, ...]:
    """Count, bytes and age of the messages in a state, which the metrics' names call `word`."""
    name, age = f"queue_messages_{word}", f"{OLDEST}{word}_message_seconds"
    return (
        Measure(_COARSE, name, GAUGE, f"Messages {which}", _count(COUNTS[state])),
        Measure(_QUEUE, f"{name}_bytes", GAUGE, f"Bytes of messages {which}", _count(BYTES[state])),
        Measure(_QUEUE, age, GAUGE, f"Age of the oldest message {which}", _count(AGES[state])),
    )


QUEUES: Final = (
    Measure(_COARSE, "queue_messages_ready", GAUGE, "Messages ready", _count("messages_ready")),
    *_of_state(UNACKNOWLEDGED, "unacked", "delivered and not yet acknowledged"),
    *_of_state(BLOCKED, BLOCKED, "waiting for their group"),
    *_of_state(DELAYED, DELAYED, "waiting for a retry"),
    *_of_state(DEAD_LETTERING, DEAD_LETTERING, "being dead-lettered"),
    Measure(
        _COARSE,
        "queue_messages_without_consumer",
        GAUGE,
        "Messages ready in a queue that has no consumer",
        lambda row: 0 if row["consumers"] else row["messages_ready"],
    ),
    Measure(_COARSE, "queue_messages", GAUGE, "Messages in all", _count("messages")),
    Measure(
        "queue_consumer_count",
        "queue_consumers",
        GAUGE,
        "Consumers on a queue",
        _count("consumers"),
    ),
    Measure(
        _QUEUE,
        "queue_consumer_utilisation",
        GAUGE,
        "Share of time in which the next message could go out at once",
        _count("consumer_utilisation"),
    ),
    Measure(_QUEUE, "queue_process_memory_bytes", GAUGE, "Memory of a queue", _count("memory")),
    Measure(_QUEUE, "queue_messages_ram", GAUGE, "Messages in memory", _count("messages_ram")),
    Measure(
        _QUEUE,
        "queue_messages_paged_out",
        GAUGE,
        "Messages on disk only",
        _count("messages_paged_out"),
    ),
    Measure(
        _QUEUE,
        "queue_messages_bytes",
        GAUGE,
        "Bytes of the bodies of messages",
        _count("message_bytes"),
    ),
    Measure(
        _QUEUE,
        "queue_messages_ready_bytes",
        GAUGE,
        "Bytes of the bodies of ready messages",
        _count("message_bytes"),
    ),
    Measure(
        _QUEUE,
        f"{OLDEST}message_seconds",
        GAUGE,
        "For how long the oldest ready message has waited",
        _count("oldest_message_s"),
    ),
    Measure(
        _QUEUE,
        "queue_messages_published",
        COUNTER,
        "Messages that came to a queue",
        _stat("publish"),
    ),
    Measure(
        _DELIVERED,
        "queue_messages_delivered_ack",
        COUNTER,
        "Messages delivered with acknowledgements",
        _stat("deliver"),
    ),
    Measure(
        _DELIVERED,
        "queue_messages_delivered",
        COUNTER,
        "Messages delivered without acknowledgements",
        _stat("deliver_no_ack"),
    ),
    Measure(
        _DELIVERED,
        "queue_messages_redelivered",
        COUNTER,
        "Redelivered messages",
        _stat("redeliver"),
    ),
    Measure(_DELIVERED, "queue_messages_acked", COUNTER, "Acknowledged messages", _stat("ack")),
)
CHANNELS: Final = (
    Measure(_CHANNEL, "channel_consumers", GAUGE, "Consumers", _count("consumer_count")),
    Measure(
        _CHANNEL,
        "channel_messages_unacked",
        GAUGE,
        "Messages delivered and not yet acknowledged",
        _count("messages_unacknowledged"),
    ),
    Measure(
        _CHANNEL,
        "channel_messages_unconfirmed",
        GAUGE,
        "Messages published and not yet confirmed",
        _count("messages_unconfirmed"),
    ),
    Measure(
        _CHANNEL,
        "channel_messages_uncommitted",
        GAUGE,
        "Messages published in open transactions",
        _count("messages_uncommitted"),
    ),
    Measure(
        _CHANNEL,
        "channel_acks_uncommitted",
        GAUGE,
        "Acknowledgements in open transactions",
        _count("acks_uncommitted"),
    ),
    Measure(
        _CHANNEL, "channel_prefetch", GAUGE, "Limit of a channel", _count("global_prefetch_count")
    ),
    Measure(
        _CHANNEL, "channel_messages_published", COUNTER, "Messages published", _stat("publish")
    ),
    Measure(
        _CHANNEL, "channel_messages_confirmed", COUNTER, "Messages confirmed", _stat("confirm")
    ),
    Measure(
        _CHANNEL,
        "channel_messages_unroutable_returned",
        COUNTER,
        "Messages returned as unroutable",
        _stat("return_unroutable"),
    ),
    Measure(
        _CHANNEL,
        "channel_messages_unroutable_dropped",
        COUNTER,
        "Messages dropped as unroutable",
        _stat("drop_unroutable"),
    ),
    Measure(
        _CHANNEL,
        "channel_messages_delivered_ack",
        COUNTER,
        "Messages delivered with acknowledgements",
        _stat("deliver"),
    ),
    Measure(
        _CHANNEL,
        "channel_messages_delivered",
        COUNTER,
        "Messages delivered without acknowledgements",
        _stat("deliver_no_ack"),
    ),
    Measure(
        _CHANNEL,
        "channel_messages_redelivered",
        COUNTER,
        "Redelivered messages",
        _stat("redeliver"),
    ),
    Measure(_CHANNEL, "channel_messages_acked", COUNTER, "Acknowledged messages", _stat("ack")),
    Measure(_CHANNEL, "channel_get_ack", COUNTER, "basic.get with acknowledgements", _stat("get")),
    Measure(_CHANNEL, "channel_get", COUNTER, "basic.get without them", _stat("get_no_ack")),
    Measure(_CHANNEL, "channel_get_empty", COUNTER, "basic.get of nothing", _stat("get_empty")),
)
CONNECTIONS: Final = (
    Measure(
        _CONNECTION, "connection_incoming_bytes", COUNTER, "Bytes received", _count("recv_oct")
    ),
    Measure(_CONNECTION, "connection_outgoing_bytes", COUNTER, "Bytes sent", _count("send_oct")),
    Measure(
        _CONNECTION, "connection_incoming_packets", COUNTER, "Reads of a socket", _count("recv_cnt")
    ),
    Measure(
        _CONNECTION,
        "connection_outgoing_packets",
        COUNTER,
        "Writes to a socket",
        _count("send_cnt"),
    ),
    Measure(
        _CONNECTION,
        "connection_pending_packets",
        GAUGE,
        "Bytes that wait to be sent",
        _count("send_pend"),
    ),
    Measure(_CONNECTION, "connection_channels", GAUGE, "Open channels", _count("channels")),
)
KINDS: Final = (
    ("list_queues", QUEUES, {"vhost": "vhost", "queue": "name"}),
    ("list_channels", CHANNELS, {"channel": "name"}),
    ("list_connections", CONNECTIONS, {"connection": "name"}),
)
# What a list needs for the metrics of its rows.
COLUMNS: Final = {
    "list_queues": (
        *("name", "vhost", "messages_ready", "messages", "consumers", *STATE_COLUMNS),
        *("memory", "messages_ram", "messages_paged_out", "message_bytes", "oldest_message_s"),
        *("consumer_utilisation", "message_stats"),
    ),
    "list_channels": (
        *("name", "vhost", "consumer_count", "messages_unacknowledged", "messages_unconfirmed"),
        *("messages_uncommitted", "acks_uncommitted", "global_prefetch_count", "message_stats"),
    ),
    "list_connections": (
        *("name", "vhost", "recv_oct", "send_oct", "recv_cnt", "send_cnt", "send_pend", "channels"),
    ),
}
# Families of /metrics/detailed that have the metrics of others here.
ALSO: Final = {
    "connection_metrics": _CONNECTION,
    "channel_exchange_metrics": _CHANNEL,
    "channel_queue_metrics": _CHANNEL,
}
# Those that have metrics of the node, from NODE.
NODE_FAMILIES: Final = {
    "node_coarse_metrics": (
        *("process_open_fds", "process_open_tcp_sockets", "process_resident_memory_bytes"),
        "disk_space_available_bytes",
    ),
    "node_metrics": (
        *("process_max_fds", "process_max_tcp_sockets", "resident_memory_limit_bytes"),
        *("disk_space_available_limit_bytes", "erlang_uptime_seconds"),
    ),
}
CHURN_FAMILY: Final = "connection_churn_metrics"
# Those of the whole cluster.
VHOSTS: Final = (
    Measure("vhost_status", "vhost_status", GAUGE, "1 if a virtual host runs", lambda _: 1),
)
EXCHANGES: Final = (
    Measure("exchange_names", "exchange_name", GAUGE, "1 for each exchange", lambda _: 1),
    Measure(
        "exchange_bindings",
        "exchange_bindings",
        GAUGE,
        "Bindings from an exchange",
        _count("bindings"),
    ),
)
# Metrics of the node, by what `list_nodes` says.
NODE: Final = (
    ("process_resident_memory_bytes", GAUGE, "Memory used", _count("memory_bytes")),
    ("resident_memory_limit_bytes", GAUGE, "Memory high watermark", _count("memory_limit_bytes")),
    ("disk_space_available_bytes", GAUGE, "Disk space available", _count("disk_free_bytes")),
    (
        "disk_space_available_limit_bytes",
        GAUGE,
        "Free disk space low watermark",
        _count("disk_free_limit_bytes"),
    ),
    ("process_open_fds", GAUGE, "Open file descriptors", _count("files_open")),
    ("process_max_fds", GAUGE, "Open file descriptors limit", _count("files_max")),
    ("process_open_tcp_sockets", GAUGE, "Open TCP sockets", _count("connections")),
    ("process_max_tcp_sockets", GAUGE, "Open TCP sockets limit", _count("files_max")),
    ("erlang_uptime_seconds", GAUGE, "Node uptime", _count("uptime_s")),
    ("connections", GAUGE, "Connections currently open", _count("connections")),
    ("channels", GAUGE, "Channels currently open", _count("channels")),
    ("consumers", GAUGE, "Consumers currently connected", _count("consumers")),
    ("queues", GAUGE, "Queues that this node leads", _count("queues_led")),
    ("queue_copies_behind", GAUGE, "Copies that lack messages", _count("copies_behind")),
    ("journal_failed", GAUGE, "1 if the node needs a restart", lambda facts: bool(facts["fault"])),
    ("unreachable_cluster_peers_count", GAUGE, "Nodes out of reach", _count("nodes_unreachable")),
    (
        "zookeeper_unreachable",
        GAUGE,
        "1 if the node is in a cluster and cannot use ZooKeeper",
        _count("zookeeper_unreachable"),
    ),
    ("global_publishers", GAUGE, "Channels that have published", _count("publishers")),
    ("global_consumers", GAUGE, "Consumers currently connected", _count("consumers")),
    ("alarms_memory_used_watermark", GAUGE, "1 if there is a memory alarm", _count("memory_alarm")),
    (
        "alarms_free_disk_space_watermark",
        GAUGE,
        "1 if there is an alarm of free disk space",
        _count("disk_alarm"),
    ),
    ("alarms_file_descriptor_limit", GAUGE, "1 if there is an alarm of files", lambda _: 0),
)
CHURN: Final = {
    "connections_opened": "connection_created",
    "connections_closed": "connection_closed",
    "channels_opened": "channel_created",
    "channels_closed": "channel_closed",
    "queues_declared": "queue_declared",
    "queues_created": "queue_created",
    "queues_deleted": "queue_deleted",
}
GLOBAL: Final = {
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
