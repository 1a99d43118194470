"""The extra steps with which a cluster node starts from a damaged data directory.

A single broker refuses to start if it would lose definitions. A cluster node keeps whatever is
readable, and the other nodes supply the rest. It must then not forget that data is missing. Startup
removes some of the evidence, so it first creates the empty file `needs-repair`. The file is deleted
once the first batch, in which the node records the damage, is durable.
"""

from __future__ import annotations

import errno
from typing import Final

from amqbroker.errors import DiskError
from amqbroker.store.disk import Disk

NEEDS_REPAIR_NAME: Final = "needs-repair"
# The unit in which a file with unreadable sectors is read. Each failed read can take seconds.
PIECE_BYTES: Final = 64 * 1024
# Errors that describe the process or its permissions, and say nothing about the stored data.
ENVIRONMENT_ERRNOS: Final = (errno.EACCES, errno.EPERM, errno.EMFILE, errno.ENFILE, errno.ENOMEM)


def is_media_error(error: DiskError) -> bool:
    """Return whether a failed read means that the file is damaged."""
    cause = error.__cause__
    return not (isinstance(cause, OSError) and cause.errno in ENVIRONMENT_ERRNOS)


def read_readable_parts(disk: Disk, name: str) -> bytes:
    """Return the contents of a file in the top directory, with zeros for the unreadable parts."""
    try:
        size = disk.sizes("").get(name, 0)
    except DiskError:
        return b""
    pieces: list[bytes] = []
    for offset in range(0, size, PIECE_BYTES):
        try:
            pieces.append(disk.read_at(name, offset, PIECE_BYTES))
        except DiskError:
            pieces.append(bytes(min(PIECE_BYTES, size - offset)))
    return b"".join(pieces)


def record_need_for_repair(disk: Disk) -> None:
    """Durably create the file `needs-repair`."""
    if NEEDS_REPAIR_NAME not in disk.list_names():
        disk.create(NEEDS_REPAIR_NAME).close()
    disk.sync_directory()
