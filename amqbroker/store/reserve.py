"""Reserved disk space, needed because even the records that free space must be written first.

There are two reserve files. The first is deleted as soon as the disk is full. Another program may
take that space before consumers have emptied a file, so the last reserve is deleted only
immediately before writing a batch that deletes files.
"""

from contextlib import suppress
from hashlib import shake_128
from typing import Final, final

from amqbroker.errors import DiskError
from amqbroker.store.disk import Disk

RESERVE_NAME: Final = "reserve"
LAST_RESERVE_NAME: Final = "reserve.last"
RESERVE_NAMES: Final = (RESERVE_NAME, LAST_RESERVE_NAME)
RESERVE_BYTES: Final = 1024 * 1024
# Minimum free disk space for creating a reserve file.
FREE_BYTES_MIN: Final = 8 * RESERVE_BYTES
# Minimum free disk space for recreating the last reserve file. The threshold is low because the
# next batch that deletes files may need this reserve.
REFILL_FREE_BYTES_MIN: Final = 2 * RESERVE_BYTES


@final
class Reserve:
    """A file that reserves disk space, and is deleted when the space is needed.

    The file is recreated once the disk has `refill_from_bytes` of free space.
    """

    def __init__(self, disk: Disk, name: str, refill_from_bytes: int) -> None:
        self._disk = disk
        self._name = name
        self._refill_from_bytes = refill_from_bytes
        self._free_bytes_min = FREE_BYTES_MIN
        self._exists = name in disk.list_names()

    def release(self) -> bool:
        """Delete the file. Return False if it does not exist."""
        if not self._exists:
            return False
        self._exists = False
        self._free_bytes_min = self._refill_from_bytes
        self._disk.delete(self._name)
        return True

    def refill(self) -> None:
        """Create the file if it is missing and there is space. Errors are ignored."""
        if self._exists:
            return
        disk = self._disk
        with suppress(DiskError):
            if disk.free_bytes() < self._free_bytes_min:
                return
            file = disk.create(self._name)
            self._exists = True
            try:
                # Write incompressible data, since zeros take no space on a compressing file system.
                file.write([shake_128(self._name.encode()).digest(RESERVE_BYTES)])
                file.sync()
            finally:
                file.close()
            disk.sync_directory()
