"""The snapshot is stored twice, so that a standalone broker survives the loss of one copy."""

import pytest

from amqbroker.errors import DiskError
from amqbroker.store.directory import read_directory
from amqbroker.store.format.records import SNAPSHOT_COPY_NAME, SNAPSHOT_NAME, SNAPSHOT_NAMES
from amqbroker.store.recovery.inspect import inspect_directory
from tests.store.encryption.converting import converted
from tests.store.file_faults import FAULTS, UnreadableDisk
from tests.support.store.fake_disk import FakeDisk
from tests.support.store.journal import Store, bodies


def define(disk, value):
    """Start, change a definition, and replace the older journal files with a snapshot."""
    store = Store(disk)
    store.journal.define(b"user", value)
    store.commit()
    store = Store(disk)
    store.journal.define(b"other", b"")
    store.commit()
    return store


@pytest.mark.parametrize("is_encrypted", [False, True])
@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.parametrize("name", SNAPSHOT_NAMES)
def test_one_bad_snapshot_loses_nothing_and_is_replaced(name, fault, is_encrypted):
    disk = UnreadableDisk(is_encrypted=is_encrypted)
    store = define(disk, b"1")
    store.publish(b"m", 1)
    store.commit()
    intact = disk.content(name)
    FAULTS[fault](disk, name)
    recovered = Store(disk).recovered
    assert (recovered.definitions[b"user"], bodies(recovered)) == (b"1", {1: [b"m"]})
    assert not recovered.problems
    is_absent_copy = (name, fault) == (SNAPSHOT_COPY_NAME, "deleted")
    assert [each.file for each in recovered.repaired] == ([] if is_absent_copy else [name])
    disk.crash()
    assert [disk.read(each) for each in SNAPSHOT_NAMES] == [intact, intact]


@pytest.mark.parametrize("fault", ["flipped bit", "deleted", "truncated"])
@pytest.mark.parametrize("name", SNAPSHOT_NAMES)
def test_verification_reports_a_bad_snapshot_without_predicting_a_refusal(name, fault):
    disk = FakeDisk()
    define(disk, b"1")
    FAULTS[fault](disk, name)
    report = inspect_directory(disk)
    is_absent_copy = (name, fault) == (SNAPSHOT_COPY_NAME, "deleted")
    assert {each.file for each in report.problems} == (set() if is_absent_copy else {name})
    assert not report.refusal


def disk_with_stale_copy():
    disk = FakeDisk()
    define(disk, b"old")
    stale = disk.content(SNAPSHOT_COPY_NAME)
    define(disk, b"new")
    disk.put(SNAPSHOT_COPY_NAME, stale)
    return disk


def test_a_stale_snapshot_copy_is_updated_silently():
    disk = disk_with_stale_copy()
    assert not inspect_directory(disk).problems
    recovered = Store(disk).recovered
    assert recovered.definitions[b"user"] == b"new"
    assert not recovered.problems + recovered.repaired
    assert disk.content(SNAPSHOT_COPY_NAME) == disk.content(SNAPSHOT_NAME)


@pytest.mark.parametrize("fault", ["flipped bit", "deleted"])
def test_a_single_broker_never_starts_with_the_definitions_of_a_stale_copy(fault):
    disk = disk_with_stale_copy()
    FAULTS[fault](disk, SNAPSHOT_NAME)
    with pytest.raises(DiskError, match="definitions"):
        Store(disk)


def test_conversion_uses_the_intact_snapshot_copy():
    disk = FakeDisk()
    define(disk, b"1")
    FAULTS["flipped bit"](disk, SNAPSHOT_NAME)
    target = converted(disk, None, None)
    assert read_directory(target).definitions[b"user"] == b"1"
    assert target.content(SNAPSHOT_COPY_NAME) == target.content(SNAPSHOT_NAME)


def test_a_snapshot_copy_that_does_not_fit_is_written_after_files_are_freed():
    disk = FakeDisk()
    store = Store(disk)
    store.journal.define(b"user", bytes(5000))
    store.commit()
    store = Store(disk)
    disk.capacity_bytes -= disk.free_bytes() - 6000
    store.journal.define(b"other", b"")
    store.commit()
    assert disk.content(SNAPSHOT_COPY_NAME) == disk.content(SNAPSHOT_NAME)
