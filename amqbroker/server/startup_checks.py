"""Precautions at startup: a default `guest` account on the network, and links in copied data.

A single broker that starts on a copy of a data directory pauses all links. They belong to the
original. In the copy, they would take messages from their remote sources.
"""

from __future__ import annotations

import logging
from pathlib import Path

from amqbroker.auth.users import is_loopback
from amqbroker.config import Config
from amqbroker.core.broker import Broker
from amqbroker.core.definitions.apply_config import GUEST, guest_has_default_password
from amqbroker.management.parameters import set_paused
from amqbroker.store.directory import REASON_NAME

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


def pause_links_of_a_copy(broker: Broker, config: Config) -> None:
    """Pause all links if the configuration says so, or if a cluster node set the data aside."""
    reason_path = Path(config.data_dir, REASON_NAME)
    if reason_path.is_file():
        reason = f"a cluster node set this data aside (see {reason_path})"
    elif config.links.pause_at_start:
        reason = "--pause-links or links.pause_at_start is set"
    else:
        return
    for vhost in broker.vhosts.values():
        for component, name in list(vhost.parameters):
            set_paused(broker, vhost.name, component, name, True)
    logger.warning("%s, so all shovels and upstreams are paused", reason)
