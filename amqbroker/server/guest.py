"""Warns about the default `guest` account on a broker that is reachable over the network."""

from __future__ import annotations

import logging

from amqbroker.auth.users import is_loopback
from amqbroker.core.apply_config import GUEST, guest_has_default_password
from amqbroker.core.broker import Broker

logger = logging.getLogger("amqbroker")


def warn_about_guest(broker: Broker) -> None:
    """Warn if a listener is not on loopback and `guest` still has its default password."""
    config = broker.config
    exposed = [
        str(item)
        for item in (*config.listeners, *config.tls_listeners)
        if item.host != "localhost" and not is_loopback(item.host)
    ]
    if not exposed or not config.auth.internal_users or not guest_has_default_password(broker):
        return
    risk = "may log in from this host only (loopback_users), but any local user can do so"
    if GUEST not in config.loopback_users:
        risk = "may log in from anywhere: anyone who can reach the broker has full control of it"
    logger.warning(
        "the broker listens on %s, and user '%s' still has the password '%s': it %s. Change the "
        "password (amqbroker ctl change_password %s) or delete the user (amqbroker ctl "
        "delete_user %s)",
        ", ".join(exposed),
        GUEST,
        GUEST,
        risk,
        GUEST,
        GUEST,
    )
