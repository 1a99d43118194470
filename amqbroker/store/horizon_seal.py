"""The file that says whether the stored horizons (queues/replication/horizon.py) are valid.

Consumers must be able to drain a full or failed disk, although the journal cannot move a horizon
then. Truncating the *seal* invalidates all horizons without the journal. Backups omit the seal.

A failed disk may refuse even a truncation. A cluster node closes its connections in that case, but
a single broker keeps delivering. It therefore has a second copy on a memory file system, and needs
both at the next start. After a reboot it cannot rule out such a failure, and trusts no horizon.
"""

from contextlib import suppress
from typing import Final, final

from amqbroker.errors import DiskError
from amqbroker.store.disk import Disk, write_and_close

SEAL_NAME: Final = "horizons.valid"


@final
class HorizonSeal:
    """The copies of the seal. Each has the number of copies and the run's first journal file."""

    def __init__(self, disk: Disk, memory_copy: tuple[Disk, str] | None = None) -> None:
        self.memory_copy = memory_copy
        self._copies = [(disk, SEAL_NAME)]
        if memory_copy is not None:
            self._copies.append(memory_copy)
        self._prefix = f"{len(self._copies)} ".encode()
        self.is_revoked = False

    def is_intact(self) -> bool:
        """Return whether the previous run has left all copies."""
        try:
            contents = {disk.read(name) for disk, name in self._copies}
        except DiskError:
            return False
        return len(contents) == 1 and contents.pop().startswith(self._prefix)

    def renew(self, file_number: int) -> None:
        """Seal the run that has durably created this journal file."""
        try:
            for disk, name in self._copies:
                if name in disk.list_names():
                    disk.delete(name)
                write_and_close(disk.create(name), [self._prefix + str(file_number).encode()])
                disk.sync_directory()
        except DiskError:
            self.revoke()

    def revoke(self) -> None:
        """Try to invalidate the horizons for the rest of the run. One broken copy is enough."""
        for disk, name in self._copies[::-1]:
            if self.is_revoked:
                return
            with suppress(DiskError):
                if name in disk.list_names():
                    disk.truncate(name, 0)
                else:
                    disk.sync_directory()
                self.is_revoked = True

    def close(self) -> None:
        """Remove the copy outside the data directory."""
        if self.memory_copy is not None:
            disk, name = self.memory_copy
            with suppress(DiskError):
                disk.delete(name)
