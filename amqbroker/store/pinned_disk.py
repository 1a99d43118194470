"""A disk wrapper that defers deletions and renames while a backup copies the files.

Between `hold` and `release`, files are neither deleted nor renamed, and they only grow, so the
bytes present at the start stay unchanged. There are two exceptions. The snapshot and the mark may
be replaced, because the backup reads them at the start. The reserves may be deleted, because
backups do not include them. Deferred operations run in their original order, since journal files
must be deleted oldest first.

A crash during a hold leaves obsolete files. The next startup removes them or, for journal files,
replays them harmlessly.
"""

from typing import final

from amqbroker.store.disk import Disk, DiskFile
from amqbroker.store.format.mark import MARK_NAME
from amqbroker.store.format.records import SNAPSHOT_NAMES
from amqbroker.store.reserve import RESERVE_NAMES


@final
class PinnedDisk:
    """A `Disk` wrapper that can defer deletions and renames."""

    def __init__(self, disk: Disk) -> None:
        self._disk = disk
        self._is_held = False
        # Deferred operations as (name, new name). An empty new name means deletion.
        self._deferred_operations: list[tuple[str, str]] = []

    def hold(self) -> None:
        """Start deferring deletions and renames."""
        self._is_held = True

    def release(self) -> None:
        """Stop deferring, and run the deferred deletions and renames.

        After a DiskError, the next call to `delete` retries the remaining operations.
        """
        self._is_held = False
        self._run_deferred()

    def list_names(self, directory: str = "") -> list[str]:
        return self._disk.list_names(directory)

    def sizes(self, directory: str) -> dict[str, int]:
        return self._disk.sizes(directory)

    def read(self, name: str) -> bytes:
        return self._disk.read(name)

    def make_directory(self, directory: str) -> None:
        self._disk.make_directory(directory)

    def read_at(self, name: str, offset: int, length: int) -> bytes:
        return self._disk.read_at(name, offset, length)

    def create(self, name: str) -> DiskFile:
        """Create a file, first carrying out any deferred deletion of the same name."""
        if (name, "") in self._deferred_operations:
            self._deferred_operations.remove((name, ""))
            self._disk.delete(name)
        return self._disk.create(name)

    def open_append(self, name: str) -> DiskFile:
        return self._disk.open_append(name)

    def open_overwrite(self, name: str) -> DiskFile:
        return self._disk.open_overwrite(name)

    def truncate(self, name: str, size: int) -> None:
        self._disk.truncate(name, size)

    def rewrite_from(self, name: str, offset: int) -> None:
        self._disk.rewrite_from(name, offset)

    def drop_cache(self, name: str) -> None:
        self._disk.drop_cache(name)

    def shorten(self, name: str, size: int) -> None:
        """Truncate a file, unless a running backup may be copying the file."""
        if not self._is_held:
            self._disk.shorten(name, size)

    def rename(self, old: str, new: str) -> None:
        """Rename a file. During a backup, defer all renames except to the snapshot or mark file."""
        if self._is_held and new != MARK_NAME and new not in SNAPSHOT_NAMES:
            self._deferred_operations.append((old, new))
        else:
            self._disk.rename(old, new)

    def delete(self, name: str) -> None:
        """Delete a file. During a backup, defer the deletion unless the file is a space reserve."""
        if name not in RESERVE_NAMES:
            if self._is_held:
                self._deferred_operations.append((name, ""))
                return
            self._run_deferred()
        self._disk.delete(name)

    def sync_directory(self, directory: str = "") -> None:
        self._disk.sync_directory(directory)

    def free_bytes(self) -> int:
        return self._disk.free_bytes()

    def _run_deferred(self) -> None:
        while self._deferred_operations:
            name, new_name = self._deferred_operations[0]
            directory, _, short_name = name.rpartition("/")
            if short_name not in self._disk.list_names(directory):
                pass  # a rolled-back batch never created the file, or has already removed it
            elif new_name:
                self._disk.rename(name, new_name)
            else:
                self._disk.delete(name)
            del self._deferred_operations[0]
            # Sync after each operation, so that a crash cannot reorder the operations.
            self._disk.sync_directory(directory)
