"""Lists of what a broker has, in columns with RabbitMQ's names.

Each kind of thing has its columns; a row is made when it is asked for, so that the caller decides
how many are made at a time. What goes while a list is under way is left out, what comes may be. No
row costs more for a longer queue or a busier connection.

`pid` names a connection (`<12>`) or a channel (`<12.1>`), where RabbitMQ has Erlang's processes:
`actions.close_connection` takes it. Where the process of a mirror would stand there is the name of
its node.

Source: the info keys of RabbitMQ's `rabbit_amqqueue`, `rabbit_exchange`, `rabbit_binding`,
`rabbit_reader`, `rabbit_channel` and `rabbit_queue_consumers`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from difflib import get_close_matches
from itertools import chain
from typing import Final, Generic, TypeVar, final

from amqbroker.core.broker import Broker
from amqbroker.core.memory_usage import DURABLE_BYTES, QUEUE_BYTES
from amqbroker.core.vhost import VirtualHost
from amqbroker.exchanges.base import EXCHANGE, QUEUE, Binding, Destination, Exchange
from amqbroker.exchanges.registry import DEFAULT_EXCHANGE
from amqbroker.management.errors import BAD_ARGUMENT, ManagementError
from amqbroker.management.idle import idle_reason
from amqbroker.management.lookup import find_vhost
from amqbroker.management.policies import policy_of_exchange, policy_of_queue
from amqbroker.management.queue_nodes import (
    in_sync,
    leader_of,
    members,
    mirrors,
    mirrors_in_sync,
    online,
)
from amqbroker.management.state_columns import AGES, BYTES, COUNTS
from amqbroker.management.statistics import (
    DELIVERIES,
    OF_CHANNELS,
    PLACES,
    READY,
    exchange_stats,
    length_rate,
    message_stats,
    rate,
    samples,
)
from amqbroker.management.values import table_to_json
from amqbroker.queues import state_names, states
from amqbroker.queues.arguments import queue_type
from amqbroker.queues.consumers import Consumer
from amqbroker.queues.placement import ELSEWHERE
from amqbroker.queues.queue import Queue
from amqbroker.sessions.channel import Channel
from amqbroker.sessions.client import DONE, Client
from amqbroker.sessions.consumer import ChannelConsumer
from amqbroker.wire import handshake

T = TypeVar("T")

Row = list[object]

PROTOCOL: Final = "AMQP 0-9-1"
# The moments in a list of queues: five minutes.
SAMPLES_LISTED: Final = 60

HANDSHAKE_STATES: Final = {
    handshake.HEADER_DUE: "starting",
    handshake.STARTING: "starting",
    handshake.SECURING: "starting",
    handshake.TUNING: "tuning",
    handshake.OPENING: "opening",
}


@final
class Kind(Generic[T]):
    """A kind of thing that can be listed: its columns, those that are shown unless somebody
    chooses, and where the things are."""

    def __init__(
        self,
        name: str,
        defaults: tuple[str, ...],
        columns: dict[str, Callable[[T], object]],
        items: Callable[[Broker, list[VirtualHost]], Iterator[T]],
        named: Callable[[Broker, list[VirtualHost], str], Iterator[T]] | None = None,
    ) -> None:
        """`named` finds what has a name without a look at all others."""
        self.name = name
        self.named = named
        self.defaults = defaults
        self.columns = columns
        self.items = items

    def chosen(self, columns: list[str]) -> list[str]:
        """The columns that were asked for, or the usual ones. Raises ManagementError for an unknown
        one."""
        for column in columns:
            if column not in self.columns:
                close = get_close_matches(column, self.columns, 1)
                hint = f" (did you mean {close[0]}?)" if close else ""
                known = ", ".join(self.columns)
                raise ManagementError(
                    BAD_ARGUMENT, f"{self.name} have no column '{column}'{hint}: they have {known}"
                )
        return columns or list(self.defaults)

    def rows(
        self, broker: Broker, columns: list[str], vhost: str = "", names: list[str] | None = None
    ) -> Iterator[Row]:
        """A row for each thing of this virtual host, or of all; with names only for what has one of
        them. Raises ManagementError at once."""
        getters = [self.columns[column] for column in self.chosen(columns)]
        vhosts = [find_vhost(broker, vhost)] if vhost else list(broker.vhosts.values())
        if names is None:
            items = self.items(broker, vhosts)
        elif self.named is not None:
            items = chain.from_iterable([self.named(broker, vhosts, name) for name in names])
        else:
            name_of = self.columns[self.chosen(["name"])[0]]
            items = (item for item in self.items(broker, vhosts) if name_of(item) in names)
        return ([getter(item) for getter in getters] for item in items)


def connection_pid(client: Client) -> str:
    """The short name of a connection."""
    return _pid(client.id)


def _pid(connection_id: int) -> str:
    return f"<{connection_id}>" if connection_id else ""


def channel_pid(channel: Channel) -> str:
    """The short name of a channel."""
    return f"<{channel.client.id}.{channel.number}>"


def _consumer_pid(consumer: Consumer | None) -> str:
    """The short name of its channel; empty if it has none."""
    return channel_pid(consumer.channel) if isinstance(consumer, ChannelConsumer) else ""


def _consumer_user(consumer: Consumer) -> str:
    """The user of a consumer; empty if it is no client."""
    if isinstance(consumer, ChannelConsumer):
        return consumer.channel.client.user.name
    return ""


def _consumer_channel(consumer: Consumer) -> str:
    """The name of its channel; empty if it has none."""
    if isinstance(consumer, ChannelConsumer):
        return channel_name(consumer.channel)
    return ""


def own_name(client: Client) -> str:
    """The name that a client gave itself; empty if none."""
    return "" if client.introduction is None else client.introduction.connection_name


def _consumer_own_name(consumer: Consumer) -> str:
    return own_name(consumer.channel.client) if isinstance(consumer, ChannelConsumer) else ""


def channel_name(channel: Channel) -> str:
    """RabbitMQ's name of a channel."""
    return f"{channel.client.name} ({channel.number})"


