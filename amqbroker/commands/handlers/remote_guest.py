"""Detects whether other hosts can log in with the well-known name and password `guest`."""

from functools import lru_cache

import anyio.to_thread

from amqbroker.auth.passwords import verify
from amqbroker.auth.users import is_loopback
from amqbroker.config import Config
from amqbroker.config.model import EXTERNAL, Listener
from amqbroker.core.broker import Broker
from amqbroker.core.definitions.apply_config import GUEST


async def admits_remote_guest(broker: Broker) -> bool:
    """Return whether this node accepts guest/guest from another host, over AMQP or HTTP."""
    config, stored = broker.config, broker.users.password_hash(GUEST)
    if stored is None or GUEST in config.loopback_users or not config.auth.internal_users:
        return False
    if not any(map(_serves_other_hosts, _password_listeners(config))):
        return False
    return await anyio.to_thread.run_sync(_is_default_password, stored)


def _password_listeners(config: Config) -> list[Listener]:
    found = list(config.listeners)
    found += [
        each
        for each in config.tls_listeners
        if set(each.mechanisms or config.tls.mechanisms) != {EXTERNAL}
    ]
    if config.management.basic_auth:
        found += [*config.management.listeners, *config.management.tls_listeners]
    return found


def _serves_other_hosts(listener: Listener) -> bool:
    is_local = listener.host == "localhost" or is_loopback(listener.host)
    return not is_local or bool(listener.proxy_protocol)


# Hashing is slow, and the web UI asks for the findings every few seconds.
@lru_cache(maxsize=1)
def _is_default_password(stored: str) -> bool:
    return verify(stored, GUEST.encode())
