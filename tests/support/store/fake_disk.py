"""An in-memory disk that simulates crashes, I/O errors and running out of space.

It tracks which file contents and directory changes have been synced. `crash` discards the rest,
except for the unsynced bytes, sectors and directory changes that the test chooses to keep. Any call
can be made to fail.

A failed sync behaves as on Linux: the unwritten bytes stay in the page cache but are marked clean.
Reads return them, later syncs succeed without writing them, and they become zeros when the cache is
dropped. Only writing them again makes them durable.
"""

import errno

from amqbroker.errors import DiskError, DiskFullError
from tests.support.store.keys import DiskKeys

# Smaller than a real sector, because the tests' blocks are small too.
SECTOR_BYTES = 64
PLENTY = 1 << 40


class _Inode:
    def __init__(self) -> None:
        self.data = bytearray()
        self.synced_size = 0
        # The file's content before an overwrite that is not yet synced.
        self.before: bytes | None = None
        # Ranges of padding that were overwritten since the last sync.
        self.replaced: list[tuple[int, int]] = []
        # Offsets of bytes that exist only in the page cache, and of those among them that were
        # rewritten.
        self.cached_only: set[int] = set()
        self.dirty_again: set[int] = set()
        self.unreadable = range(0)

    def sync(self) -> None:
        """Write the dirty bytes."""
        self.cached_only -= self.dirty_again
        self.mark_clean()

    def fail_sync(self) -> None:
        """Mark the dirty bytes as clean without writing them."""
        for start, end in [*self.replaced, (self.synced_size, len(self.data))]:
            self.cached_only.update(range(start, end))
        self.mark_clean()

    def mark_clean(self) -> None:
        self.synced_size = len(self.data)
        self.before = None
        self.replaced = []
        self.dirty_again = set()

    def truncate(self, size: int) -> None:
        del self.data[size:]
        self.synced_size = min(self.synced_size, size)
        self.cached_only = {offset for offset in self.cached_only if offset < size}

    def drop_cache(self) -> None:
        """Discard the cached bytes, so that reads return the data that is really on disk."""
        for offset in self.cached_only:
            self.data[offset] = 0
        self.cached_only = set()

    def lose_replacements(self, kept_bytes: int, kept: int | None) -> None:
        """Undo part of the unsynced writes into padding.

        If `kept` is None, the first `kept_bytes` of each write survive. Otherwise sector n survives
        if bit n of `kept` is set.
        """
        if kept is None:
            for start, end in self.replaced:
                first = min(start + kept_bytes, end)
                self.data[first:end] = bytes(end - first)
            self.replaced = []
            return
        sectors = [
            (max(start, sector), min(end, sector + SECTOR_BYTES))
            for start, end in self.replaced
            for sector in range(start - start % SECTOR_BYTES, end, SECTOR_BYTES)
        ]
        for number, (start, end) in enumerate(sectors):
            if not kept >> number & 1:
                self.data[start:end] = bytes(end - start)
        self.replaced = []