# Queues.

QueueItem = tuple[VirtualHost, Queue, Broker]


def _queues(broker: Broker, vhosts: list[VirtualHost]) -> Iterator[QueueItem]:
    for vhost, queue in _all_queues(vhosts):
        if _is_known(broker, queue):
            yield vhost, queue, broker


def _queues_named(broker: Broker, vhosts: list[VirtualHost], name: str) -> Iterator[QueueItem]:
    for vhost in vhosts:
        queue = vhost.queues.get(name)
        if queue is not None and _is_known(broker, queue):
            yield vhost, queue, broker


def _is_known(broker: Broker, queue: Queue) -> bool:
    """Whether this node speaks for a queue. In a cluster the node that has its messages does."""
    return queue.role != ELSEWHERE or _is_forsaken(broker, queue)


def _all_queues(vhosts: list[VirtualHost]) -> Iterator[tuple[VirtualHost, Queue]]:
    for vhost in vhosts:
        for queue in list(vhost.queues.values()):
            if not queue.deleted:
                yield vhost, queue


def _is_forsaken(broker: Broker, queue: Queue) -> bool:
    """Whether the node that has its messages is down, and this one speaks for it."""
    others = broker.others
    return others is not None and others.is_controller() and not others.is_up(queue.leader)


def _exclusive_consumer(item: QueueItem) -> Consumer | None:
    consumers = item[1].consumers
    return consumers.all[0] if consumers.has_exclusive() else None


def _state(queue: Queue) -> str:
    if queue.role == ELSEWHERE:
        return "down"
    return "paused" if queue.consumers.is_paused else "running"


def _exclusive_consumer_tag(item: QueueItem) -> str:
    consumer = _exclusive_consumer(item)
    return "" if consumer is None else consumer.tag


def _active_consumer(item: QueueItem) -> Consumer | None:
    consumers = item[1].consumers
    return consumers.active if consumers.single_active else None


def _active_consumer_tag(item: QueueItem) -> str:
    consumer = _active_consumer(item)
    return "" if consumer is None else consumer.tag


def on_disk(queue: Queue) -> int:
    """How many ready messages are on disk only."""
    return sum(int(line.ready.on_disk) for line in queue.lines())


def memory_of(queue: Queue) -> int:
    """The memory of a queue with its ready messages."""
    lines = queue.lines()
    own = QUEUE_BYTES + (DURABLE_BYTES if queue.durable else 0)
    return sum(own + int(line.ready.head_cost() + line.ready.tail_cost()) for line in lines)


def oldest_ready_s(queue: Queue) -> float:
    """The age of the oldest message that `messages_ready` counts."""
    return max(states.oldest_s(queue, state) for state in (state_names.READY, state_names.BLOCKED))


def _of_state(figure: Callable[[Queue, str], float], state: str) -> Callable[[QueueItem], object]:
    return lambda item: figure(item[1], state)


def _length_rate(name: str) -> Callable[[QueueItem], object]:
    return lambda item: length_rate(item[1].traffic.history, int(item[2].turn.moment), name)


