"""An intermittently full disk causes no loss of confirmed messages, no hang and no reordering.

The power may also fail at any disk operation.
"""

from __future__ import annotations

import os

import pytest
from pamqp.commands import Connection, Queue, Tx

from tests.support.disk_nodes import PowerCutNode, SmallDiskNode, leave_room
from tests.support.messages import PERSISTENT
from tests.support.node import PENDING_BYTES_MAX, core
from tests.support.power_cuts import QUEUES, Life
from tests.support.store.fake_disk import PLENTY

# The night's run: AMQBROKER_FULL_DISKS=100000.
RUNS = int(os.environ.get("AMQBROKER_FULL_DISKS", "60"))


@pytest.fixture
def node() -> SmallDiskNode:
    return SmallDiskNode()


def test_publishers_wait_and_are_confirmed_when_there_is_room(node: SmallDiskNode) -> None:
    ch = node.channel()
    ch.declare_queue("q", durable=True)
    ch.confirm()
    node.leave_room(10)
    ch.publish(b"1", key="q", properties=PERSISTENT)
    ch.publish(b"2", key="q", properties=PERSISTENT)
    ch.peer.expect(Connection.Blocked)
    node.advance(30)
    assert not ch.peer.waiting()
    node.leave_room(PLENTY)
    node.advance(10)
    ch.peer.expect(Connection.Unblocked)
    ch.expect_confirms(2)
    assert not ch.peer.waiting()
    node.folder.disk.crash()
    node.restart(clean=False)
    assert node.channel().get_bodies("q") == [b"1", b"2"]


def test_who_waits_for_a_confirm_hears_of_the_alarm(node: SmallDiskNode) -> None:
    """Its own time limit begins when it is told. One that has its confirms hears nothing."""
    waiting, idle = node.channel(), node.channel()
    waiting.declare_queue("q", durable=True)
    for ch in (waiting, idle):
        ch.confirm()
        ch.publish(b"0", key="q", properties=PERSISTENT)
        ch.expect_confirms(1)
    node.leave_room(10)
    waiting.publish(b"1", key="q", properties=PERSISTENT)
    node.advance(3)
    assert waiting.peer.expect(Connection.Blocked).reason == "low on disk"
    # One more publish is no news.
    waiting.publish(b"2", key="q", properties=PERSISTENT)
    node.advance(10)
    assert not waiting.peer.waiting()
    node.leave_room(PLENTY)
    node.advance(10)
    waiting.peer.expect(Connection.Unblocked)
    waiting.expect_confirms(3, first=2)
    assert not idle.peer.waiting()


def test_who_waits_for_another_answer_hears_of_the_alarm(node: SmallDiskNode) -> None:
    committing, declaring = node.channel(), node.channel()
    committing.declare_queue("q", durable=True)
    committing.call(Tx.Select(), Tx.SelectOk)
    committing.publish(b"1", key="q", properties=PERSISTENT)
    node.leave_room(10)
    committing.send(Tx.Commit())
    declaring.send(Queue.Declare(queue="new", durable=True))
    node.advance(3)
    for ch in (committing, declaring):
        ch.peer.expect(Connection.Blocked)
        assert not ch.peer.waiting()
    node.leave_room(PLENTY)
    node.advance(10)
    for ch in (committing, declaring):
        ch.peer.expect(Connection.Unblocked)
    committing.expect(Tx.CommitOk)
    declaring.expect(Queue.DeclareOk)


def test_who_was_told_can_still_make_room(node: SmallDiskNode) -> None:
    """It is read until it publishes once more."""
    ch = node.channel()
    ch.declare_queue("q", durable=True)
    ch.fill("q", b"0")
    tag = ch.must_get("q").tag
    ch.confirm()
    node.leave_room(10)
    ch.publish(b"1", key="q", properties=PERSISTENT)
    node.advance(3)
    ch.peer.expect(Connection.Blocked)
    ch.ack(tag)
    assert node.queue("q").unacked_count == 0


