"""A running node replaces damaged journal files, the snapshot and the mark from its memory."""

from random import Random

import pytest

from amqbroker.store.format.mark import MARK_NAME
from amqbroker.store.format.records import SNAPSHOT_NAME, journal_number
from tests.support.disk_nodes import PowerCutNode
from tests.support.messages import PERSISTENT

BODIES = [b"%03d" % number * 20 for number in range(40)]


def filled_node(*, is_encrypted=False):
    """Return a node with several journal files, a snapshot, and `BODIES` in queue `q`."""
    node = PowerCutNode(Random(1), (2_000,), is_encrypted=is_encrypted)
    journal = node.broker.journal
    node.broker.memory.bytes_max = 1 << 30
    journal.compaction_policy.sparse_divisor = 1 << 20
    ch = node.channel()
    ch.declare_queue("q", durable=True)
    journal.replace_files()
    node.run()
    for body in BODIES:
        ch.publish(body, key="q", properties=PERSISTENT)
        node.run()
    assert len(journal.files_by_number) > 1
    return node


def stored_bodies(node):
    """Cut the power, and return the bodies that are recovered. Recovery must find no damage."""
    node.folder.disk.crash()
    node.restart(clean=False)
    return node.channel().get_bodies("q")


def file_name(node, kind):
    journals = [name for name in node.folder.disk.names() if journal_number(name) is not None]
    names = {"oldest": journals[0], "current": journals[-1]}
    return {**names, "snapshot": SNAPSHOT_NAME, "mark": MARK_NAME}[kind]


@pytest.mark.parametrize("is_encrypted", [False, True])
@pytest.mark.parametrize("kind", ["oldest", "current", "snapshot", "mark"])
def test_a_deleted_journal_file_snapshot_or_mark_is_replaced_without_loss(kind, is_encrypted):
    node = filled_node(is_encrypted=is_encrypted)
    journal = node.broker.journal
    node.folder.disk.delete(file_name(node, kind))
    journal.replace_files()
    assert journal.health.is_repairing()
    node.run()
    assert not journal.health.is_repairing()
    assert stored_bodies(node) == BODIES


def test_a_repair_on_a_full_disk_finishes_once_space_is_freed():
    node = filled_node()
    journal, disk = node.broker.journal, node.folder.disk
    disk.put(file_name(node, "oldest"), b"damaged")
    node.folder._files.truncate_padding()
    disk.capacity_bytes -= disk.free_bytes()
    journal.replace_files()
    node.advance(2)
    assert journal.is_disk_full()
    assert journal.health.is_repairing()
    disk.capacity_bytes = 1 << 40
    node.advance(10)
    assert not journal.health.is_repairing()
    assert stored_bodies(node) == BODIES
