"""A running node replaces damaged journal files, the snapshot and the mark from its memory."""

from random import Random

import pytest

from amqbroker.store.mark import MARK_NAME
from amqbroker.store.records import SNAPSHOT_NAME, journal_number
from tests.core.house import PERSISTENT, core
from tests.core.test_power_cuts import CutHouse

BODIES = [b"%03d" % number * 20 for number in range(40)]


def filled_house(*, is_encrypted=False):
    """Return a node with several journal files, a snapshot, and `BODIES` in queue `q`."""
    house = CutHouse(Random(1), (2_000,), is_encrypted=is_encrypted)
    journal = core(house.node).journal
    core(house.node).memory.bytes_max = 1 << 30
    journal.compaction_policy.sparse_divisor = 1 << 20
    ch = house.channel()
    ch.declare_queue("q", durable=True)
    journal.replace_files()
    house.run()
    for body in BODIES:
        ch.publish(body, key="q", properties=PERSISTENT)
        house.run()
    assert len(journal.files_by_number) > 1
    return house


def stored_bodies(house):
    """Cut the power, and return the bodies that are recovered. Recovery must find no damage."""
    house.folder.disk.crash()
    house.restart(clean=False)
    return house.channel().get_bodies("q")


def file_name(house, kind):
    journals = [name for name in house.folder.disk.names() if journal_number(name) is not None]
    names = {"oldest": journals[0], "current": journals[-1]}
    return {**names, "snapshot": SNAPSHOT_NAME, "mark": MARK_NAME}[kind]


@pytest.mark.parametrize("is_encrypted", [False, True])
@pytest.mark.parametrize("kind", ["oldest", "current", "snapshot", "mark"])
def test_a_deleted_file_is_replaced_without_loss(kind, is_encrypted):
    house = filled_house(is_encrypted=is_encrypted)
    journal = core(house.node).journal
    house.folder.disk.delete(file_name(house, kind))
    journal.replace_files()
    assert journal.health.is_repairing()
    house.run()
    assert not journal.health.is_repairing()
    assert stored_bodies(house) == BODIES


def test_a_repair_that_meets_a_full_disk_finishes_when_there_is_space():
    house = filled_house()
    journal, disk = core(house.node).journal, house.folder.disk
    disk.put(file_name(house, "oldest"), b"damaged")
    house.folder._files.truncate_padding()
    disk.capacity_bytes -= disk.free_bytes()
    journal.replace_files()
    house.advance(2)
    assert journal.is_disk_full()
    assert journal.health.is_repairing()
    disk.capacity_bytes = 1 << 40
    house.advance(10)
    assert not journal.health.is_repairing()
    assert stored_bodies(house) == BODIES
