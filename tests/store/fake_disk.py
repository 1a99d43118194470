"""A disk in memory that keeps what a real one must keep, and loses the rest in a crash.

Each file knows how much of it was synced, and the folder which creates, renames and deletes were.
`crash` goes back to that: of the bytes behind the last sync it keeps as many as it is told to, of
what replaced room any sectors, and of the folder's changes those that it is told to. Any call can
be made to fail, and the disk can be full.

A failed sync behaves as on Linux: the bytes that it should have written stay in the page cache, but
count as clean. Reads return them, later syncs succeed without writing them, and they turn into
zeros when the cache is dropped. Only another write makes them durable.
"""

from __future__ import annotations

from amqbroker.errors import DiskError, DiskFullError

# Smaller than those of real disks, as the blocks of the tests are.
SECTOR_BYTES = 64


class _Inode:
    def __init__(self) -> None:
        self.data = bytearray()
        self.synced_size = 0
        # What was there before it was overwritten, until that is synced.
        self.before: bytes | None = None
        # What replaced room since the last sync: from where to where.
        self.replaced: list[tuple[int, int]] = []
        # Offsets of bytes that are only in the page cache, and those that were written again.
        self.cached_only: set[int] = set()
        self.dirty_again: set[int] = set()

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

    def cut(self, size: int) -> None:
        del self.data[size:]
        self.synced_size = min(self.synced_size, size)
        self.cached_only = {offset for offset in self.cached_only if offset < size}

    def drop_cache(self) -> None:
        """Show the bytes that the disk has."""
        for offset in self.cached_only:
            self.data[offset] = 0
        self.cached_only = set()

    def lose_replacements(self, kept_bytes: int, kept: int | None) -> None:
        """Of what replaced room only the first bytes are there, or some sectors: bit n of `kept`
        says whether the n-th is."""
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
    """A file of a FakeDisk that is open for writing: at its end, or always from its beginning."""

    def __init__(self, disk: FakeDisk, name: str, inode: _Inode, is_fixed: bool = False) -> None:
        self._disk = disk
        self._name = name
        self._inode: _Inode | None = inode
        self._is_fixed = is_fixed
        # Where the next write goes: to the end, or to the room before it.
        self._at = len(inode.data)

    def write(self, chunks: list[bytes]) -> None:
        """Write as much as the disk takes."""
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
        free = self._disk.free_bytes() + len(inode.data) - self._at
        self._put(data[:free])
        if len(data) > free:
            raise DiskFullError(f"cannot write to {self._name}: No space left on device")

    def write_with_room(self, chunks: list[bytes], room: int) -> int:
        """Write all chunks, and so many zeros behind them, which the next writes replace."""
        self.write(chunks)
        room = min(room, self._disk.free_bytes())
        self._open().data += bytes(room)
        return room

    def cut(self) -> None:
        """Cut off the room that is left behind what was written."""
        inode = self._open()
        self._disk.count_call(f"cut {self._name}")
        inode.cut(self._at)

    def sync(self) -> None:
        """What was written survives a crash."""
        inode = self._open()
        self._disk.count_call(f"sync {self._name}")
        self._disk.sync_inode(self._name, inode)

    def close(self) -> None:
        """Give the file back."""
        self._inode = None

    def _put(self, data: bytes) -> None:
        inode = self._open()
        end = self._at + len(data)
        if self._at < len(inode.data):
            inode.replaced.append((self._at, min(end, len(inode.data))))
        inode.data[self._at : end] = data
        self._at = end

    def _open(self) -> _Inode:
        assert self._inode is not None, f"{self._name} is closed"
        return self._inode


