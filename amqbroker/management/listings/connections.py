"""The listings of connections and their channels.

Source: the info keys of RabbitMQ's `rabbit_reader` and `rabbit_channel`.
"""

from collections.abc import Iterable, Iterator, Mapping
from typing import Final

from amqbroker.core.broker import Broker
from amqbroker.core.vhost import VirtualHost
from amqbroker.management.columns import Column
from amqbroker.management.listings.listing import ListingSpec
from amqbroker.management.listings.pids import channel_pid, connection_pid_of
from amqbroker.management.listings.statistics import (
    CHANNEL_COUNTERS,
    message_stats,
    rate,
)
from amqbroker.management.values import table_to_json, to_json
from amqbroker.runtime.traffic import Traffic
from amqbroker.sessions.channel import Channel
from amqbroker.sessions.client import Client
from amqbroker.sessions.flow.blocking import HELD_REASON
from amqbroker.sessions.registry import registry_of
from amqbroker.sessions.remote.remote_sessions import consumer_count
from amqbroker.sessions.states import DONE
from amqbroker.wire import handshake

PROTOCOL: Final = "AMQP 0-9-1"
CHANNEL_DIGITS_MAX: Final = 5
HANDSHAKE_STATES: Final = {
    handshake.HEADER_DUE: "starting",
    handshake.STARTING: "starting",
    handshake.SECURING: "starting",
    handshake.TUNING: "tuning",
    handshake.OPENING: "opening",
}


def connection_pid(client: Client) -> str:
    """Return a connection's pid, such as `<12>`."""
    return connection_pid_of(client.id)


def client_provided_name(client: Client) -> str:
    """Return the client-provided connection name, or "" if there is none."""
    return "" if client.hello is None else client.hello.connection_name


def client_description(provided_name: str, client_properties: Mapping[str, object]) -> str:
    """Return the name that a client has given its connection, or else its library and version."""
    parts = [client_properties.get(name) for name in ("product", "version")]
    return provided_name or " ".join([str(to_json(part)) for part in parts if part])


def describe_client(client: Client) -> str:
    """Return the name of a connection or of its Celery worker, or else the client library."""
    hello = client.hello
    if hello is None:
        return ""
    return client_description(hello.connection_name or hello.worker_name, hello.properties)


def channel_name(channel: Channel) -> str:
    """Return a channel's name in RabbitMQ's format."""
    return f"{channel.client.name} ({channel.number})"


def _connections(broker: Broker, vhosts: list[VirtualHost]) -> Iterator[Client]:
    return _listed(broker, vhosts, list(registry_of(broker).clients.values()))


def _connections_named(broker: Broker, vhosts: list[VirtualHost], name: str) -> Iterator[Client]:
    return _listed(broker, vhosts, list(registry_of(broker).clients_by_name.get(name, [])))


def _listed(broker: Broker, vhosts: list[VirtualHost], clients: list[Client]) -> Iterator[Client]:
    all_vhosts = len(vhosts) == len(broker.vhosts)
    for client in clients:
        # A finished connection stays registered until the client has closed its socket too.
        if client.proxy_for or client.state == DONE or client.id not in registry_of(broker).clients:
            continue
        if all_vhosts or client.vhost in vhosts:
            yield client


def _channels(broker: Broker, vhosts: list[VirtualHost]) -> Iterator[Channel]:
    return _channels_of(_connections(broker, vhosts))


def _channels_of_connection(
    broker: Broker, vhosts: list[VirtualHost], name: str
) -> Iterator[Channel]:
    return _channels_of(_connections_named(broker, vhosts, name))


def _channels_of(clients: Iterator[Client]) -> Iterator[Channel]:
    for client in clients:
        for channel in list(client.channels.values()):  # noqa: UP028 - faster when compiled
            yield channel


def _channels_named(broker: Broker, vhosts: list[VirtualHost], name: str) -> Iterator[Channel]:
    return channels_called(_connections_named(broker, vhosts, connection_name_in(name)), name)


def connection_name_in(channel: str) -> str:
    """Return the part of a channel's name that is the name of its connection."""
    return channel.rpartition(" (")[0]


def channels_called(clients: Iterable[Client], name: str) -> Iterator[Channel]:
    """Yield the channel with this name of each client that has it."""
    number = name.rpartition(" (")[2].removesuffix(")")
    if number.isdecimal() and len(number) <= CHANNEL_DIGITS_MAX:
        for client in clients:
            channel = client.channels.get(int(number))
            if channel is not None and channel_name(channel) == name:
                yield channel


def count_channels(broker: Broker) -> tuple[int, int]:
    """Return the number of channels of this node's clients, and of those that have published."""
    channels = publishers = 0
    for client in registry_of(broker).clients.values():
        if not client.proxy_for:
            for channel in client.channels.values():
                channels += 1
                publishers += 1 if channel.traffic.published > 0 else 0
    return channels, publishers


def add_traffic(total: Traffic, channels: list[Channel]) -> None:
    """Add the message counters of these channels to `total`."""
    for channel in channels:
        total.add(channel.current_traffic())


