"""A node's clients and channels, and the lists of those that await a turn's end or an event.

Code on the message path reads `Client.registry` or `Node.registry`. Other code that has only the
broker calls `registry_of`, which costs a type check.
"""

from typing import TYPE_CHECKING, final, override

from amqbroker.core.broker import Broker
from amqbroker.core.connections import Connection, Connections
from amqbroker.queues.unacked import Holder

if TYPE_CHECKING:
    from amqbroker.sessions.channel import Channel
    from amqbroker.sessions.client import Client
    from amqbroker.sessions.consume.reply_to import ReplyConsumer
    from amqbroker.sessions.remote.barriers import Barrier
    from amqbroker.sessions.remote.prefetch_credit import PrefetchCredit


@final
class SessionRegistry(Connections):
    """The clients, proxies and channels of one node."""

    def __init__(self) -> None:
        self.clients: dict[int, Client] = {}
        # A proxy has the name of its client, and a load balancer may report an address twice.
        self.clients_by_name: dict[str, list[Client]] = {}
        # Channels without a connection, which administrators use to inspect messages.
        self.internal_channels: list[Channel] = []
        # Clients that have bytes to send or must be closed.
        self.clients_with_output: list[Client] = []
        # Channels with publisher confirms that may be sent now.
        self.channels_to_confirm: list[Channel] = []
        # The channels that have woken only some of their stalled queues in this turn.
        self.partly_resumed_channels: dict[Channel, None] = {}
        # Closed channels that still hold unacknowledged deliveries.
        self.closing_channels: dict[int, Channel] = {}
        # Channels that cannot send a reply until the journal is durable.
        self.channels_awaiting_journal: list[Channel] = []
        # Replies that wait until all nodes have applied a deletion or a publish.
        self.barriers_awaiting_journal: dict[Barrier, None] = {}
        # The prefetch credits whose state must be reported at the end of the turn.
        self.credits_to_report: list[PrefetchCredit] = []
        # Channels whose command waits for another node of the cluster.
        self.channels_awaiting_remote: list[Channel] = []
        # Channels whose forwarded command was bounced by another node and must be retried.
        self.channels_awaiting_retry: list[Channel] = []
        # Channels with publisher confirms that cannot be sent until the journal is durable.
        self.channels_with_pending_confirms: list[Channel] = []
        # Clients that are throttled by a publish rate limit (sessions/flow/publish_limits.py).
        self.throttled_clients: list[Client] = []
        self.reply_consumers: dict[str, ReplyConsumer] = {}

    def add_client(self, client: Client) -> None:
        """Register a connection or a proxy."""
        self.clients[client.id] = client
        self.clients_by_name.setdefault(client.name, []).append(client)

    def remove_client(self, client: Client) -> None:
        """Forget a registered connection or proxy."""
        del self.clients[client.id]
        namesakes = self.clients_by_name.pop(client.name)
        if len(namesakes) > 1:
            self.clients_by_name[client.name] = [each for each in namesakes if each is not client]

    def local_clients(self) -> list[Client]:
        """Return the clients whose sockets are on this node, omitting proxies for remote
        clients.
        """
        return [client for client in self.clients.values() if not client.proxy_for]

    @override
    def all(self) -> list[Connection]:
        return list(self.clients.values())

    @override
    def get(self, connection_id: int) -> Connection | None:
        return self.clients.get(connection_id)

    @override
    def holders(self) -> list[Holder]:
        result: list[Holder] = [*self.internal_channels, *self.closing_channels.values()]
        for client in self.clients.values():
            # mypyc compiles this loop without the view and iterator that `extend` would allocate.
            for channel in client.channels.values():
                # A channel that the broker has closed stays here until the client replies.
                if not (self.closing_channels and id(channel) in self.closing_channels):
                    result.append(channel)  # noqa: PERF401
        return result

    @override
    def internal_holders(self) -> list[Holder]:
        return list(self.internal_channels)


def registry_of(broker: Broker) -> SessionRegistry:
    """Return the registry with which a broker was created."""
    registry = broker.connections
    assert isinstance(registry, SessionRegistry)
    return registry
