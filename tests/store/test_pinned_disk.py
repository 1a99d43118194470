"""While files are pinned for a backup, deletions are deferred, and afterwards run in order."""

import pytest

from amqbroker.errors import DiskError, DiskFullError
from amqbroker.message import Entry
from amqbroker.store.directory import open_directory
from amqbroker.store.pinned_disk import PinnedDisk
from amqbroker.store.reserve import RESERVE_BYTES, RESERVE_NAME
from tests.support.store.fake_disk import FakeDisk
from tests.support.store.journal import SEED, Store, bodies, commit, make_message, take


@pytest.fixture
def fake() -> FakeDisk:
    fake = FakeDisk()
    fake.make_directory("queues")
    for name in ("journal-1", "journal-2", "queues/1-1.seg", "definitions"):
        fake.put(name, name.encode())
    return fake


def test_an_unpinned_disk_passes_every_operation_through(fake: FakeDisk) -> None:
    disk = PinnedDisk(fake)
    assert disk.list_names("queues") == ["1-1.seg"]
    assert disk.read("journal-1") == b"journal-1"
    assert disk.read_at("journal-1", 2, 3) == b"urn"
    disk.open_append("journal-1").write([b"!"])
    disk.truncate("journal-1", 3)
    assert fake.content("journal-1") == b"jou"
    disk.rename("queues/1-1.seg", "queues/1-1.seg.damaged")
    disk.delete("journal-1")
    disk.create("journal-3").write([b"3"])
    disk.make_directory("more")
    disk.sync_directory()
    assert fake.names() == ["definitions", "journal-2", "journal-3", "queues/1-1.seg.damaged"]
    assert disk.free_bytes() == fake.free_bytes()


def test_deletions_and_renames_are_deferred_while_files_are_pinned(fake: FakeDisk) -> None:
    disk = PinnedDisk(fake)
    disk.hold()
    before = fake.names()
    disk.delete("journal-1")
    disk.rename("queues/1-1.seg", "queues/1-1.seg.damaged")
    disk.delete("journal-2")
    assert fake.names() == before
    disk.release()
    assert fake.names() == ["definitions", "queues/1-1.seg.damaged"]
    disk.delete("definitions")
    assert fake.names() == ["queues/1-1.seg.damaged"]


def test_the_reserve_file_is_released_even_while_files_are_pinned() -> None:
    """If the disk fills during a backup, the records that free space need room at once."""
    fake = FakeDisk(100 * RESERVE_BYTES)
    disk = PinnedDisk(fake)
    _, journal, files = open_directory(disk, SEED)
    files.create_reserves()
    journal.open_queue(1).append(Entry(make_message(bytes(1000)), 1, 0))
    disk.hold()
    fake.capacity_bytes -= fake.free_bytes()
    with pytest.raises(DiskFullError):
        files.write(take(journal))
    assert fake.free_bytes() == RESERVE_BYTES
    journal.on_disk_full("no room")
    journal.retry(tries_all=True)
    assert commit(journal, files)
    disk.release()
    assert RESERVE_NAME not in fake.names()


def test_a_new_snapshot_replaces_the_old_one_while_files_are_pinned(fake: FakeDisk) -> None:
    disk = PinnedDisk(fake)
    disk.hold()
    disk.create("definitions.new").write([b"new"])
    disk.rename("definitions.new", "definitions")
    assert fake.content("definitions") == b"new"


def test_a_name_with_a_deferred_deletion_can_be_reused(fake: FakeDisk) -> None:
    disk = PinnedDisk(fake)
    disk.hold()
    disk.create("queues/1-2.seg").write([b"half"])
    disk.delete("queues/1-2.seg")
    disk.create("queues/1-2.seg").write([b"whole"])
    disk.release()
    assert fake.content("queues/1-2.seg") == b"whole"


def test_failed_deferred_deletions_are_retried_in_order(fake: FakeDisk) -> None:
    disk = PinnedDisk(fake)
    disk.hold()
    disk.delete("journal-1")
    disk.delete("journal-2")
    fake.fail_at_call = fake.calls + 4
    with pytest.raises(DiskError):
        disk.release()
    assert "journal-1" not in fake.names()
    assert "journal-2" in fake.names()
    fake.fail_at_call = 0
    disk.delete("definitions")
    assert fake.names() == ["queues/1-1.seg"]


@pytest.mark.parametrize("publishes_after", [0, 1, 5])
def test_a_crash_while_files_are_pinned_recovers_normally(publishes_after: int) -> None:
    fake = FakeDisk()
    disk = PinnedDisk(fake)
    store = Store(fake, file_bytes_max=200)
    _, store.journal, store.files = open_directory(disk, SEED, 200)
    store.logs = {1: store.journal.open_queue(1)}
    old = [store.publish(b"%d" % number, 1)[0] for number in range(3)]
    store.commit()
    disk.hold()
    for number in range(6):
        store.settle(*old)
        old = store.publish(b"new %d" % number + bytes(300), 1)
        store.commit()
    held = len(fake.names())
    kept = [store.publish(b"kept %d" % number, 1)[0] for number in range(publishes_after)]
    store.commit()
    fake.crash()
    assert len(fake.names()) >= held, "files went in a hold"
    recovered = Store(fake).recovered
    expected = [entry.message.body for entry in old + kept]
    assert bodies(recovered) == {1: expected}
    assert recovered.problems == []
