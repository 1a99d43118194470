"""Ways to corrupt a file on a fake disk."""

import errno

from amqbroker.errors import DiskError
from amqbroker.store.format.records import FILE_HEADER_BYTES
from tests.support.store.fake_disk import FakeDisk


class UnreadableDisk(FakeDisk):
    """A disk on which the first sector of one file is unreadable, until the file is replaced."""

    bad_inode = None
    error_number = errno.EIO

    def read(self, name):
        return self.read_at(name, 0, 1 << 30)

    def read_at(self, name, offset, length):
        if offset == 0 and self._inode(name, "read") is self.bad_inode:
            raise DiskError(f"cannot read {name}") from OSError(self.error_number, "failed")
        return super().read_at(name, offset, length)

    def rewrite_from(self, name, offset):
        self.read(name)
        super().rewrite_from(name, offset)


def flip(offset):
    def apply(disk, name):
        data = bytearray(disk.content(name))
        data[offset] ^= 1
        disk.put(name, bytes(data))

    return apply


def make_unreadable(disk, name):
    disk.bad_inode = disk._inode(name, "read")


FAULTS = {
    "flipped bit": flip(60),
    "flipped version": flip(11),
    "zeroed": lambda disk, name: disk.put(name, bytes(len(disk.content(name)))),
    "truncated": lambda disk, name: disk.put(name, disk.content(name)[:50]),
    "only a header": lambda disk, name: disk.put(name, disk.content(name)[:FILE_HEADER_BYTES]),
    "emptied": lambda disk, name: disk.put(name, b""),
    "deleted": lambda disk, name: (disk.delete(name), disk.sync_directory()),
    "unreadable": make_unreadable,
}