def test_who_is_held_back_hears_of_the_alarm(node: SmallDiskNode) -> None:
    """A publisher without confirms may have filled all that waits for the disk, and its socket."""
    ch = node.channel()
    ch.declare_queue("q", durable=True)
    node.leave_room(10)
    node.disk_is_slow = True
    body = bytes(PENDING_BYTES_MAX // 10)
    for _ in range(20):
        ch.publish(body, key="q", properties=PERSISTENT)
    assert node.is_held_back(ch.peer.transport)  # type: ignore[arg-type]
    assert not ch.peer.waiting()
    node.disk_is_slow = False
    node.advance(3)
    ch.peer.expect(Connection.Blocked)
    node.leave_room(PLENTY)
    node.advance(10)
    ch.peer.expect(Connection.Unblocked)
    assert node.queue("q").ready_count() == 20


def test_the_alarm_comes_before_the_disk_is_full(node: SmallDiskNode) -> None:
    """However fast publishers are, if the disk is measured whenever the node asks for it."""
    limit, room = 20_000_000, 50_000_000
    node.node.limit_disk(limit)
    node.leave_room(room)
    node.node.disk_measured(room, node.now)
    ch = node.channel()
    ch.declare_queue("q", durable=True)
    measured = 0
    while not node.is_held_back(ch.peer.transport):  # type: ignore[arg-type]
        # Much comes while one batch is written.
        node.disk_is_slow = True
        for _ in range(9):
            ch.publish(bytes(PENDING_BYTES_MAX // 10), key="q", properties=PERSISTENT)
        node.disk_is_slow = False
        node.run()
        if node.node.needs_disk_check():
            measured += 1
            node.node.disk_measured(node.folder.disk.free_bytes(), node.now)
    assert 3 < measured < 20
    assert limit - 3_000_000 < node.folder.disk.free_bytes() < limit + PENDING_BYTES_MAX
    assert "the disk is full" not in "".join(node.log_lines)


def test_what_the_log_says(node: SmallDiskNode) -> None:
    ch = node.channel()
    ch.declare_queue("q", durable=True)
    node.log_lines.clear()
    node.leave_room(10)
    ch.publish(b"1", key="q", properties=PERSISTENT)
    node.advance(10)
    node.leave_room(PLENTY)
    node.advance(10)
    assert [line.partition(":")[0] for line in node.log_lines] == [
        "the disk is full",
        "the broker is low on disk",
        "the disk has free space again",
        "the broker is no longer low on disk",
    ]


def test_measured_room_is_used_at_once(node: SmallDiskNode) -> None:
    ch = node.channel()
    ch.declare_queue("q", durable=True)
    ch.confirm()
    node.leave_room(10)
    ch.publish(b"1", key="q", properties=PERSISTENT)
    node.leave_room(PLENTY)
    node.node.disk_measured(PLENTY, node.now)
    node.advance(1)
    ch.expect_confirms(1)


def test_consumers_go_on_and_make_room(node: SmallDiskNode) -> None:
    """The disk is full of what they take: journal files go as soon as all in them is acked."""
    publisher, consumer = node.channel(), node.channel()
    publisher.declare_queue("q", durable=True)
    publisher.confirm()
    body = bytes(10_000)
    node.leave_room(200_000)
    for number in range(30):
        publisher.publish(b"%03d" % number + body, key="q", properties=PERSISTENT)
    publisher.peer.expect(Connection.Blocked)
    bodies = consumer.get_bodies("q")
    assert 10 < len(bodies) < 30
    assert [body[:3] for body in bodies] == [b"%03d" % number for number in range(len(bodies))]
    node.advance(10)
    publisher.peer.expect(Connection.Unblocked)
    publisher.expect_confirms(30)


def test_a_queue_can_be_deleted_to_make_room(node: SmallDiskNode) -> None:
    publisher, other = node.channel(), node.channel()
    for name in ("q", "other"):
        publisher.declare_queue(name, durable=True)
    publisher.confirm()
    for _ in range(10):
        publisher.publish(bytes(10_000), key="other", properties=PERSISTENT)
    publisher.expect_confirms(10)
    node.leave_room(3_000)
    publisher.publish(bytes(10_000), key="q", properties=PERSISTENT)
    other.send(Queue.Delete(queue="other"))
    node.advance(10)
    publisher.expect_confirms(11, first=11)
    other.expect(Queue.DeleteOk)


def test_what_is_purged_before_there_is_room_leaves_memory(node: SmallDiskNode) -> None:
    """Some of it was refused, and some was to be in the batch behind that."""
    ch, other = node.channel(), node.channel()
    ch.declare_queue("q")
    memory = node.broker.memory
    memory.eager_spill_bytes = memory.bytes_max = 0
    ch.publish(bytes(2_000), key="q")
    memory.bytes_max = 3_000
    node.disk_is_slow = True
    for _ in range(2):
        ch.publish(bytes(2_000), key="q")
    assert 0 < memory.next_batch_bytes < memory.writing_bytes
    node.leave_room(10)
    node.disk_is_slow = False
    node.run()
    other.purge("q")
    node.leave_room(PLENTY)
    node.advance(10)
    assert (memory.bytes, memory.writing_bytes) == (0, 0)


def test_what_was_purged_on_its_way_to_a_segment_stays_so(node: SmallDiskNode) -> None:
    """It was in the journal already."""
    ch = node.channel()
    ch.declare_queue("q", durable=True)
    ch.fill("q", *[bytes(1000)] * 10, properties=PERSISTENT)
    node.advance(0.1)
    node.leave_room(1000)
    node.broker.memory.bytes_max = 0
    node.advance(0.1)
    assert node.queue("q").line.ready.on_disk_count == 10
    assert ch.purge("q") == 10
    node.advance(3)
    node.folder.disk.crash()
    node.restart(clean=False)
    assert node.queue("q").ready_count() == 0


def test_a_clean_stop_does_not_wait_for_room(node: SmallDiskNode) -> None:
    ch = node.channel()
    ch.declare_queue("q", durable=True)
    node.leave_room(10)
    ch.publish(b"1", key="q", properties=PERSISTENT)
    assert node.node.stop(node.now)
    node.run()
    assert node.node.journal_failure()
    node.leave_room(PLENTY)
    node.folder.disk.crash()
    node.restart(clean=False)
    assert node.channel().queue_exists("q")


# At random.


class FullLife(Life):
    """Some lives on a disk that is full now and then."""

    def __init__(self, seed: int) -> None:
        super().__init__(seed)
        self.node = PowerCutNode(self.random, (2_000, 6_000, 20_000), is_encrypted=seed % 2 == 1)
        self.is_full = False
        self.steps_full = 0
        self.is_told = False

    def begin(self) -> None:
        """With a new connection."""
        self.is_told = False
        super().begin()

    def end(self, *, cuts: bool) -> None:
        """Stop, or not, on a disk with room: the check needs some."""
        self.make_room()
        super().end(cuts=cuts)

    def step(self) -> None:
        """As in other lives; while the disk is full, nothing that waits for it."""
        random = self.random
        if random.random() < 0.25:
            if self.is_full:
                self.make_room()
                self.node.advance(10)
                assert not core(self.node.node).alarm_reason
                assert core(self.node.node).memory.writing_bytes == 0
                self.hear()
                assert not self.unconfirmed
                assert not self.is_told
            else:
                self.is_full = True
                leave_room(self.node.folder, random.choice([0, 20, 100, 500, 2_000]))
        if not self.is_full:
            super().step()
            return
        self.steps_full += 1
        self.sometimes_rotate_key()
        self.hear()
        action = random.choice(["publish"] * 4 + ["get"] * 6 + ["settle"] * 4 + ["purge", "wait"])
        name = random.choice([name for name in QUEUES if self.there[name]] or [""])
        if not name or action == "wait":
            seconds = random.choice([0.1, 3, 7])
            # An alarm may end and return during the wait. The second notification is then not due.
            was_told = self.is_told
            self.node.advance(seconds)
            self.hear()
            assert was_told or self.is_told or not self.unconfirmed or seconds < 3
        elif action == "publish":
            self.publish(random.randint(1, 12))
        elif action == "get":
            for _ in range(random.randint(1, 6)):
                self.get(name)
        elif action == "settle" and self.held:
            self.settle()
        elif action == "purge":
            self.drop(name, delete=False)

    def hear(self) -> None:
        """Also of the alarm."""
        super().hear()
        inbox = self.publisher.peer._inbox.get(0, [])
        for item in list(inbox):
            assert isinstance(item, (Connection.Blocked, Connection.Unblocked)), item
            assert self.is_told == isinstance(item, Connection.Unblocked)
            self.is_told = not self.is_told
        self.publisher.peer._inbox[0].clear()

    def publish(self, count: int) -> None:
        """Not more than a few small journal files hold."""
        if sum(map(len, self.wanted.values())) + len(self.unconfirmed) < 20:
            super().publish(count)
        else:
            self.node.advance(0.1)

    def make_room(self) -> None:
        """As much as anybody wants."""
        self.is_full = False
        leave_room(self.node.folder, PLENTY)


@pytest.mark.parametrize("seed", range(RUNS))
def test_full_disks(seed: int) -> None:
    FullLife(seed).run()
