"""The extra steps with which a node starts from a damaged data directory.

A node keeps whatever is readable, and must then not forget that data is missing. Startup removes
some of the evidence, so it first creates the empty file `needs-repair`. The file is deleted once
the first batch, in which the node deals with the damage, is durable.
"""

import errno
from typing import Final

from amqbroker.errors import DiskError
from amqbroker.store.disk import SECTOR_BYTES, Disk

NEEDS_REPAIR_NAME: Final = "needs-repair"
# A file with unreadable sectors is read in pieces, and a failed piece by sector. Each failed read
# can take seconds, so the number of pieces that are divided is limited.
PIECE_BYTES: Final = 64 * 1024
DIVIDED_PIECES_MAX: Final = 16
# Errors that describe the process or its permissions, and say nothing about the stored data.
ENVIRONMENT_ERRNOS: Final = (errno.EACCES, errno.EPERM, errno.EMFILE, errno.ENFILE, errno.ENOMEM)
# Errors for a bad sector, or for a wrong checksum in the device or the file system.
SECTOR_ERRNOS: Final = (errno.EIO, errno.EBADMSG, errno.EILSEQ)


def is_media_error(error: DiskError) -> bool:
    """Return whether a failed read means that the file is damaged."""
    cause = error.__cause__
    return not (isinstance(cause, OSError) and cause.errno in ENVIRONMENT_ERRNOS)


def read_salvaging(disk: Disk, name: str, is_replaceable: bool = False) -> tuple[bytes, str]:
    """Return a file's contents, with zeros for the unreadable parts, and the read error or "".

    Raise DiskError unless the cause is a bad sector, because the data may still exist. If the data
    `is_replaceable`, any media error is accepted.
    """
    try:
        return disk.read(name), ""
    except DiskError as error:
        cause = error.__cause__
        is_bad_sector = isinstance(cause, OSError) and cause.errno in SECTOR_ERRNOS
        if not (is_bad_sector or (is_replaceable and is_media_error(error))):
            raise
        return _read_readable_parts(disk, name), str(error)


def _read_readable_parts(disk: Disk, name: str) -> bytes:
    directory, _, short_name = name.rpartition("/")
    try:
        size = disk.sizes(directory).get(short_name, 0)
    except DiskError:
        return b""
    data = bytearray(size)
    failed = [
        at for at in range(0, size, PIECE_BYTES) if not _fill(disk, name, data, at, PIECE_BYTES)
    ]
    for start in failed[:DIVIDED_PIECES_MAX]:
        for offset in range(start, min(start + PIECE_BYTES, size), SECTOR_BYTES):
            _fill(disk, name, data, offset, SECTOR_BYTES)
    return bytes(data)


def _fill(disk: Disk, name: str, data: bytearray, offset: int, length: int) -> bool:
    """Read a range of a file into the same range of `data`. Return False if that fails."""
    try:
        piece = disk.read_at(name, offset, length)
    except DiskError:
        return False
    data[offset : offset + len(piece)] = piece
    return True


def record_need_for_repair(disk: Disk) -> None:
    """Durably create the file `needs-repair`."""
    if NEEDS_REPAIR_NAME not in disk.list_names():
        disk.create(NEEDS_REPAIR_NAME).close()
    disk.sync_directory()
