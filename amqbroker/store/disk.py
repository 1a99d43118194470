"""The store's interface to the file system. `files.RealDisk` is the real implementation.

File names are relative to the data directory. Methods raise only DiskError, or its subclass
DiskFullError if a create, write or rename runs out of space. After a failed write or sync, the end
of the file is undefined: reads may return bytes that exist only in the page cache and that no later
sync will write.
"""

from typing import Final, Protocol

# The plugins that `rabbitmqctl` has enabled (cli/rabbitmq/plugins.py).
PLUGINS_FILE_NAME: Final = "enabled_plugins"
# The subdirectory for charts and events, which recovery ignores.
HISTORY_DIRECTORY: Final = "history"
# The unit in which a disk loses data.
SECTOR_BYTES: Final = 4096
# The end of a DiskFullError's text if no more files can be created, whatever the free space.
NO_INODES: Final = "the file system has no free inodes (see `df -i`)"


class DiskFile(Protocol):
    """A file that is open for writing. Writes append unless `open_overwrite` opened the file."""

    def write(self, chunks: list[bytes]) -> None:
        """Write all chunks.

        Until `sync` returns, a crash may lose any suffix of appended data, and any part of data
        that overwrote padding.
        """

    def write_with_padding(self, chunks: list[bytes], padding: int) -> int:
        """Write all chunks, followed by up to `padding` zero bytes for later writes to overwrite.

        Return the number of zeros that fit on the disk.
        """

    def offset(self) -> int:
        """Return the offset of the next write."""

    def truncate_padding(self) -> None:
        """Truncate the unused padding."""

    def start_writeback(self) -> None:
        """Hint that `sync` will follow. This makes nothing durable, and never fails."""

    def sync(self) -> None:
        """Block until all written data is durable."""

    def close(self) -> None:
        """Close the file without syncing it."""


class Disk(Protocol):
    """File operations within one data directory."""

    def list_names(self, directory: str = "") -> list[str]:
        """Return the sorted names in a directory, or [] if the subdirectory does not exist."""

    def sizes(self, directory: str) -> dict[str, int]:
        """Return the size of each file in a directory, or {} if the subdirectory is missing."""

    def read(self, name: str) -> bytes:
        """Return the contents of a file."""

    def make_directory(self, directory: str) -> None:
        """Create a subdirectory if needed. It is durable only after its parent is synced."""

    def read_at(self, name: str, offset: int, length: int) -> bytes:
        """Read `length` bytes at `offset`, or fewer at the end of the file."""

    def create(self, name: str) -> DiskFile:
        """Create a new file. The file survives a crash only after its directory is synced."""

    def open_append(self, name: str) -> DiskFile:
        """Open an existing file for appending."""

    def open_overwrite(self, name: str) -> DiskFile:
        """Open an existing file so that every write starts at offset 0."""

    def truncate(self, name: str, size: int) -> None:
        """Truncate a file and sync it."""

    def rewrite_from(self, name: str, offset: int) -> None:
        """Rewrite a file in place from `offset` to its end, and sync it."""

    def drop_cache(self, name: str) -> None:
        """Sync a file and ask the kernel to evict it from the page cache."""

    def shorten(self, name: str, size: int) -> None:
        """Truncate a file on a best-effort basis, without syncing it."""

    def rename(self, old: str, new: str) -> None:
        """Rename a file, replacing `new`. The rename is durable only after a directory sync."""

    def delete(self, name: str) -> None:
        """Delete a file. The deletion is durable only after a directory sync."""

    def sync_directory(self, directory: str = "") -> None:
        """Block until all creations, renames and deletions in a directory are durable."""

    def free_bytes(self) -> int:
        """Return the free disk space."""


def write_and_close(file: DiskFile, chunks: list[bytes]) -> None:
    """Write and sync a file. Close it even if that fails."""
    try:
        file.write(chunks)
        file.sync()
    finally:
        file.close()
