"""Pauses all links when a single broker starts on a copy of a data directory.

The links belong to the original. In the copy, they would take messages from their remote sources.
"""

from __future__ import annotations

import logging
from pathlib import Path

from amqbroker.config import Config
from amqbroker.core.broker import Broker
from amqbroker.management.parameters import set_paused
from amqbroker.store.directory import REASON_NAME

logger = logging.getLogger("amqbroker")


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
