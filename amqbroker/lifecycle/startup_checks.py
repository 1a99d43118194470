"""Precautions at startup: a default `guest` account on the network, and links in copied data.

A single broker that starts on a backup pauses all links. They belong to the
original. In the copy, they would take messages from their remote sources.
"""

import json
import logging
from pathlib import Path
from typing import Final

from amqbroker import presence
from amqbroker.auth.users import is_loopback
from amqbroker.config import Config
from amqbroker.core.broker import Broker
from amqbroker.core.definitions.apply_config import GUEST, guest_has_default_password
from amqbroker.management.parameters import set_paused
from amqbroker.store.directory import BACKUP_NOTE_NAME, REASON_NAME
from amqbroker.store.io.open_file import OsErrors
from amqbroker.store.journal.local_records import local_key, write_local_record

# The node-local record of the backup's note, and of the links that are paused because of it.
PAUSE_RECORD: Final = "backup.paused"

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
    """Pause the links at the first start on a backup, and resume them once it is restored.

    Raises DiskError.
    """
    stored = broker.journal.definitions.get(local_key(PAUSE_RECORD))
    known_note, earlier = json.loads(stored) if stored else ("", [])
    links = {
        (vhost.name, *key): parameter.is_paused
        for vhost in broker.vhosts.values()
        for key, parameter in vhost.parameters.items()
    }
    paused = [link for link in map(tuple, earlier) if links.get(link)]
    running = [link for link, is_paused in links.items() if not is_paused]
    note = _read_note(Path(config.data_dir))
    if config.links.pause_at_start:
        _set_paused(broker, running, True)
        logger.warning(
            "--pause-links or links.pause_at_start is set, so all shovels and upstreams are paused"
        )
    elif not note:
        _set_paused(broker, paused, False)
    if note and note != known_note:
        _set_paused(broker, running, True)
        paused += running
    if note and paused:
        logger.warning(
            "%s is a backup, so its shovels and upstreams are paused: they would take the messages "
            "of the original broker. To replace that broker, use `amqbroker restore`, or run "
            "`amqbroker ctl resume_link` for each link",
            config.data_dir,
        )
    record = json.dumps([note, paused]).encode() if note else None
    if record != stored:
        # A torn write must not keep the record without the pauses, or the reverse.
        broker.journal.make_atomic()
        write_local_record(broker.journal, PAUSE_RECORD, record)


def _read_note(directory: Path) -> str:
    """Return the text that marks a backup or data that a node has set aside, or else ""."""
    for path in (directory / BACKUP_NOTE_NAME, directory / REASON_NAME):
        with OsErrors(path, "read"):
            if presence.exists(path):
                return f"{path.name}: {path.read_text('utf-8', 'replace')}"
    return ""


def _set_paused(broker: Broker, links: list[tuple[str, str, str]], is_paused: bool) -> None:
    for vhost, component, name in links:
        set_paused(broker, vhost, component, name, is_paused)