def _ready_samples(item: QueueItem) -> list[int]:
    """The numbers of ready messages of the last minutes, the newest first."""
    moment = int(item[2].turn.moment)
    return samples(item[1].traffic.history, moment, (READY,), SAMPLES_LISTED)


def _figure_rate(*names: str) -> Callable[[QueueItem], object]:
    places = tuple(PLACES[name] for name in names)
    return lambda item: rate(item[1].traffic.history, int(item[2].turn.moment), places)


QUEUES: Final[Kind[QueueItem]] = Kind(
    "queues",
    ("name", "messages"),
    {
        "name": lambda item: item[1].name,
        "vhost": lambda item: item[0].name,
        "type": lambda item: queue_type(item[1].arguments),
        "durable": lambda item: item[1].durable,
        "auto_delete": lambda item: item[1].auto_delete,
        "exclusive": lambda item: item[1].owner != 0,
        "owner_pid": lambda item: _pid(item[1].owner),
        "arguments": lambda item: table_to_json(item[1].arguments),
        "policy": lambda item: policy_of_queue(item[1])["policy"],
        "operator_policy": lambda item: policy_of_queue(item[1])["operator_policy"],
        "effective_policy_definition": lambda item: policy_of_queue(item[1])[
            "effective_policy_definition"
        ],
        "messages": lambda item: int(
            item[1].ready_count() + item[1].unacked_count + item[1].retrying_count()
        ),
        "messages_ready": lambda item: int(item[1].ready_count()),
        **{name: _of_state(states.count_in, state) for state, name in COUNTS.items()},
        **{name: _of_state(states.bytes_in, state) for state, name in BYTES.items()},
        **{name: _of_state(states.oldest_s, state) for state, name in AGES.items()},
        "deduplicated": lambda item: 0 if item[1].seen is None else item[1].seen.dropped,
        "messages_grouped": _of_state(states.count_in, state_names.BLOCKED),
        "messages_ram": lambda item: int(
            item[1].ready_count() - on_disk(item[1]) + item[1].unacked_count
        ),
        "messages_paged_out": lambda item: on_disk(item[1]),
        "message_bytes": lambda item: int(item[1].ready_bytes()),
        "message_bytes_ram": lambda item: sum(
            int(line.ready.body_bytes) for line in item[1].lines()
        ),
        "memory": lambda item: memory_of(item[1]),
        "consumers": lambda item: len(item[1].consumers.all),
        "consumer_capacity": lambda item: item[1].consumers.capacity(),
        "consumer_utilisation": lambda item: item[1].consumers.capacity(),
        "exclusive_consumer_pid": lambda item: _consumer_pid(_exclusive_consumer(item)),
        "exclusive_consumer_tag": _exclusive_consumer_tag,
        "single_active_consumer_pid": lambda item: _consumer_pid(_active_consumer(item)),
        "single_active_consumer_tag": _active_consumer_tag,
        "state": lambda item: _state(item[1]),
        "leader": lambda item: leader_of(item[2], item[1]),
        "in_sync": lambda item: in_sync(item[2], item[1]),
        "members": lambda item: members(item[2], item[1]),
        "online": lambda item: online(item[2], item[1]),
        "slave_pids": lambda item: mirrors(item[2], item[1]),
        "synchronised_slave_pids": lambda item: mirrors_in_sync(item[2], item[1]),
        "oldest_message_s": lambda item: oldest_ready_s(item[1]),
        "ready_samples": _ready_samples,
        "publish_rate": _figure_rate("publish"),
        "deliver_rate": _figure_rate(*DELIVERIES),
        "ack_rate": _figure_rate("ack"),
        "message_stats": lambda item: message_stats(item[1].traffic, int(item[2].turn.moment)),
        "messages_details": _length_rate("messages"),
        "messages_ready_details": _length_rate("messages_ready"),
        "messages_unacknowledged_details": _length_rate("messages_unacknowledged"),
    },
    _queues,
    _queues_named,
)


# Exchanges and bindings.

ExchangeItem = tuple[VirtualHost, Exchange, Broker]


def _exchanges(broker: Broker, vhosts: list[VirtualHost]) -> Iterator[ExchangeItem]:
    for vhost in vhosts:
        for exchange in list(vhost.exchanges.values()):
            if vhost.exchanges.get(exchange.name) is exchange:
                yield vhost, exchange, broker


