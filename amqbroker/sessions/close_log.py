"""Logs how a connection has ended, in one line."""

from typing import TYPE_CHECKING, Final, final

from amqbroker.runtime import log
from amqbroker.sessions.monitoring import problems
from amqbroker.wire import handshake

if TYPE_CHECKING:
    from amqbroker.sessions.client import Client

# The same text as in RabbitMQ's log, because monitoring tools search for it.
CLOSED_BY_PEER: Final = "client unexpectedly closed TCP connection"


@final
class CloseLog:
    """The reason for a connection's end. It does not refer to its client, to avoid a cycle."""

    def __init__(self) -> None:
        # The reason to log when the socket closes, if that is expected.
        self.reason = ""
        self._is_logged = False

    def write_refusal(self, client: Client, reason: str) -> None:
        """Log that the connection was refused during the handshake."""
        self.write(client, log.WARNING, f"refused: {reason}")

    def write_disconnect(self, client: Client, reason: str) -> None:
        """Log that the socket was closed. `reason` is empty if the client closed it.

        A disconnect without connection.close is not logged as a warning, because many client
        libraries never send that method.
        """
        if not (self._is_logged or self.reason):
            problems.record_auto_ack_loss(client)
        if client.byte_counters.reads == 0:
            self.write(client, log.DEBUG, "closed before sending any data")
        elif self.reason:
            self.write(client, log.INFO, self.reason)
        elif client.handshake.state != handshake.RUNNING:
            self.write(
                client, log.WARNING, f"lost during the handshake: {reason or CLOSED_BY_PEER}"
            )
        elif client.parser.unfinished_bytes() > 0:
            why = reason or CLOSED_BY_PEER
            self.write(client, log.WARNING, f"lost in the middle of a message: {why}")
            problems.record_unfinished_publish(client)
        elif reason:
            self.write(client, log.WARNING, f"lost: {reason}")
        else:
            description = f"closed by the client without connection.close ({CLOSED_BY_PEER})"
            self.write(client, log.INFO, description)

    def write(self, client: Client, level: int, description: str) -> None:
        """Log how the connection ended. Only the first call has an effect."""
        if self._is_logged:
            return
        self._is_logged = True
        fields: dict[str, object] = {"connection": client.name}
        if client.user.name:
            fields["user"] = client.user.name
        if client.vhost_name:
            fields["vhost"] = client.vhost_name
        client.broker.log(level, f"connection {client.name} {description}", **fields)
