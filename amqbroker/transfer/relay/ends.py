"""One end of a link: its current connection, and the attempts to replace a failed one."""

import math
from collections.abc import Callable
from typing import Final, final

from amqbroker.core.broker import Broker
from amqbroker.transfer.relay.connection import LinkConnection
from amqbroker.transfer.relay.local import Disconnect, LocalTransport
from amqbroker.transfer.relay.rights import check_uri, is_administrator
from amqbroker.transfer.relay.spec import InvalidLinkError, LinkSpec, has_older_nodes
from amqbroker.transfer.relay.window import Window
from amqbroker.wire.frames import BODY_SIZE_MAX

# A connection that lasted this long counts as a success, so its failure starts a new round of URIs.
# Otherwise a message that every destination refuses would cause reconnections without any pause.
STABLE_S: Final = 10.0


@final
class Transports:
    """The pending I/O work of all links on a node."""

    def __init__(self, broker: Broker, disconnect: Disconnect) -> None:
        self.broker = broker
        self.disconnect = disconnect
        # The remote connections that the I/O layer has to open, flush, resume or close.
        self.changed: dict[LinkConnection, None] = {}
        # For the client of each local end, by connection id, the function that wakes its link.
        self.local_clients: dict[int, Callable[[], None]] = {}
        # The local ends whose output is blocked by backpressure.
        self.stalled: dict[LocalTransport, Callable[[], None]] = {}
        # For each link that waits for its progress to be durable, its `wake` and the check.
        self.saving: dict[Callable[[], None], Callable[[], bool]] = {}


@final
class End:
    """The source or the destination of a running link."""

    def __init__(
        self,
        transports: Transports,
        link: LinkSpec,
        is_source: bool,
        window: Window,
        wake: Callable[[], None],
    ) -> None:
        self.connection: LinkConnection | None = None
        # Whether the connection is open and the link has made its declarations.
        self.is_ready = False
        # The last failure. The link clears it once the end works again.
        self.error = ""
        # The time of the next attempt to connect; infinite if there will be none.
        self.retry_at = 0.0
        self._spec = link.source if is_source else link.destination
        self.uri = self._spec.uris[0]
        self._transports = transports
        self._broker = transports.broker
        self._link = link
        self._is_source = is_source
        self._window = window
        self._wake = wake
        self._local: LocalTransport | None = None
        self._attempts = 0
        self._failures_in_round = 0
        self._connected_at = 0.0
        self._is_reconnecting = False
        self._missing: set[tuple[str, str]] = set()

    def connect(self) -> None:
        """Start connecting to the next URI."""
        broker, link, uris = self._broker, self._link, self._spec.uris
        self.uri = uri = uris[self._attempts % len(uris)]
        self._attempts += 1
        self._connected_at = broker.now
        size_max = BODY_SIZE_MAX if uri.is_local else broker.config.limits.message_size_bytes_max
        self.connection = connection = LinkConnection(
            uri,
            link.connection_name,
            self._window,
            self._is_source,
            size_max,
            broker.buffer_pool,
            self._wake,
        )
        connection.missing, self._missing = self._missing, set()
        try:
            if uri.is_local:
                target = self._spec.queue if self._spec.keeps_address else ""
                self._local = LocalTransport(
                    broker, connection, link.author, target, self._transports.disconnect
                )
                if self._is_source and not has_older_nodes(broker):
                    self._local.client.own_queue = link.local_own_queue
                self._transports.local_clients[self._local.client.id] = self._wake
            elif not is_administrator(link.author):
                check_uri(broker, uri, link.author)
                connection.allowed_networks = broker.config.links.allowed
        except InvalidLinkError as error:
            connection.fail(str(error))

    def reconnect(self) -> None:
        """Replace a healthy connection at once."""
        if self.connection is not None:
            self.connection.abort()
            self._attempts -= 1
            self._is_reconnecting = True

    def count_window(self) -> None:
        """Count a local source's large bodies against the budget, and stop it if it is full."""
        if self._local is not None and self._is_source:
            self._local.client.set_unsent(self._window.storable_bytes)
            self._local.client.set_backed_up(
                self.connection is not None and self.connection.must_pause()
            )

    def read(self) -> None:
        """Process the input of a local end. For a socket, the I/O layer delivers the input."""
        if self._local is not None:
            self._local.read()

    def flush(self) -> None:
        """Pass the connection's output to its transport."""
        connection, local, transports = self.connection, self._local, self._transports
        if connection is None:
            return
        if local is None:
            transports.changed[connection] = None
            return
        self.count_window()
        local.write()
        if connection.outbox.size() > 0:
            transports.stalled[local] = self._wake
        else:
            transports.stalled.pop(local, None)
        if local.can_read():
            self._wake()

    def release_closed(self) -> bool:
        """Discard the connection if it has closed, and return whether it was discarded."""
        connection = self.connection
        if connection is None or not connection.is_closed:
            return False
        self.flush()
        if self._local is not None:
            del self._transports.local_clients[self._local.client.id]
            self._transports.stalled.pop(self._local, None)
            self._local.close()
        if connection.error:
            role = "source" if self._is_source else "destination"
            self.error = f"{role} {self.uri}: {connection.error}"
        if connection.has_found_missing:
            self._missing = connection.missing
            self.reconnect()
        self._schedule_retry()
        self.connection = self._local = None
        self.is_ready = False
        return True

    def _schedule_retry(self) -> None:
        """Try the other URIs at once, and wait for the reconnect delay after all have failed."""
        now = self._broker.now
        if self._is_reconnecting:
            self._is_reconnecting, self.retry_at = False, now
            return
        if self.is_ready and now - self._connected_at >= STABLE_S:
            self._failures_in_round = 0
        self._failures_in_round += 1
        self.retry_at = now
        if self._failures_in_round == len(self._spec.uris):
            self._failures_in_round = 0
            self.retry_at += self._link.reconnect_delay_s or math.inf
