"""A fake disk that can return I/O errors, lie about syncs, and go back in time."""

from amqbroker.errors import DiskError
from amqbroker.store.io.open_file import LINK_CHECK_INTERVAL_S
from tests.support.store.fake_disk import FakeDisk

READ, WRITE, SYNC = "read", "write to", "sync"


class IoError:
    """Fails `operation` on the files that `matches` accepts: once, or until the next restart."""

    def __init__(self, operation, matches, *, is_once):
        self.operation, self.matches, self.is_once = operation, matches, is_once
        self.count = 0

    def strikes(self, operation, name):
        if operation != self.operation or not self.matches(name) or (self.is_once and self.count):
            return False
        self.count += 1
        return True


class BadDisk(FakeDisk):
    """The data directory of one node. `clock` returns the simulated time."""

    def __init__(self, clock, *, is_encrypted):
        super().__init__(is_encrypted=is_encrypted)
        self._clock = clock
        self.error = None
        # While set, a sync of a file succeeds but makes nothing durable.
        self.lies = False
        # The time at which a fault deleted a file, by inode. The node may still have it open.
        self._deleted_at = {}
        self._unreadable = set()

    def count_call(self, action):
        super().count_call(action)
        operation, _, name = action.rpartition(" ")
        is_unreadable = operation == READ and self._names.get(name) in self._unreadable
        may_fail = operation != SYNC and self.error is not None
        if is_unreadable or (may_fail and self.error.strikes(operation, name)):
            raise DiskError(f"cannot {action}: Input/output error")

    def sync_inode(self, name, inode):
        if self._clock() - self._deleted_at.get(inode, self._clock()) >= LINK_CHECK_INTERVAL_S:
            # Restore the file, as store/io/open_file.py does.
            del self._deleted_at[inode]
            self._names[name] = self._synced_names[name] = inode
        if self.error is not None and self.error.strikes(SYNC, name):
            self.fail_at_sync = self.syncs + 1
        elif self.lies:
            return
        super().sync_inode(name, inode)

    def make_unreadable(self, name):
        self._unreadable.add(self._names[name])

    def change(self, name, data):
        """Replace the contents of a file in place, also for a node that has it open."""
        inode = self._names[name]
        inode.data[:] = data
        inode.truncate(len(data))
        inode.mark_clean()

    def remove(self, name):
        """Delete a file durably. A node that has it open can still write to it."""
        inode = self._names.pop(name)
        self._deleted_at[inode] = self._clock()
        self._synced_names.pop(name, None)
        self._changes = [change for change in self._changes if change[2] is not inode]

    def erase(self):
        """Delete all files and subdirectories."""
        for name in self.names():
            self.remove(name)
        self._synced_names, self._changes = {}, []
        self._directories, self._synced_directories = {""}, {""}

    def snapshot(self):
        """Return the contents of all files, as a snapshot of the file system would hold them."""
        return {name: self.content(name) for name in self.names()}

    def revert(self, snapshot):
        """Restore all files from a `snapshot`."""
        self.erase()
        for name, data in snapshot.items():
            self._directories.add(name.rpartition("/")[0])
            self.put(name, data)
        self._synced_directories = set(self._directories)
