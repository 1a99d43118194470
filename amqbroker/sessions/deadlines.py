"""The timer that ends a connection whose handshake or close takes too long, or whose credential
expires. A connection has at most one at a time.
"""

from typing import TYPE_CHECKING, Final, final, override

from amqbroker.runtime.timers import Timer, TimerTarget
from amqbroker.wire import handshake

if TYPE_CHECKING:
    from amqbroker.sessions.client import Client

HANDSHAKE: Final = 0
DROP: Final = 1
EXPIRY: Final = 2


@final
class Deadline(TimerTarget):
    """A running timer. `kind` says what the connection is waiting for."""

    def __init__(self, client: Client, kind: int, at: float) -> None:
        self._client = client
        self.kind = kind
        self._timer: Timer | None = client.broker.timers.set(at, self, kind)

    def cancel(self) -> None:
        if self._timer is not None:
            self._client.broker.timers.cancel(self._timer)
            self._timer = None

    @override
    def on_timer(self, kind: int, now: float) -> None:
        """Close the connection after a handshake timeout, a close timeout or credential expiry."""
        client = self._client
        self._timer = None
        client.deadline = None
        if kind == EXPIRY:
            client.force_close("credential expired")
            return
        if kind == HANDSHAKE:
            timeout_s = client.broker.config.limits.handshake_timeout_s
            state = handshake.STATE_NAMES[client.handshake.state]
            reason = f"no connection.open within {timeout_s} s (state {state})"
            client.close_log.write_refusal(client, reason)
        client.finish()


def watch_expiry(client: Client) -> None:
    """Close the connection when its certificate or its current token expires."""
    broker = client.broker
    if client.user.expires_at_ms:
        remaining_ms = client.user.expires_at_ms - int(broker.wall_ms())
        client.login.expires_at = broker.now + remaining_ms / 1000
    if client.login.expires_at:
        if client.deadline is not None:
            client.deadline.cancel()
        client.deadline = Deadline(client, EXPIRY, client.login.expires_at)


def drop_after(client: Client, seconds: float) -> None:
    """Close the socket in `seconds`, and stop all other timers."""
    stop_timers(client)
    client.deadline = Deadline(client, DROP, client.broker.now + seconds)


def stop_timers(client: Client) -> None:
    """Stop heartbeats and cancel the handshake, close or credential expiry timer."""
    if client.deadline is not None:
        client.deadline.cancel()
        client.deadline = None
    if client.heartbeat is not None:
        client.heartbeat.stop()
        client.heartbeat = None