class FakeFile:
    """An open file on a FakeDisk. Writes append or, if `is_fixed`, start at offset 0."""

    def __init__(self, disk: FakeDisk, name: str, inode: _Inode, is_fixed: bool = False) -> None:
        self._disk = disk
        self._name = name
        self._inode: _Inode | None = inode
        self._is_fixed = is_fixed
        # Offset of the next write: the end of the file, or the start of its padding.
        self._offset = len(inode.data)

    def write(self, chunks: list[bytes]) -> None:
        """Write as much as fits, and raise DiskFullError if that is not everything."""
        inode = self._open()
        data = b"".join(chunks)
        try:
            self._disk.count_call(f"write to {self._name}")
        except DiskError:
            if not self._is_fixed:
                self._put(data[: len(data) // 2])
            raise
        if self._is_fixed:
            if inode.before is None:
                inode.before = bytes(inode.data)
            inode.data[: len(data)] = data
            return
        free = self._disk.free_bytes() + len(inode.data) - self._offset
        self._put(data[:free])
        if len(data) > free:
            raise DiskFullError(f"cannot write to {self._name}: No space left on device")

    def write_with_padding(self, chunks: list[bytes], padding: int) -> int:
        self.write(chunks)
        padding = min(padding, self._disk.free_bytes())
        self._open().data += bytes(padding)
        return padding

    def offset(self) -> int:
        return self._offset

    def truncate_padding(self) -> None:
        inode = self._open()
        self._disk.count_call(f"truncate {self._name}")
        inode.truncate(self._offset)

    def start_writeback(self) -> None:
        self._open()

    def sync(self) -> None:
        inode = self._open()
        self._disk.count_call(f"sync {self._name}")
        self._disk.sync_inode(self._name, inode)

    def close(self) -> None:
        self._inode = None

    def _put(self, data: bytes) -> None:
        inode = self._open()
        end = self._offset + len(data)
        # A write to a file that was truncated while open leaves a hole.
        inode.data += bytes(max(0, self._offset - len(inode.data)))
        if self._offset < len(inode.data):
            inode.replaced.append((self._offset, min(end, len(inode.data))))
        inode.data[self._offset : end] = data
        self._offset = end

    def _open(self) -> _Inode:
        assert self._inode is not None, f"{self._name} is closed"
        return self._inode


class FakeDisk:
    """An in-memory implementation of `Disk`."""

    def __init__(self, capacity_bytes: int = 1 << 40, *, is_encrypted: bool = False) -> None:
        self.keys = DiskKeys(is_encrypted)
        self.capacity_bytes = capacity_bytes
        self.calls = 0
        self.fail_at_call = 0  # this call and all later ones fail; 0 disables
        self.syncs = 0
        self.failed_reads = 0
        self.fail_at_sync = 0  # only this file sync fails; 0 disables
        self.is_killed_by_failed_sync = False  # if set, all calls after the failed sync fail too
        self.copies_on_write = False  # if set, overwriting also needs free space
        self._names: dict[str, _Inode] = {}
        self._synced_names: dict[str, _Inode] = {}
        self._directories: set[str] = {""}
        self._synced_directories: set[str] = {""}
        # Unsynced directory changes, as (removed name, added name, inode).
        self._changes: list[tuple[str | None, str | None, _Inode]] = []

    def list_names(self, directory: str = "") -> list[str]:
        self.count_call("list the folder")
        return sorted(
            name.rpartition("/")[2] for name in self._names if name.rpartition("/")[0] == directory
        )

    def sizes(self, directory: str) -> dict[str, int]:
        names = self.list_names(directory)
        return {name: len(self._names[f"{directory}/{name}".lstrip("/")].data) for name in names}

    def make_directory(self, directory: str) -> None:
        self.count_call(f"create {directory}")
        self._directories.add(directory)

    def read_at(self, name: str, offset: int, length: int) -> bytes:
        self.count_call(f"read {name}")
        return self._read(name, offset, length)

    def open_append(self, name: str) -> FakeFile:
        self.count_call(f"open {name}")
        return FakeFile(self, name, self._inode(name, "open"))

    def open_overwrite(self, name: str) -> FakeFile:
        self.count_call(f"open {name}")
        return FakeFile(self, name, self._inode(name, "open"), is_fixed=True)

    def read(self, name: str) -> bytes:
        self.count_call(f"read {name}")
        return self._read(name, 0, PLENTY)

    def _read(self, name: str, offset: int, length: int) -> bytes:
        inode = self._inode(name, "read")
        if offset < inode.unreadable.stop and inode.unreadable.start < offset + length:
            self.failed_reads += 1
            raise DiskError(f"cannot read {name}: Input/output error") from OSError(errno.EIO, "")
        return bytes(inode.data[offset : offset + length])

    def fail_reads(self, name: str, start: int, end: int) -> None:
        """Make every read fail that includes part of this range."""
        self._names[name].unreadable = range(start, end)

    def create(self, name: str) -> FakeFile:
        self.count_call(f"create {name}")
        if name.rpartition("/")[0] not in self._directories:
            raise DiskError(f"cannot create {name}: No such file or directory")
        if name in self._names:
            raise DiskError(f"cannot create {name}: File exists")
        inode = _Inode()
        self._names[name] = inode
        self._changes.append((None, name, inode))
        return FakeFile(self, name, inode)

    def truncate(self, name: str, size: int) -> None:
        self.count_call(f"truncate {name}")
        inode = self._inode(name, "truncate")
        inode.truncate(size)
        self.sync_inode(name, inode)

    def rewrite_from(self, name: str, offset: int) -> None:
        self.count_call(f"write to {name}")
        inode = self._inode(name, "write to")
        if self.copies_on_write and len(inode.data) - offset > self.free_bytes():
            raise DiskFullError(f"cannot write to {name}: No space left on device")
        inode.dirty_again = {each for each in inode.cached_only if each >= offset}
        self.sync_inode(name, inode)

    def drop_cache(self, name: str) -> None:
        self.count_call(f"sync {name}")
        inode = self._inode(name, "sync")
        self.sync_inode(name, inode)
        inode.drop_cache()

    def shorten(self, name: str, size: int) -> None:
        self.count_call(f"truncate {name}")
        self._inode(name, "truncate").truncate(size)

    def rename(self, old: str, new: str) -> None:
        self.count_call(f"rename {old}")
        inode = self._inode(old, "rename")
        del self._names[old]
        self._names[new] = inode
        self._changes.append((old, new, inode))

    def delete(self, name: str) -> None:
        self.count_call(f"delete {name}")
        inode = self._inode(name, "delete")
        del self._names[name]
        self._changes.append((name, None, inode))

    def sync_directory(self, directory: str = "") -> None:
        self.count_call("sync the folder")
        for names in (self._synced_names, self._names):
            for name in [name for name in names if name.rpartition("/")[0] == directory]:
                if names is self._names:
                    self._synced_names[name] = names[name]
                else:
                    del names[name]
        self._changes = [
            change
            for change in self._changes
            if (change[0] or change[1] or "").rpartition("/")[0] != directory
        ]
        if not directory:
            self._synced_directories = set(self._directories)

    def free_bytes(self) -> int:
        return self.capacity_bytes - sum(len(inode.data) for inode in self._names.values())

    def count_call(self, action: str) -> None:
        """Count a call, and raise DiskError if it is set to fail."""
        self.calls += 1
        if self.fail_at_call and self.calls >= self.fail_at_call:
            raise DiskError(f"cannot {action}: Input/output error")

    def sync_inode(self, name: str, inode: _Inode) -> None:
        """Sync a file, or raise DiskError if this sync is set to fail."""
        self.syncs += 1
        if self.syncs != self.fail_at_sync:
            inode.sync()
            return
        inode.fail_sync()
        if self.is_killed_by_failed_sync:
            self.fail_at_call = self.calls + 1
        raise DiskError(f"cannot sync {name}: Input/output error")

    def crash(
        self,
        kept_bytes: int = 0,
        kept_changes: int = 0,
        zeros: int = 0,
        overwrites: int | None = None,
    ) -> None:
        """Simulate a power failure, discarding everything unsynced except as follows.

        - `kept_bytes` unsynced bytes of each file survive.
        - Directory change n survives if bit n of `kept_changes` is set.
        - If `overwrites` is given, bit n decides whether the n-th sector written into padding
          survives. A value of 0 also undoes overwrites at the start of a file.
        - Up to `zeros` lost bytes remain as zeros, as if the new file size had reached the disk
          before the data.
        """
        names = self._synced_names
        for number, (removed, added, changed) in enumerate(self._changes):
            if kept_changes >> number & 1:
                if removed is not None:
                    names.pop(removed, None)
                if added is not None:
                    names[added] = changed
        self._directories = set(self._synced_directories)
        names = {
            name: i for name, i in names.items() if name.rpartition("/")[0] in self._directories
        }
        for inode in names.values():
            if inode.before is not None and overwrites == 0:
                inode.data[:] = inode.before
            inode.before = None
            inode.drop_cache()
            inode.lose_replacements(kept_bytes, overwrites)
            kept = min(len(inode.data), inode.synced_size + kept_bytes)
            lost = len(inode.data) - kept
            del inode.data[kept:]
            inode.data += bytes(min(lost, zeros))
            inode.synced_size = len(inode.data)
        self._names = dict(names)
        self._synced_names = dict(names)
        self._changes = []
        self.fail_at_call = 0

    def content(self, name: str) -> bytes:
        """Return a file's current content, without counting a call."""
        return bytes(self._names[name].data)

    def put(self, name: str, data: bytes) -> None:
        """Create or replace a durable file, without counting a call."""
        inode = _Inode()
        inode.data += data
        inode.synced_size = len(data)
        self._names[name] = inode
        self._synced_names[name] = inode

    def names(self) -> list[str]:
        """Return all file names, without counting a call."""
        return sorted(self._names)

    def _inode(self, name: str, action: str) -> _Inode:
        if name not in self._names:
            raise DiskError(f"cannot {action} {name}: No such file or directory")
        return self._names[name]


def leave_room(disk: FakeDisk, size: int) -> None:
    """Leave `size` bytes free on the disk."""
    disk.capacity_bytes += size - disk.free_bytes()


def contents(disk: FakeDisk) -> dict[str, bytes]:
    return {name: disk.content(name) for name in disk.names()}
