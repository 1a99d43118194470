"""Handles connection.update-secret, with which a client replaces its token before it expires.

The new token replaces the connection's tags, permissions and expiry time. Cached routes are
forgotten, and consumers that may no longer read their queue are cancelled. Their unacknowledged
deliveries can still be settled.

The client's node passes the change on to the client's proxies, as a connection.update-secret that
contains the user's qualified name instead of the token. The method travels in the same stream as
the forwarded commands, so it arrives before any later command. A proxy does not reply.

Source: RabbitMQ's `rabbit_reader` (`connection.update_secret`).
"""

from typing import TYPE_CHECKING, Final

from amqbroker.auth.logins import PasswordCheck
from amqbroker.auth.sasl import Credentials
from amqbroker.auth.tokens import OAUTH, is_token
from amqbroker.auth.users import User
from amqbroker.errors import not_allowed
from amqbroker.runtime import log
from amqbroker.sessions.access.permissions import has_lost_access
from amqbroker.sessions.deadlines import (
    watch_expiry,
)
from amqbroker.sessions.error_source import set_failing_method
from amqbroker.wire import methods as m
from amqbroker.wire.commands import Method

if TYPE_CHECKING:
    from amqbroker.sessions.channel import Channel
    from amqbroker.sessions.client import Client

REFUSAL: Final = "New secret was refused by one of the backends"


def update_secret(client: Client, secret: bytes) -> None:
    """Verify a new secret, and renew or close the connection."""
    authenticators = client.broker.authenticators
    if client.user.source != OAUTH:
        # Passwords do not expire. Accept and ignore any value, as RabbitMQ does.
        client.send(0, m.ConnectionUpdateSecretOk())
    elif client.proxy_for:
        _renew(
            client, authenticators.find_user(secret.decode()), "the user is unknown on this node"
        )
    elif not is_token(secret):
        _refuse(client, "it is not a token")
    else:
        credentials = Credentials("", secret)
        user = authenticators.cached_user(credentials)
        if user is not None:
            _renew(client, user, "")
            return
        # The token may be signed with a new key. The connection waits, as it does during a login.
        client.login.pending = credentials
        check = authenticators.create_check(credentials, client.id)
        authenticators.pending_checks.add(client.host, client.user.name, check)


def secret_checked(
    client: Client, credentials: Credentials, check: PasswordCheck, passed: bool
) -> None:
    """Finish a renewal that had to wait for its check."""
    user = client.broker.authenticators.complete(credentials, check) if passed else None
    _renew(client, user, check.refusal)


def _renew(client: Client, renewed: User | None, refusal: str) -> None:
    """Give the connection the rights of `renewed`. If that is None, `refusal` is the reason."""
    if renewed is None:
        _refuse(client, refusal)
    elif renewed.name != client.user.name:
        _refuse(client, f"the token belongs to user '{renewed.name}'")
    elif not renewed.may_access_vhost(client.vhost_name):
        _refuse(client, f"the token has no scope for vhost '{client.vhost_name}'")
    else:
        # Change the user in place, because the object also counts the connection and its channels.
        client.user.tags = renewed.tags
        client.user.grants = renewed.grants
        client.user.expires_at_ms = renewed.expires_at_ms
        if not client.proxy_for:
            watch_expiry(client)
            client.send(0, m.ConnectionUpdateSecretOk())
        for session in client.remote_sessions.values():
            session.send_method(0, m.ConnectionUpdateSecret(renewed.qualified_name(), ""))
        for channel in list(client.channels.values()):
            channel.last_route = None
            _cancel_forbidden_consumers(channel)


def _refuse(client: Client, reason: str) -> None:
    client.close_log.write(
        client, log.ERROR, f"closed by the broker: the new secret was refused: {reason}"
    )
    error = not_allowed(REFUSAL)
    set_failing_method(error, Method(0, m.ConnectionUpdateSecret("", "")))
    client.close(error)


def _cancel_forbidden_consumers(channel: Channel) -> None:
    """Cancel the consumers on this node's queues that the user may no longer read.

    A consumer whose queue is changing its leader is checked when the new leader restores it.
    """
    client = channel.client
    for tag, consumer in list(channel.consumers.items()):
        if tag in channel.consumers and has_lost_access(client, consumer.queue):
            consumer.cancel_as_forbidden()
