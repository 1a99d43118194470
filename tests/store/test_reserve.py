"""Reserve files let consumers free disk space even if another program takes all free space."""

import zlib

import pytest

from amqbroker.errors import DiskFullError
from amqbroker.store.reserve import LAST_RESERVE_NAME, RESERVE_BYTES, RESERVE_NAMES
from tests.support.store.fake_disk import FakeDisk, leave_room
from tests.support.store.journal import Store, bodies, refuse, take


def test_each_emptied_file_is_deleted_although_the_disk_fills_again() -> None:
    disk = FakeDisk(100 * RESERVE_BYTES)
    store = Store(disk, file_bytes_max=RESERVE_BYTES)
    store.files.create_reserves()
    entries = []
    for body in (b"small", bytes(3 * RESERVE_BYTES), bytes(3 * RESERVE_BYTES), b"stays"):
        entries += store.publish(body, 1)
        store.commit()
    store.settle(entries[0])
    refuse(store)
    # A batch that deletes nothing must not spend the last reserve.
    leave_room(disk, 0)
    with pytest.raises(DiskFullError):
        store.files.write(take(store.journal))
    store.journal.on_disk_full("no room")
    assert LAST_RESERVE_NAME in disk.names()
    for entry in entries[1:3]:
        leave_room(disk, 0)
        store.settle(entry)
        store.journal.retry(tries_all=False)
        store.commit()
        assert disk.free_bytes() > 2 * RESERVE_BYTES
    disk.crash()
    recovered = Store(disk).recovered
    assert (bodies(recovered), recovered.problems) == ({1: [b"stays"]}, [])


def test_reserve_files_are_incompressible() -> None:
    disk = FakeDisk()
    Store(disk).files.create_reserves()
    for name in RESERVE_NAMES:
        assert len(zlib.compress(disk.content(name), 1)) >= RESERVE_BYTES
