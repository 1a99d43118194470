"""A sync fails, the broker restarts, and later the machine loses power.

The bytes of the failed sync are in the page cache but not on disk. Everything that the restart
recovers must survive the power failure, because a deduplicating queue or a mirror sends confirms
based on it.
"""

from contextlib import suppress
from pathlib import Path

import pytest

from amqbroker.errors import DiskError
from amqbroker.store.io.files import RealDisk
from amqbroker.store.recovery.inspect import stored_messages
from tests.store.crash_run import Run
from tests.support.store.fake_disk import FakeDisk
from tests.support.store.journal import Store, bodies


def restart(disk: FakeDisk) -> tuple[dict[bytes, bytes], list[list[bytes]]]:
    """Start without a reboot, and return the definitions and the bodies of each queue."""
    disk.fail_at_call = 0
    recovered = Store(disk).recovered
    assert [str(problem) for problem in recovered.problems] == []
    queues = [stored_messages(disk, recovered, queue_id) for queue_id in (1, 2, 3)]
    return recovered.definitions, [[each.message.body for each in queue] for queue in queues]


def fail_next_batch(*, is_killed: bool) -> FakeDisk:
    """Return a disk with one confirmed message, and one whose sync has failed."""
    disk = FakeDisk()
    store = Store(disk)
    store.publish(b"confirmed", 1)
    store.commit()
    disk.fail_at_sync = disk.syncs + 1
    disk.is_killed_by_failed_sync = is_killed
    store.publish(b"nacked", 1)
    with pytest.raises(DiskError, match="cannot sync journal"):
        store.commit()
    disk.fail_at_call = 0
    return disk


@pytest.mark.long
@pytest.mark.parametrize("is_killed", [False, True], ids=["stopped", "killed"])
def test_data_recovered_after_any_failed_fsync_survives_a_power_failure(is_killed: bool) -> None:
    """The workload syncs journal files, segments, snapshots and the mark file (`journal.last`)."""
    number = 0
    while True:
        number += 1
        disk = FakeDisk()
        disk.fail_at_sync = number
        disk.is_killed_by_failed_sync = is_killed
        run = Run(disk)
        with suppress(DiskError):
            run.all()
        if disk.syncs < number:
            break
        found = restart(disk)
        disk.crash()
        assert restart(disk) == found, number
        run.check()
    assert number > 50


def test_a_batch_whose_fsync_fails_is_truncated_immediately() -> None:
    assert bodies(Store(fail_next_batch(is_killed=False)).recovered) == {1: [b"confirmed"]}


@pytest.mark.parametrize("later", range(1, 5))
def test_a_second_fsync_failure_during_the_restart_is_also_safe(later: int) -> None:
    disk = fail_next_batch(is_killed=True)
    disk.fail_at_sync = disk.syncs + later
    with suppress(DiskError):
        Store(disk)
    disk.fail_at_sync = 0
    found = restart(disk)
    disk.crash()
    assert restart(disk) == found


def test_startup_bypasses_the_page_cache_if_there_is_no_space_to_rewrite() -> None:
    disk = fail_next_batch(is_killed=True)
    disk.copies_on_write = True
    disk.capacity_bytes -= disk.free_bytes()
    assert bodies(Store(disk).recovered) == {1: [b"confirmed"]}


def test_rewrite_from_and_drop_cache_preserve_a_real_files_content(tmp_path: Path) -> None:
    content = bytes(range(251)) * 10_000
    (tmp_path / "file").write_bytes(content)
    disk = RealDisk(tmp_path)
    for offset in (0, 1000, len(content), len(content) + 1):
        disk.rewrite_from("file", offset)
        disk.drop_cache("file")
        assert disk.read("file") == content
