"""Precautions of a broker that `amqbroker cluster install` has set up, or that starts empty.

Its configuration and its data are often on different disks, and either can be lost alone.
"""

import logging
import os
from contextlib import suppress
from pathlib import Path
from typing import Final

from amqbroker import presence
from amqbroker.config import Config
from amqbroker.errors import DiskError
from amqbroker.store.directory import LOCK_NAME
from amqbroker.store.io import swap
from amqbroker.store.io.files import DirectoryLock
from amqbroker.store.io.open_file import OsErrors
from amqbroker.store.journal.journal import Journal
from amqbroker.store.journal.local_records import local_key, write_local_record

# Beside the configuration file: the installed bundle, and a random id that changes whenever the
# configuration is a new one, and not an edit of the last.
RECORD_FILE: Final = "installed.json"
CONFIG_ID_FILE: Final = "config.id"
# In the data directory: allows one start without data.
START_EMPTY_FILE: Final = ".start-empty"
# These two restrict an empty node until it has joined: it must not create a cluster, and it must
# first find out that the cluster is not encrypted.
REJOIN_FILE: Final = ".rejoin"
CHECK_ENCRYPTION_FILE: Final = ".check-encryption"
USER: Final = "amqbroker"

logger = logging.getLogger("amqbroker")


class SupersededError(Exception):
    """The node must start again, because a restore of its cluster has superseded its data."""


def is_empty(directory: Path) -> bool:
    """Return whether a directory has no more than a new mount point or a failed start leaves."""
    paths = directory.glob("[!.]*")
    return all(path.name in ("lost+found", LOCK_NAME) or path.is_socket() for path in paths)


def require_data(config_dir: Path, data_dir: Path) -> None:
    """Raise DiskError if an installed broker's data has disappeared."""
    marker = data_dir / START_EMPTY_FILE
    # A new disk may not even be readable.
    if os.path.exists(config_dir / RECORD_FILE) and _is_blank(data_dir):
        raise DiskError(
            f"{data_dir} is empty, but this broker has had data: mount its disk. If the data is "
            f"lost, run `{claim_command(data_dir)} && touch {marker}` to start without it. A "
            "cluster node then copies its replicas (see also cluster.ephemeral_disk); for a "
            "single broker, see `amqbroker restore`"
        )


def _is_blank(data_dir: Path) -> bool:
    return is_empty(data_dir) and not os.path.exists(data_dir / START_EMPTY_FILE)


def claim_command(data_dir: Path) -> str:
    """Return the command that gives a new disk to the broker's user."""
    return f"install -d -o {USER} -g {USER} -m 700 {data_dir}"


def may_start_blank(config: Config) -> bool:
    return bool(config.cluster.name) and config.cluster.ephemeral_disk


def prepare_directory(config: Config, config_dir: Path | None) -> None:
    """Finish a restore, and check or mark a blank disk. Raises DiskError."""
    data_dir = Path(config.data_dir)
    with OsErrors(data_dir, "prepare"):
        if os.path.exists(data_dir / swap.COMMITTED):
            lock = DirectoryLock(data_dir)
            try:
                if kept := swap.finish(data_dir):
                    logger.warning("a restore has replaced this node's data, now in %s", kept)
            finally:
                lock.release()
        if may_start_blank(config) and _is_blank(data_dir):
            logger.warning("%s is blank: rejoining the cluster (cluster.ephemeral_disk)", data_dir)
            data_dir.mkdir(mode=0o700, parents=True, exist_ok=True)
            (data_dir / REJOIN_FILE).touch()
        elif config_dir:
            require_data(config_dir, data_dir)


def begin_again(data_dir: Path) -> None:
    """Make the next start move the data aside, and rejoin the cluster. Raises DiskError."""
    with OsErrors(data_dir, "prepare"):
        (swap.stage(data_dir) / REJOIN_FILE).touch()
        swap.commit(data_dir)


def note_join(data_dir: Path) -> None:
    """Lift the restrictions of an empty node."""
    for name in (REJOIN_FILE, CHECK_ENCRYPTION_FILE):
        with suppress(OSError):
            (data_dir / name).unlink()


def note_start(config_dir: Path, data_dir: Path, journal: Journal, last_read: str) -> None:
    """Use up the permission to start empty, and notice a new configuration. Raises DiskError.

    `last_read` names the record of the users that the node last read from its file. It is deleted
    with a new configuration, whose differences would otherwise be applied to the cluster as edits.
    """
    with OsErrors(data_dir / START_EMPTY_FILE, "delete"):
        (data_dir / START_EMPTY_FILE).unlink(missing_ok=True)
    path = config_dir / CONFIG_ID_FILE
    with OsErrors(path, "read"):
        config_id = path.read_bytes() if presence.exists(path) else b""
    if config_id and config_id != journal.definitions.get(local_key(CONFIG_ID_FILE)):
        write_local_record(journal, last_read, None)
        write_local_record(journal, CONFIG_ID_FILE, config_id)
