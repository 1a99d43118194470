"""Reading a journal file that has lost its header."""

from amqbroker.store.directory import guard_against_lost_sectors, read_directory
from amqbroker.store.disk import SECTOR_BYTES
from amqbroker.store.format.features import STREAMS
from amqbroker.store.format.records import journal_name
from amqbroker.store.io.files import RealDisk, open_data_directory
from amqbroker.store.journal.local_records import write_local_record
from tests.support.store.fake_disk import FakeDisk
from tests.support.store.journal import Store, bodies, commit


def guarded(disk):
    store = Store(disk)
    guard_against_lost_sectors(disk, store.recovered, store.journal)
    return store


def without_first_sector(data):
    return bytes(SECTOR_BYTES) + data[SECTOR_BYTES:]


def test_a_header_is_recovered_after_the_run_has_changed_its_key_and_features():
    disk = FakeDisk(is_encrypted=True)
    store = guarded(disk)
    disk.keys.rotate(store.journal)
    store.journal.require_feature(STREAMS)
    for body in (bytes(SECTOR_BYTES), b"kept"):
        store.publish(body, 1)
        store.commit()
    disk.put(journal_name(2), without_first_sector(disk.content(journal_name(2))))
    assert bodies(read_directory(disk, disk.keys.keyring())) == {1: [b"kept"]}


def test_blocks_in_a_message_body_are_not_mistaken_for_the_journal(tmp_path):
    other = open_data_directory(tmp_path)
    other.journal.define(b"user", b"1")
    commit(other.journal, other._files)
    other.close()
    disk = FakeDisk()
    store = guarded(disk)
    store.publish((tmp_path / journal_name(1)).read_bytes(), 1)
    store.commit()
    disk.put(journal_name(1), without_first_sector(disk.content(journal_name(1))))
    assert read_directory(disk, disk.keys.keyring()).definitions == {}


def test_a_real_directory_keeps_the_seeds_of_earlier_runs(tmp_path):
    directory = open_data_directory(tmp_path)
    directory.journal.define(b"user", b"1")
    commit(directory.journal, directory._files)
    directory.close()
    path = tmp_path / journal_name(1)
    path.write_bytes(without_first_sector(path.read_bytes()))
    for _ in range(2):
        open_data_directory(tmp_path).close()
        assert read_directory(RealDisk(tmp_path)).definitions == {b"user": b"1"}


def test_messages_and_local_records_get_no_filler():
    store = guarded(FakeDisk())
    store.publish(b"body", 1)
    write_local_record(store.journal, "checkpoint", b"1")
    assert store.commit().size() < SECTOR_BYTES
