"""A single broker's horizon survives a crash, but nothing that could have made it outdated."""

from contextlib import suppress
from itertools import count

import pytest
from pamqp.commands import Basic

from amqbroker.errors import DiskError
from amqbroker.queues.replication.horizon import WINDOW_DIVISOR
from amqbroker.store.format.mark import MARK_NAME
from amqbroker.store.horizon_seal import SEAL_NAME
from amqbroker.store.io.files import open_data_directory
from tests.support.disk_nodes import FolderDisk, leave_room
from tests.support.node import MemoryNode, items
from tests.support.store.fake_disk import FakeDisk

WINDOW, COUNT, PREFETCH = 2, 60, 12
EVERYTHING = list(range(COUNT))


class BackloggedNode(MemoryNode):
    def __init__(self, *, pages=False):
        self.folder = FolderDisk(1 << 20)
        self.dies_with_disk = False
        super().__init__()
        self.node.broker.budget.size = WINDOW * WINDOW_DIVISOR
        if pages:
            self.node.limit_memory(1 << 30, 0)
        self.ch = self.channel()
        self.ch.declare_queue("q", durable=True)
        with self.ch.peer.one_write():
            for number in EVERYTHING:
                self.ch.publish(
                    b"%d" % number, key="q", properties=Basic.Properties(delivery_mode=2)
                )

    def _start(self):
        self._disk = self.folder
        super()._start()

    def _write_journal(self):
        if self.dies_with_disk:
            # A dead process revokes nothing.
            self.folder._files.seal = None
            with suppress(DiskError):
                return super()._write_journal()
            return False
        try:
            return super()._write_journal()
        except DiskError as error:
            self.node.journal_failed(str(error))
            return True

    def consume(self, prefetch):
        self.ch.qos(prefetch)
        self.ch.consume("q")
        return len(items(self.ch))

    def marked_after_crash(self, **loss):
        self.folder.disk.crash(**loss)
        self.restart(clean=False)
        ch = self.channel()
        ch.consume("q", no_ack=True)
        return [number for number in EVERYTHING if ch.expect_delivery().redelivered]


@pytest.mark.parametrize("kept_bytes", [0, 20, 1 << 20])
def test_a_crash_at_every_disk_call_marks_the_repeats_and_little_else(kept_bytes):
    for call in count(1):
        node = BackloggedNode()
        node.dies_with_disk = True
        node.folder.disk.fail_at_call = node.folder.disk.calls + call
        delivered = node.consume(PREFETCH)
        marked = node.marked_after_crash(kept_bytes=kept_bytes)
        assert marked[:delivered] == EVERYTHING[:delivered]
        assert marked[-1] < 3 * delivered + WINDOW
        if delivered == PREFETCH:
            break
    assert call > 3


@pytest.mark.parametrize("pages", [False, True])
@pytest.mark.parametrize("clean", [False, True])
def test_marks_survive_a_restart_and_a_crash(pages, clean):
    node = BackloggedNode(pages=pages)
    node.consume(PREFETCH)
    node.restart(clean=clean)
    node.node.broker.budget.size = WINDOW * WINDOW_DIVISOR
    for queue in node.node.broker.all_queues():
        queue.wake()
    node.run()
    marked = node.marked_after_crash()
    assert marked[:PREFETCH] == EVERYTHING[:PREFETCH]
    assert marked[-1] < 3 * PREFETCH


@pytest.mark.parametrize("fault", ["full", "refuses everything"])
def test_consumers_drain_a_faulty_disk_and_every_repeat_is_marked(fault):
    node = BackloggedNode()
    disk = node.folder.disk
    if fault == "full":
        node.folder._files.truncate_padding()
        leave_room(node.folder, 0)
    else:
        disk.fail_at_call = disk.calls + 1
    assert node.consume(COUNT) == COUNT
    assert node.node.broker.alarms.disk_full
    disk.capacity_bytes = 1 << 40
    assert node.marked_after_crash() == EVERYTHING


@pytest.mark.parametrize("event", ["restored backup", "reboot", "run without writes", "damage"])
def test_a_horizon_that_may_be_outdated_is_ignored(event):
    node = BackloggedNode()
    folder = node.folder
    if event == "restored backup":
        folder.disk.delete(SEAL_NAME)
        folder.disk.sync_directory()
    elif event == "reboot":
        folder.memory = FakeDisk()
    elif event == "damage":
        folder.disk.truncate(MARK_NAME, 3)
        folder.may_be_damaged = True
    else:
        folder.open()
    assert node.marked_after_crash() == EVERYTHING


@pytest.mark.parametrize("is_cluster_node", [False, True])
def test_only_a_cluster_node_stays_sealed_after_closing(tmp_path, is_cluster_node):
    open_data_directory(tmp_path, is_cluster_node=is_cluster_node).close()
    directory = open_data_directory(tmp_path, is_cluster_node=is_cluster_node)
    directory.close()
    assert directory.recovered.is_sealed == is_cluster_node
