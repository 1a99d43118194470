"""Sends basic.cancel when the broker cancels a consumer.

This happens when the queue is deleted or a consumer timeout expires. If the client's own command
caused the cancellation, the reply to that command is sent first, as in RabbitMQ.
"""

from typing import TYPE_CHECKING, final

from amqbroker.wire.writer import encode_cancel

if TYPE_CHECKING:
    from amqbroker.sessions.channel import Channel
    from amqbroker.sessions.client import Client


def supports_cancel(client: Client) -> bool:
    """Return whether the client advertised support for basic.cancel from the broker."""
    return client.hello is not None and client.hello.consumer_cancel_notify


@final
class CancelNotifier:
    """The sender of basic.cancel notifications for one client."""

    def __init__(self) -> None:
        # The (channel, consumer tag) pairs to notify after the current command; None unless
        # notifications are being deferred.
        self._deferred_cancels: list[tuple[Channel, str]] | None = None
        # Whether the connection is about to be closed instead.
        self.is_muted = False

    def defer(self) -> None:
        """Defer notifications while executing a command that may cancel the client's consumers."""
        self._deferred_cancels = []

    def flush(self) -> None:
        """Send the deferred notifications. Call this after replying to the command."""
        deferred = self._deferred_cancels or []
        self._deferred_cancels = None
        for channel, tag in deferred:
            self.notify(channel, tag)

    def notify(self, channel: Channel, tag: str) -> None:
        """Send basic.cancel for a consumer, if the client supports that notification.

        If the channel has a reply that is waiting for the journal, basic.cancel is sent after the
        reply.
        """
        if self._deferred_cancels is not None:
            self._deferred_cancels.append((channel, tag))
        elif not self.is_muted and (supports_cancel(channel.client) or channel.client.proxy_for):
            data = encode_cancel(channel.number, tag)
            if channel.wait is not None and channel.wait.position > 0:
                channel.wait.reply += data
            else:
                channel.client.send_bytes(data)
