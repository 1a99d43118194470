"""The two copies of the snapshot: which one recovery uses, and how they are replaced.

`definitions` is replaced first, so `definitions.copy` may be older or missing: after a crash, on a
full disk, or after a release that writes no copy has run. That is not damage. An older copy is
usable if the journal still has every later block, which recovery checks in any case.
"""

from contextlib import suppress
from typing import final

from amqbroker.errors import DiskError, DiskFullError
from amqbroker.store.disk import Disk, write_and_close
from amqbroker.store.format.records import (
    SNAPSHOT_COPY_NAME,
    SNAPSHOT_MAGIC,
    SNAPSHOT_NAME,
    SNAPSHOT_NAMES,
    SNAPSHOT_NEW_NAME,
    read_file_header,
)
from amqbroker.store.recovery.replay import DamagedSnapshotError, Problem, Recovered, Recovery
from amqbroker.store.recovery.salvage import is_media_error


@final
class SnapshotCopies:
    """The snapshot files of a data directory, as found at startup."""

    def __init__(self, disk: Disk) -> None:
        """Read both files. Raise DiskError if the cause of a failed read is not damage."""
        self._contents: dict[str, bytes] = {}
        # The damage found in each file, by name.
        self.damage: dict[str, Problem] = {}
        # The name of the file that recovery has loaded, or "".
        self.loaded_name = ""
        names = disk.list_names()
        for name in SNAPSHOT_NAMES:
            try:
                if name in names:
                    self._contents[name] = disk.read(name)
            except DiskError as error:
                if not is_media_error(error):
                    raise
                self.damage[name] = Problem(name, 0, str(error))

    def load(self, recovery: Recovery, is_cluster_node: bool) -> None:
        """Load the newest intact snapshot. Raise DiskError if a single broker has only bad ones."""
        for name in sorted(self._contents, key=self._covered_sequence, reverse=True):
            try:
                recovery.add_snapshot(self._contents[name], name)
            except DamagedSnapshotError as error:
                self.damage[name] = error.problem
            else:
                self.loaded_name = name
                break
        if self.damage and not self.loaded_name and not is_cluster_node:
            raise DamagedSnapshotError(self.damage[min(self.damage)])
        for name in self.outdated_names():
            if name not in self.damage and not (name == SNAPSHOT_COPY_NAME and self._is_behind()):
                state = "damaged or out of date" if name in self._contents else "missing"
                self.damage[name] = Problem(name, 0, f"the file is {state}")

    def report(self, recovered: Recovered, is_cluster_node: bool) -> None:
        """Add the damage to `recovered`. Raise DiskError if a single broker lacks definitions."""
        is_complete = self.loaded_name == SNAPSHOT_NAME or (
            self.loaded_name != "" and not recovered.has_journal_damage()
        )
        for name, problem in sorted(self.damage.items()):
            if is_complete:
                description = (
                    f"{problem.description}; '{self.loaded_name}' is intact and replaces it"
                )
                recovered.repaired.append(Problem(name, problem.offset, description, False))
            elif is_cluster_node:
                recovered.problems.append(problem)
            else:
                raise DamagedSnapshotError(problem)

    def outdated_names(self) -> list[str]:
        """Return the names of the files that do not hold the loaded snapshot."""
        if not self.loaded_name:
            return []
        loaded = self._contents[self.loaded_name]
        return [name for name in SNAPSHOT_NAMES if self._contents.get(name) != loaded]

    def restore(self, disk: Disk) -> bool:
        """Write the loaded snapshot to both files. Return False if the disk is too full, in which
        case the next snapshot does so.
        """
        is_complete = True
        for name in self.outdated_names():
            if try_replace_file(disk, name, self._contents[self.loaded_name]):
                disk.sync_directory()
            else:
                is_complete = False
        return is_complete

    def _is_behind(self) -> bool:
        """Return whether the copy was never written, or holds an earlier snapshot."""
        if SNAPSHOT_COPY_NAME not in self._contents:
            return True
        covered = self._covered_sequence(SNAPSHOT_COPY_NAME)
        return 0 <= covered < self._covered_sequence(SNAPSHOT_NAME)

    def _covered_sequence(self, name: str) -> int:
        """Return the last block that a file covers, or -1 if its header is damaged."""
        header = read_file_header(name, self._contents[name], SNAPSHOT_MAGIC)
        return -1 if header is None else int(header.number)


def try_replace_file(disk: Disk, name: str, data: bytes) -> bool:
    """Atomically replace a snapshot or the seeds, without syncing the directory.

    Return False if the disk is full.
    """
    try:
        file = disk.create(SNAPSHOT_NEW_NAME)
        write_and_close(file, [data])
        disk.rename(SNAPSHOT_NEW_NAME, name)
    except DiskFullError:
        if SNAPSHOT_NEW_NAME in disk.list_names():
            # Truncate first, because a running backup defers the deletion.
            with suppress(DiskError):
                disk.truncate(SNAPSHOT_NEW_NAME, 0)
            disk.delete(SNAPSHOT_NEW_NAME)
        return False
    return True
