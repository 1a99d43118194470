"""The fields of connections, channels, consumers, exchanges and bindings in the HTTP API.

Source: RabbitMQ's `rabbit_mgmt_format`.
"""

from typing import Final

from amqbroker.api.http import Item
from amqbroker.api.listings.documents import ABSENT, Computed, Field, Kind


def null_if_empty(name: object) -> object:
    """Return None for a name that is not set, as RabbitMQ does."""
    return None if name == "" else name


def absent_if_empty(value: object) -> object:
    """Return ABSENT for an empty name, list or table."""
    return value or ABSENT


def _fields(*names: str) -> list[Field]:
    return [Field(name) for name in names]


def _optional(name: str) -> Field:
    return Field(name, Computed(absent_if_empty, name))


def _if_encrypted(value: object, is_encrypted: object) -> object:
    return value if is_encrypted else None


def _network(_name: object) -> str:
    return "network"


def _connection_details(name: str) -> Item:
    """Build `connection_details` by parsing a name, `host:port -> host:port`."""
    host, _, port = name.partition(" -> ")[0].rpartition(":")
    return {"name": name, "peer_host": host, "peer_port": int(port or "0")}


def _channel_details(name: str, node: object, user: object) -> object:
    """Build `channel_details` by parsing a name, `host:port -> host:port (number)`."""
    if not name:
        return ABSENT
    connection, _, number = name.removesuffix(")").rpartition(" (")
    host, _, port = connection.partition(" -> ")[0].rpartition(":")
    return {
        "connection_name": connection,
        "name": name,
        "node": node or "",
        "number": int(number or "0"),
        "peer_host": host,
        "peer_port": int(port or "0"),
        "user": user,
    }


def _queue_reference(name: object, vhost: object) -> Item:
    return {"name": name, "vhost": vhost}


CONNECTION: Final = Kind(
    "list_connections",
    ("name", "node"),
    [
        *_fields("name", "vhost", "user"),
        _optional("user_provided_name"),
        *_fields("host", "port", "peer_host", "peer_port", "ssl"),
        Field("ssl_protocol", Computed(_if_encrypted, "ssl_protocol", "ssl")),
        Field("ssl_cipher", Computed(_if_encrypted, "ssl_cipher", "ssl")),
        *_fields("state", "channels", "protocol", "auth_mechanism", "timeout", "frame_max"),
        *_fields("channel_max", "client_properties", "send_pend", "connected_at", "recv_oct"),
        *_fields("recv_cnt", "send_oct", "send_cnt", "recv_oct_details", "send_oct_details"),
        Field("node"),
        Field("type", Computed(_network, "name")),
        Field("user_who_performed_action", "user"),
    ],
)
CHANNEL: Final = Kind(
    "list_channels",
    ("name", "node"),
    [
        *_fields("name", "number", "vhost", "user", "state", "transactional", "confirm"),
        *_fields("consumer_count", "messages_unacknowledged", "messages_unconfirmed"),
        *_fields("messages_uncommitted", "acks_uncommitted", "prefetch_count"),
        Field("global_prefetch_count"),
        _optional("message_stats"),
        Field("node"),
        Field("connection_details", Computed(_connection_details, "connection_name")),
        Field("user_who_performed_action", "user"),
    ],
)
CONSUMER: Final = Kind(
    "list_consumers",
    ("vhost", "queue_name", "consumer_tag", "channel_pid", "node"),
    [
        *_fields("consumer_tag", "ack_required", "active", "activity_status", "arguments"),
        *_fields("exclusive", "prefetch_count", "idle_reason", "messages_unacknowledged"),
        _optional("user_provided_name"),
        *_fields("client", "consumer_timeout"),
        Field("channel_details", Computed(_channel_details, "channel_name", "node", "user")),
        Field("queue", Computed(_queue_reference, "queue_name", "vhost")),
    ],
)
EXCHANGE: Final = Kind(
    "list_exchanges",
    ("vhost", "name"),
    [
        *_fields("name", "vhost", "type", "durable", "auto_delete", "internal", "arguments"),
        _optional("policy"),
        _optional("message_stats"),
    ],
)
BINDING: Final = Kind(
    "list_bindings",
    ("vhost", "source_name", "destination_name", "destination_kind", "properties_key"),
    [
        Field("source", "source_name"),
        Field("vhost"),
        Field("destination", "destination_name"),
        Field("destination_type", "destination_kind"),
        *_fields("routing_key", "arguments", "properties_key"),
    ],
)