EXCHANGES: Final[Kind[ExchangeItem]] = Kind(
    "exchanges",
    ("name", "type"),
    {
        "name": lambda item: item[1].name,
        "vhost": lambda item: item[0].name,
        "type": lambda item: item[1].type_name,
        "durable": lambda item: item[1].durable,
        "auto_delete": lambda item: item[1].auto_delete,
        "internal": lambda item: item[1].internal,
        "arguments": lambda item: table_to_json(item[1].arguments),
        "policy": lambda item: policy_of_exchange(item[0], item[1])["policy"],
        "messages_delayed": lambda item: sum(
            queue.ready_count() for queue in item[0].waiting_for(item[1])
        ),
        "message_stats": lambda item: exchange_stats(item[1].traffic, int(item[2].turn.moment)),
    },
    _exchanges,
)

# The virtual host, the source, and the binding; those of the default exchange are implied.
BindingItem = tuple[VirtualHost, str, Binding]


def _bindings(broker: Broker, vhosts: list[VirtualHost]) -> Iterator[BindingItem]:
    for vhost, queue in _all_queues(vhosts):
        yield vhost, DEFAULT_EXCHANGE, implied_binding(queue)
    for vhost, exchange, _ in _exchanges(broker, vhosts):
        for binding in exchange.bindings():
            yield vhost, exchange.name, binding


def _bindings_to(broker: Broker, vhosts: list[VirtualHost], name: str) -> Iterator[BindingItem]:
    """The bindings to the queue or exchange of this name."""
    for vhost in vhosts:
        queue = vhost.queues.get(name)
        if queue is not None and not queue.deleted:
            yield vhost, DEFAULT_EXCHANGE, implied_binding(queue)
    for vhost, exchange, _ in _exchanges(broker, vhosts):
        for binding in exchange.bindings():
            if binding.destination.name == name:
                yield vhost, exchange.name, binding


def implied_binding(queue: Queue) -> Binding:
    """The default exchange reaches every queue by its name."""
    return Binding(Destination(QUEUE, queue.name), queue.name, {})


def destination_kind(binding: Binding) -> str:
    """`queue` or `exchange`."""
    return "exchange" if binding.destination.kind == EXCHANGE else "queue"


BINDINGS: Final[Kind[BindingItem]] = Kind(
    "bindings",
    (
        "source_name",
        "source_kind",
        "destination_name",
        "destination_kind",
        "routing_key",
        "arguments",
    ),
    {
        "source_name": lambda item: item[1],
        "source_kind": lambda _item: "exchange",
        "destination_name": lambda item: item[2].destination.name,
        "destination_kind": lambda item: destination_kind(item[2]),
        "routing_key": lambda item: item[2].key,
        "arguments": lambda item: table_to_json(item[2].arguments),
        "vhost": lambda item: item[0].name,
    },
    _bindings,
    _bindings_to,
)


# Connections, channels, consumers.


def _connections(broker: Broker, vhosts: list[VirtualHost]) -> Iterator[Client]:
    everywhere = len(vhosts) == len(broker.vhosts)
    for client in list(broker.clients.values()):
        # The socket of a connection that has ended stays until the client has closed it, too.
        if client.proxy_for or client.state == DONE or client.id not in broker.clients:
            continue
        if everywhere or client.vhost in vhosts:
            yield client


def _channels(broker: Broker, vhosts: list[VirtualHost]) -> Iterator[Channel]:
    for client in _connections(broker, vhosts):
        yield from list(client.channels.values())


def connection_state(client: Client) -> str:
    """RabbitMQ's word for what a connection does."""
    if client.is_closing():
        return "closing"
    if client.handshake.state != handshake.RUNNING:
        return HANDSHAKE_STATES[client.handshake.state]
    if client.reading_blocked:
        return "blocked"
    return "flow" if client.is_over_limit else "running"


def address_in(name: str, end: int) -> tuple[str, int]:
    """Host and port of the peer (0) or of the broker (1), out of a connection's name."""
    host, _, port = name.split(" -> ")[end].rpartition(":")
    return host, int(port)


def _properties(client: Client) -> dict[str, object]:
    introduction = client.introduction
    return {} if introduction is None else table_to_json(dict(introduction.properties))


# The places of figures in a connection's history.
RECEIVED: Final = 0
SENT: Final = 1


def _octet_rate(client: Client, place: int) -> dict[str, object]:
    return {"rate": rate(client.octets.history, int(client.broker.turn.moment), (place,))}


