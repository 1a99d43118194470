"""A small data directory that has every kind of file."""

from amqbroker.store.directory import read_directory
from amqbroker.store.disk import Disk
from amqbroker.store.encryption.keyring import Keyring
from amqbroker.store.recovery.inspect import stored_messages
from tests.support.store.fake_disk import FakeDisk
from tests.support.store.segments import SegmentStore

SEGMENT = "queues/1-1.seg"


def filled_disk(*, is_encrypted: bool = True) -> FakeDisk:
    """Return a disk with a snapshot, journal files 2 and 3, and a segment of two blocks."""
    disk = FakeDisk(is_encrypted=is_encrypted)
    store = SegmentStore(disk)
    store.journal.define(b"secret name", b"secret hash")
    store.move(store.put(1, 2))
    store.move(store.put(3))
    store.commit()
    for body in (b"secret one", b"secret two"):
        store = SegmentStore(disk)
        store.publish(body, 2)
        store.commit()
    return disk


def stored_bodies(disk: Disk, keyring: Keyring | None) -> list[bytes]:
    """Return the bodies of all messages, after checking that nothing is damaged."""
    recovered = read_directory(disk, keyring)
    bodies = [
        each.message.body
        for queue_id in sorted({*recovered.messages, *recovered.segments})
        for each in stored_messages(disk, recovered, queue_id)
    ]
    assert recovered.problems == []
    return bodies