def connection_state(client: Client) -> str:
    """Return a connection's state, using RabbitMQ's state names."""
    if client.is_closing():
        return "closing"
    if client.handshake.state != handshake.RUNNING:
        return HANDSHAKE_STATES[client.handshake.state]
    if client.reading_blocked or client.is_held():
        return "blocked"
    return "flow" if client.is_throttled else "running"


def blocked_reason(client: Client) -> str:
    if client.reading_blocked:
        return client.broker.alarm_reason
    return HELD_REASON if client.is_held() else ""


def parse_address(name: str, end: int) -> tuple[str, int]:
    """Return a host and port from a connection name of the form `peer -> broker`.

    `end` is 0 for the peer's address and 1 for the broker's.
    """
    host, _, port = name.split(" -> ")[end].rpartition(":")
    return host, int(port)


def _client_properties(client: Client) -> dict[str, object]:
    introduction = client.hello
    return {} if introduction is None else table_to_json(dict(introduction.properties))


# The indexes of the received and sent byte counters in a connection's sample history.
RECEIVED_BYTES_INDEX: Final = 0
SENT_BYTES_INDEX: Final = 1


def _byte_rate(client: Client, index: int) -> dict[str, object]:
    return {
        "rate": rate(
            client.byte_counters.history, int(client.broker.context.sample_number), (index,)
        )
    }


CONNECTIONS: Final[ListingSpec[Client]] = ListingSpec(
    "connections",
    ("user", "peer_host", "peer_port", "state"),
    (
        Column("pid", connection_pid),
        Column("name", "name"),
        Column("user_provided_name", client_provided_name),
        Column("host", lambda client: parse_address(client.name, 1)[0]),
        Column("port", lambda client: parse_address(client.name, 1)[1]),
        Column("peer_host", lambda client: parse_address(client.name, 0)[0]),
        Column("peer_port", lambda client: parse_address(client.name, 0)[1]),
        Column("ssl", lambda client: client.tls is not None),
        Column("ssl_protocol", lambda client: "" if client.tls is None else client.tls.version),
        Column("ssl_cipher", lambda client: "" if client.tls is None else client.tls.cipher),
        Column("state", connection_state),
        Column("blocked_reason", blocked_reason),
        Column("channels", lambda client: len(client.channels)),
        Column("protocol", lambda _client: PROTOCOL),
        Column(
            "auth_mechanism",
            lambda client: "" if client.hello is None else client.hello.mechanism,
        ),
        Column("user", "user.name"),
        Column("vhost", "vhost_name"),
        Column("timeout", "heartbeat_s"),
        Column("frame_max", lambda client: client.frame_size_max()),
        Column("channel_max", "channel_max"),
        Column("client_properties", _client_properties),
        Column("send_pend", lambda client: int(client.output.size())),
        Column("recv_oct", "byte_counters.bytes_received"),
        Column("recv_cnt", "byte_counters.reads"),
        Column("send_oct", "byte_counters.bytes_sent"),
        Column("send_cnt", "byte_counters.writes"),
        Column("recv_oct_details", lambda client: _byte_rate(client, RECEIVED_BYTES_INDEX)),
        Column("send_oct_details", lambda client: _byte_rate(client, SENT_BYTES_INDEX)),
        Column("connected_at", "byte_counters.opened_at_ms"),
        Column("node", "broker.name"),
    ),
    _connections,
    {"name": _connections_named},
)
CHANNELS: Final[ListingSpec[Channel]] = ListingSpec(
    "channels",
    ("pid", "user", "consumer_count", "messages_unacknowledged"),
    (
        Column("pid", channel_pid),
        Column("connection", lambda channel: connection_pid(channel.client)),
        Column("name", channel_name),
        Column("number", "number"),
        Column("user", "client.user.name"),
        Column("vhost", "vhost.name"),
        Column("transactional", lambda channel: channel.transaction is not None),
        Column("confirm", lambda channel: channel.confirms is not None),
        Column("consumer_count", consumer_count),
        Column("messages_unacknowledged", "unacked.count"),
        Column(
            "messages_unconfirmed",
            lambda channel: (
                0 if channel.confirms is None else int(channel.confirms.pending_count())
            ),
        ),
        Column(
            "messages_uncommitted",
            lambda channel: (
                0 if channel.transaction is None else len(channel.transaction.publishes)
            ),
        ),
        Column(
            "acks_uncommitted",
            lambda channel: (
                0 if channel.transaction is None else channel.transaction.settled_count()
            ),
        ),
        Column("prefetch_count", "prefetch_default"),
        Column("global_prefetch_count", "prefetch_global"),
        Column("state", lambda channel: connection_state(channel.client)),
        Column("connection_name", "client.name"),
        Column(
            "message_stats",
            lambda channel: message_stats(
                channel.current_traffic(),
                int(channel.client.broker.context.sample_number),
                CHANNEL_COUNTERS,
            ),
        ),
        Column("node", "client.broker.name"),
    ),
    _channels,
    {"name": _channels_named, "connection_name": _channels_of_connection},
)
