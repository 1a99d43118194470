"""Enables token authentication at startup."""

import time
from typing import TYPE_CHECKING

from amqbroker.auth.tokens import OAUTH
from amqbroker.config.model import OAuth
from amqbroker.core.broker import Broker
from amqbroker.extras import MissingExtraError, require_extra
from amqbroker.server.sockets.listeners import StartConfigError
from amqbroker.server.tls.certificates import TlsError

if TYPE_CHECKING:
    from amqbroker.server.oauth.provider import Provider


def create_provider(settings: OAuth) -> Provider:
    """Return the configured provider without contacting it. Raises StartConfigError."""
    try:
        require_extra("oauth", "auth.oauth")
    except MissingExtraError as error:
        raise StartConfigError(str(error)) from None
    from amqbroker.server.oauth.key_files import KeyFileError
    from amqbroker.server.oauth.provider import Provider

    try:
        return Provider(settings, time.monotonic)
    except (KeyFileError, TlsError) as error:
        raise StartConfigError(str(error)) from None


def enable_tokens(broker: Broker) -> Provider:
    """Register the back end for tokens, and return its provider, which the caller must run.

    Raises StartConfigError.
    """
    settings = broker.config.auth.oauth
    provider = create_provider(settings)
    from amqbroker.server.oauth.backend import TokenAuthenticator

    broker.authenticators.add(OAUTH, TokenAuthenticator(settings, provider, broker.wall_ms))
    return provider
