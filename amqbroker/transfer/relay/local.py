"""The transport of a local end: an ordinary `Client` of this broker that has no socket.

Every message is encoded and parsed once more than necessary. In return, permissions, alarms, rate
limits, fairness, forwarding to other nodes and failover apply to links without any special code.
"""

from collections.abc import Callable
from typing import final

from amqbroker.core.broker import Broker
from amqbroker.core.definitions.cluster_name import cluster_name
from amqbroker.core.resources.output_budget import OutputShare
from amqbroker.queues.consumers import FIRST_LINK_CLIENT_ID
from amqbroker.sessions.client import Client
from amqbroker.sessions.connection_methods import apply_tuning
from amqbroker.transfer.relay.connection import LinkConnection, client_properties
from amqbroker.transfer.relay.rights import local_user, logs_in
from amqbroker.wire import handshake
from amqbroker.wire import methods as m

# `Node.client_lost`, which takes a connection id, a reason and the time.
type Disconnect = Callable[[int, str, float], None]


@final
class LocalTransport:
    """Passes bytes between a link's connection and its client."""

    def __init__(
        self,
        broker: Broker,
        connection: LinkConnection,
        author: str,
        target_queue: str,
        disconnect: Disconnect,
    ) -> None:
        """Connect, or raise `InvalidLinkError`. See `Client.target_queue` for `target_queue`."""
        uri = connection.uri
        user = None if logs_in(uri, author) else local_user(broker, uri, author)
        number = FIRST_LINK_CLIENT_ID + broker.random.getrandbits(61)
        # Only an administrator's link may log in as a user who is restricted to loopback.
        host = "link" if author else "127.0.0.1"
        name = f"link-{number:x}:0 -> local:0"
        self.client = client = Client(broker, number, name, host, broker.now)
        self._connection = connection
        self._disconnect = disconnect
        client.output_share = OutputShare(broker.output_budgets.links)
        client.target_queue = target_queue
        client.registry.add_client(client)
        if user is None:
            connection.on_connected()
            return
        client.user = user
        client.hello = handshake.ClientHello(
            m.ConnectionStartOk(client_properties(connection.name), "PLAIN", "", "")
        )
        client.handshake.state = handshake.OPENING
        apply_tuning(client, 0, 0, 0)
        connection.on_logged_in(client.handshake.start(cluster_name(broker)).server_properties)

    def read(self) -> None:
        """Pass the client's output to the connection, unless the window is full."""
        client, connection = self.client, self._connection
        if self.can_read():
            for piece in client.take_output(client.unsent_bytes):
                connection.on_data(bytes(piece))
            if client.is_done():
                connection.on_lost(client.close_log.reason)

    def can_read(self) -> bool:
        """Return whether `read` would make progress."""
        client = self.client
        return client.is_done() or (client.output.size() > 0 and not self._connection.must_pause())

    def write(self) -> None:
        """Pass the connection's output to the client, unless the client applies backpressure."""
        if self.can_write():
            for piece in self._connection.take_output():
                self.client.receive(bytes(piece))

    def can_write(self) -> bool:
        """Return whether `write` would make progress."""
        return self._connection.outbox.size() > 0 and not self.client.must_pause()

    def close(self) -> None:
        """Remove the client from the broker."""
        self._disconnect(self.client.id, "", self.client.broker.now)