CONNECTIONS: Final[Kind[Client]] = Kind(
    "connections",
    ("user", "peer_host", "peer_port", "state"),
    {
        "pid": connection_pid,
        "name": lambda client: client.name,
        "user_provided_name": own_name,
        "host": lambda client: address_in(client.name, 1)[0],
        "port": lambda client: address_in(client.name, 1)[1],
        "peer_host": lambda client: address_in(client.name, 0)[0],
        "peer_port": lambda client: address_in(client.name, 0)[1],
        "ssl": lambda client: client.tls is not None,
        "ssl_protocol": lambda client: "" if client.tls is None else client.tls.version,
        "ssl_cipher": lambda client: "" if client.tls is None else client.tls.cipher,
        "state": connection_state,
        "channels": lambda client: len(client.channels),
        "protocol": lambda _client: PROTOCOL,
        "auth_mechanism": lambda client: (
            "" if client.introduction is None else client.introduction.mechanism
        ),
        "user": lambda client: client.user.name,
        "vhost": lambda client: client.vhost_name,
        "timeout": lambda client: client.heartbeat_s,
        "frame_max": lambda client: client.frame_size_max(),
        "channel_max": lambda client: client.channel_max,
        "client_properties": _properties,
        "send_pend": lambda client: int(client.output.size()),
        "recv_oct": lambda client: int(client.octets.received),
        "recv_cnt": lambda client: int(client.octets.reads),
        "send_oct": lambda client: int(client.octets.sent),
        "send_cnt": lambda client: int(client.octets.writes),
        "recv_oct_details": lambda client: _octet_rate(client, RECEIVED),
        "send_oct_details": lambda client: _octet_rate(client, SENT),
        "connected_at": lambda client: int(client.octets.since_ms),
        "node": lambda client: client.broker.name,
    },
    _connections,
)

CHANNELS: Final[Kind[Channel]] = Kind(
    "channels",
    ("pid", "user", "consumer_count", "messages_unacknowledged"),
    {
        "pid": channel_pid,
        "connection": lambda channel: connection_pid(channel.client),
        "name": channel_name,
        "number": lambda channel: int(channel.number),
        "user": lambda channel: channel.client.user.name,
        "vhost": lambda channel: channel.vhost.name,
        "transactional": lambda channel: channel.transaction is not None,
        "confirm": lambda channel: channel.confirms is not None,
        "consumer_count": lambda channel: len(channel.consumers),
        "messages_unacknowledged": lambda channel: int(channel.unacked.count),
        "messages_unconfirmed": lambda channel: (
            0 if channel.confirms is None else int(channel.confirms.pending_count())
        ),
        "messages_uncommitted": lambda channel: (
            0 if channel.transaction is None else len(channel.transaction.publishes)
        ),
        "acks_uncommitted": lambda channel: (
            0 if channel.transaction is None else len(channel.transaction.taken())
        ),
        "prefetch_count": lambda channel: int(channel.prefetch_default),
        "global_prefetch_count": lambda channel: int(channel.prefetch_global),
        "state": lambda channel: connection_state(channel.client),
        "connection_name": lambda channel: channel.client.name,
        "message_stats": lambda channel: message_stats(
            channel.counted_traffic(), int(channel.client.broker.turn.moment), OF_CHANNELS
        ),
        "node": lambda channel: channel.client.broker.name,
    },
    _channels,
)


def _consumers(broker: Broker, vhosts: list[VirtualHost]) -> Iterator[tuple[VirtualHost, Consumer]]:
    for vhost, queue, _ in _queues(broker, vhosts):
        for consumer in list(queue.consumers.all):
            yield vhost, consumer


def is_active(consumer: Consumer) -> bool:
    """Whether a queue serves this consumer: one that has a single active one serves no other."""
    consumers = consumer.queue.consumers
    return not consumers.single_active or consumers.active is consumer


CONSUMERS: Final[Kind[tuple[VirtualHost, Consumer]]] = Kind(
    "consumers",
    (
        "queue_name",
        "channel_pid",
        "consumer_tag",
        "ack_required",
        "prefetch_count",
        "active",
        "arguments",
    ),
    {
        "queue_name": lambda item: item[1].queue.name,
        "channel_pid": lambda item: _consumer_pid(item[1]),
        "consumer_tag": lambda item: item[1].tag,
        "ack_required": lambda item: not item[1].no_ack,
        "prefetch_count": lambda item: int(item[1].prefetch),
        "active": lambda item: is_active(item[1]),
        "activity_status": lambda item: "up" if is_active(item[1]) else "waiting",
        "idle_reason": lambda item: idle_reason(item[1]),
        "user_provided_name": lambda item: _consumer_own_name(item[1]),
        "arguments": lambda item: table_to_json(item[1].arguments),
        "exclusive": lambda item: item[1].exclusive,
        "priority": lambda item: item[1].priority,
        "messages_unacknowledged": lambda item: int(item[1].unacked),
        "user": lambda item: _consumer_user(item[1]),
        "channel_name": lambda item: _consumer_channel(item[1]),
        "vhost": lambda item: item[0].name,
    },
    _consumers,
)