class FakeDisk:
    """A data folder in memory."""

    def __init__(self, capacity_bytes: int = 1 << 40) -> None:
        self.capacity_bytes = capacity_bytes
        self.calls = 0
        self.fail_at_call = 0  # 0: none fails. After the one that fails all others fail as well.
        self.syncs = 0
        self.fail_at_sync = 0  # 0: none fails. Only this sync of a file fails.
        self.is_killed_by_failed_sync = False  # all calls after that sync fail
        self.copies_on_write = False  # overwriting needs free space, too
        self._names: dict[str, _Inode] = {}
        self._synced_names: dict[str, _Inode] = {}
        self._folders: set[str] = {""}
        self._synced_folders: set[str] = {""}
        # Since the last sync: names that went, and one that came.
        self._changes: list[tuple[str | None, str | None, _Inode]] = []

    def list_names(self, folder: str = "") -> list[str]:
        """The names, in order."""
        self.count_call("list the folder")
        return sorted(
            name.rpartition("/")[2] for name in self._names if name.rpartition("/")[0] == folder
        )

    def sizes(self, folder: str) -> dict[str, int]:
        """The files of a folder, by name, in order."""
        names = self.list_names(folder)
        return {name: len(self._names[f"{folder}/{name}"].data) for name in names}

    def make_folder(self, folder: str) -> None:
        """A folder in the folder."""
        self.count_call(f"create {folder}")
        self._folders.add(folder)

    def read_at(self, name: str, offset: int, length: int) -> bytes:
        """A piece of a file."""
        self.count_call(f"read {name}")
        return bytes(self._inode(name, "read").data[offset : offset + length])

    def open_append(self, name: str) -> FakeFile:
        """A file that is there."""
        self.count_call(f"open {name}")
        return FakeFile(self, name, self._inode(name, "open"))

    def open_fixed(self, name: str) -> FakeFile:
        """A file that is there, whose first bytes each write replaces."""
        self.count_call(f"open {name}")
        return FakeFile(self, name, self._inode(name, "open"), is_fixed=True)

    def read(self, name: str) -> bytes:
        """A whole file."""
        self.count_call(f"read {name}")
        return bytes(self._inode(name, "read").data)

    def create(self, name: str) -> FakeFile:
        """A new, empty file."""
        self.count_call(f"create {name}")
        if name.rpartition("/")[0] not in self._folders:
            raise DiskError(f"cannot create {name}: No such file or directory")
        if name in self._names:
            raise DiskError(f"cannot create {name}: File exists")
        inode = _Inode()
        self._names[name] = inode
        self._changes.append((None, name, inode))
        return FakeFile(self, name, inode)

    def truncate(self, name: str, size: int) -> None:
        """Cut a file to this size and sync it."""
        self.count_call(f"cut {name}")
        inode = self._inode(name, "cut")
        inode.cut(size)
        self.sync_inode(name, inode)

    def write_again(self, name: str, offset: int) -> None:
        """Overwrite a file from this offset on with its own content, and sync it."""
        self.count_call(f"write to {name}")
        inode = self._inode(name, "write to")
        if self.copies_on_write and len(inode.data) - offset > self.free_bytes():
            raise DiskFullError(f"cannot write to {name}: No space left on device")
        inode.dirty_again = {each for each in inode.cached_only if each >= offset}
        self.sync_inode(name, inode)

    def drop_cache(self, name: str) -> None:
        """Sync a file and drop it from the page cache."""
        self.count_call(f"sync {name}")
        inode = self._inode(name, "sync")
        self.sync_inode(name, inode)
        inode.drop_cache()

    def shorten(self, name: str, size: int) -> None:
        """Cut a file that nobody needs."""
        self.count_call(f"cut {name}")
        self._inode(name, "cut").cut(size)

    def rename(self, old: str, new: str) -> None:
        """Rename a file over another."""
        self.count_call(f"rename {old}")
        inode = self._inode(old, "rename")
        del self._names[old]
        self._names[new] = inode
        self._changes.append((old, new, inode))

    def delete(self, name: str) -> None:
        """Remove a file."""
        self.count_call(f"delete {name}")
        inode = self._inode(name, "delete")
        del self._names[name]
        self._changes.append((name, None, inode))

    def sync_folder(self, folder: str = "") -> None:
        """The names in this folder survive a crash."""
        self.count_call("sync the folder")
        for names in (self._synced_names, self._names):
            for name in [name for name in names if name.rpartition("/")[0] == folder]:
                if names is self._names:
                    self._synced_names[name] = names[name]
                else:
                    del names[name]
        self._changes = [
            change
            for change in self._changes
            if (change[0] or change[1] or "").rpartition("/")[0] != folder
        ]
        if not folder:
            self._synced_folders = set(self._folders)

    def free_bytes(self) -> int:
        """How much fits."""
        return self.capacity_bytes - sum(len(inode.data) for inode in self._names.values())

    def count_call(self, doing: str) -> None:
        """Count a call; raise if it is to fail."""
        self.calls += 1
        if self.fail_at_call and self.calls >= self.fail_at_call:
            raise DiskError(f"cannot {doing}: Input/output error")

    def sync_inode(self, name: str, inode: _Inode) -> None:
        """Sync a file; raise if this sync is to fail."""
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
        """Lose what was not synced, but for so many bytes of each file, and changes of the folder.

        Bit n of `kept_changes` says whether the n-th change is kept. Bit n of `overwrites` says so
        of the n-th sector that replaced room, instead of `kept_bytes`; with 0 the first bytes of a
        file that were replaced are the old ones.
        With `zeros` a file that lost bytes ends with so many zero bytes instead, as after a size
        change that reached the disk before the data.
        """
        names = self._synced_names
        for number, (gone, come, changed) in enumerate(self._changes):
            if kept_changes >> number & 1:
                if gone is not None:
                    names.pop(gone, None)
                if come is not None:
                    names[come] = changed
        self._folders = set(self._synced_folders)
        names = {name: i for name, i in names.items() if name.rpartition("/")[0] in self._folders}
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
        """A file as it is, without counting a call."""
        return bytes(self._names[name].data)

    def put(self, name: str, data: bytes) -> None:
        """Replace or add a synced file, without counting a call."""
        inode = _Inode()
        inode.data += data
        inode.synced_size = len(data)
        self._names[name] = inode
        self._synced_names[name] = inode

    def names(self) -> list[str]:
        """The names, without counting a call."""
        return sorted(self._names)

    def _inode(self, name: str, doing: str) -> _Inode:
        if name not in self._names:
            raise DiskError(f"cannot {doing} {name}: No such file or directory")
        return self._names[name]
