"""An intermittently full disk causes no loss of confirmed messages, no hang and no reordering.

The power may also fail at any disk operation.
"""

from __future__ import annotations

import os

import pytest
from pamqp.commands import Connection, Queue, Tx

from tests.core.house import PENDING_BYTES_MAX, PERSISTENT, House, core
from tests.core.test_power_cuts import QUEUES, CutHouse, FolderDisk, Life

# The night's run: AMQBROKER_FULL_DISKS=100000.
RUNS = int(os.environ.get("AMQBROKER_FULL_DISKS", "60"))
PLENTY = 1 << 40


class SmallHouse(House):
    """A node on a fake disk."""

    def __init__(self) -> None:
        self.folder = FolderDisk(64 * 1024)
        super().__init__()

    def _start(self) -> None:
        self._disk = self.folder  # type: ignore[assignment]
        super()._start()

    def leave_room(self, size: int) -> None:
        """The disk takes so much more."""
        leave_room(self.folder, size)


def leave_room(folder: FolderDisk, size: int) -> None:
    """The disk takes so much more."""
    folder.disk.capacity_bytes += size - folder.disk.free_bytes()


@pytest.fixture
def house() -> SmallHouse:
    return SmallHouse()


def test_publishers_wait_and_are_confirmed_when_there_is_room(house: SmallHouse) -> None:
    ch = house.channel()
    ch.declare_queue("q", durable=True)
    ch.confirm()
    house.leave_room(10)
    ch.publish(b"1", key="q", properties=PERSISTENT)
    ch.publish(b"2", key="q", properties=PERSISTENT)
    ch.peer.expect(Connection.Blocked)
    house.advance(30)
    assert not ch.peer.waiting()
    house.leave_room(PLENTY)
    house.advance(10)
    ch.peer.expect(Connection.Unblocked)
    ch.expect_confirms(2)
    assert not ch.peer.waiting()
    house.folder.disk.crash()
    house.restart(clean=False)
    assert house.channel().get_bodies("q") == [b"1", b"2"]


def test_who_waits_for_a_confirm_hears_of_the_alarm(house: SmallHouse) -> None:
    """Its own time limit begins when it is told. One that has its confirms hears nothing."""
    waiting, idle = house.channel(), house.channel()
    waiting.declare_queue("q", durable=True)
    for ch in (waiting, idle):
        ch.confirm()
        ch.publish(b"0", key="q", properties=PERSISTENT)
        ch.expect_confirms(1)
    house.leave_room(10)
    waiting.publish(b"1", key="q", properties=PERSISTENT)
    house.advance(3)
    assert waiting.peer.expect(Connection.Blocked).reason == "low on disk"
    # One more publish is no news.
    waiting.publish(b"2", key="q", properties=PERSISTENT)
    house.advance(10)
    assert not waiting.peer.waiting()
    house.leave_room(PLENTY)
    house.advance(10)
    waiting.peer.expect(Connection.Unblocked)
    waiting.expect_confirms(3, first=2)
    assert not idle.peer.waiting()


def test_who_waits_for_another_answer_hears_of_the_alarm(house: SmallHouse) -> None:
    committing, declaring = house.channel(), house.channel()
    committing.declare_queue("q", durable=True)
    committing.call(Tx.Select(), Tx.SelectOk)
    committing.publish(b"1", key="q", properties=PERSISTENT)
    house.leave_room(10)
    committing.send(Tx.Commit())
    declaring.send(Queue.Declare(queue="new", durable=True))
    house.advance(3)
    for ch in (committing, declaring):
        ch.peer.expect(Connection.Blocked)
        assert not ch.peer.waiting()
    house.leave_room(PLENTY)
    house.advance(10)
    for ch in (committing, declaring):
        ch.peer.expect(Connection.Unblocked)
    committing.expect(Tx.CommitOk)
    declaring.expect(Queue.DeclareOk)


def test_who_was_told_can_still_make_room(house: SmallHouse) -> None:
    """It is read until it publishes once more."""
    ch = house.channel()
    ch.declare_queue("q", durable=True)
    ch.fill("q", b"0")
    tag = ch.must_get("q").tag
    ch.confirm()
    house.leave_room(10)
    ch.publish(b"1", key="q", properties=PERSISTENT)
    house.advance(3)
    ch.peer.expect(Connection.Blocked)
    ch.ack(tag)
    assert house.queue("q").unacked_count == 0


def test_who_is_held_back_hears_of_the_alarm(house: SmallHouse) -> None:
    """A publisher without confirms may have filled all that waits for the disk, and its socket."""
    ch = house.channel()
    ch.declare_queue("q", durable=True)
    house.leave_room(10)
    house.disk_is_slow = True
    body = bytes(PENDING_BYTES_MAX // 10)
    for _ in range(20):
        ch.publish(body, key="q", properties=PERSISTENT)
    assert house.is_held_back(ch.peer.transport)  # type: ignore[arg-type]
    assert not ch.peer.waiting()
    house.disk_is_slow = False
    house.advance(3)
    ch.peer.expect(Connection.Blocked)
    house.leave_room(PLENTY)
    house.advance(10)
    ch.peer.expect(Connection.Unblocked)
    assert house.queue("q").ready_count() == 20


def test_the_alarm_comes_before_the_disk_is_full(house: SmallHouse) -> None:
    """However fast publishers are, if the disk is measured whenever the node asks for it."""
    limit, room = 20_000_000, 50_000_000
    house.node.limit_disk(limit)
    house.leave_room(room)
    house.node.disk_measured(room, house.now)
    ch = house.channel()
    ch.declare_queue("q", durable=True)
    measured = 0
    while not house.is_held_back(ch.peer.transport):  # type: ignore[arg-type]
        # Much comes while one batch is written.
        house.disk_is_slow = True
        for _ in range(9):
            ch.publish(bytes(PENDING_BYTES_MAX // 10), key="q", properties=PERSISTENT)
        house.disk_is_slow = False
        house.run()
        if house.node.needs_disk_check():
            measured += 1
            house.node.disk_measured(house.folder.disk.free_bytes(), house.now)
    assert 3 < measured < 20
    assert limit - 3_000_000 < house.folder.disk.free_bytes() < limit + PENDING_BYTES_MAX
    assert "the disk is full" not in "".join(house.log_lines)


def test_what_the_log_says(house: SmallHouse) -> None:
    ch = house.channel()
    ch.declare_queue("q", durable=True)
    house.log_lines.clear()
    house.leave_room(10)
    ch.publish(b"1", key="q", properties=PERSISTENT)
    house.advance(10)
    house.leave_room(PLENTY)
    house.advance(10)
    assert [line.partition(":")[0] for line in house.log_lines] == [
        "the disk is full",
        "the broker is low on disk",
        "the disk has free space again",
        "the broker is no longer low on disk",
    ]


def test_measured_room_is_used_at_once(house: SmallHouse) -> None:
    ch = house.channel()
    ch.declare_queue("q", durable=True)
    ch.confirm()
    house.leave_room(10)
    ch.publish(b"1", key="q", properties=PERSISTENT)
    house.leave_room(PLENTY)
    house.node.disk_measured(PLENTY, house.now)
    house.advance(1)
    ch.expect_confirms(1)


def test_consumers_go_on_and_make_room(house: SmallHouse) -> None:
    """The disk is full of what they take: journal files go as soon as all in them is acked."""
    publisher, consumer = house.channel(), house.channel()
    publisher.declare_queue("q", durable=True)
    publisher.confirm()
    body = bytes(10_000)
    house.leave_room(200_000)
    for number in range(30):
        publisher.publish(b"%03d" % number + body, key="q", properties=PERSISTENT)
    publisher.peer.expect(Connection.Blocked)
    bodies = consumer.get_bodies("q")
    assert 10 < len(bodies) < 30
    assert [body[:3] for body in bodies] == [b"%03d" % number for number in range(len(bodies))]
    house.advance(10)
    publisher.peer.expect(Connection.Unblocked)
    publisher.expect_confirms(30)


def test_a_queue_can_be_deleted_to_make_room(house: SmallHouse) -> None:
    publisher, other = house.channel(), house.channel()
    for name in ("q", "other"):
        publisher.declare_queue(name, durable=True)
    publisher.confirm()
    for _ in range(10):
        publisher.publish(bytes(10_000), key="other", properties=PERSISTENT)
    publisher.expect_confirms(10)
    house.leave_room(3_000)
    publisher.publish(bytes(10_000), key="q", properties=PERSISTENT)
    other.send(Queue.Delete(queue="other"))
    house.advance(10)
    publisher.expect_confirms(11, first=11)
    other.expect(Queue.DeleteOk)


def test_what_is_purged_before_there_is_room_leaves_memory(house: SmallHouse) -> None:
    """Some of it was refused, and some was to be in the batch behind that."""
    ch, other = house.channel(), house.channel()
    ch.declare_queue("q")
    memory = core(house.node).memory
    memory.eager_spill_bytes = memory.bytes_max = 0
    ch.publish(bytes(2_000), key="q")
    memory.bytes_max = 3_000
    house.disk_is_slow = True
    for _ in range(2):
        ch.publish(bytes(2_000), key="q")
    assert 0 < memory.next_batch_bytes < memory.writing_bytes
    house.leave_room(10)
    house.disk_is_slow = False
    house.run()
    other.purge("q")
    house.leave_room(PLENTY)
    house.advance(10)
    assert (memory.bytes, memory.writing_bytes) == (0, 0)


def test_what_was_purged_on_its_way_to_a_segment_stays_so(house: SmallHouse) -> None:
    """It was in the journal already."""
    ch = house.channel()
    ch.declare_queue("q", durable=True)
    ch.fill("q", *[bytes(1000)] * 10, properties=PERSISTENT)
    house.advance(0.1)
    house.leave_room(1000)
    core(house.node).memory.bytes_max = 0
    house.advance(0.1)
    assert house.queue("q").line.ready.on_disk_count == 10
    assert ch.purge("q") == 10
    house.advance(3)
    house.folder.disk.crash()
    house.restart(clean=False)
    assert house.queue("q").ready_count() == 0


def test_a_clean_stop_does_not_wait_for_room(house: SmallHouse) -> None:
    ch = house.channel()
    ch.declare_queue("q", durable=True)
    house.leave_room(10)
    ch.publish(b"1", key="q", properties=PERSISTENT)
    assert house.node.stop(house.now)
    house.run()
    assert house.node.journal_failure()
    house.leave_room(PLENTY)
    house.folder.disk.crash()
    house.restart(clean=False)
    assert house.channel().queue_exists("q")


# At random.


class FullLife(Life):
    """Some lives on a disk that is full now and then."""

    def __init__(self, seed: int) -> None:
        super().__init__(seed)
        self.house = CutHouse(self.random, (2_000, 6_000, 20_000), is_encrypted=seed % 2 == 1)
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
                self.house.advance(10)
                assert not core(self.house.node).alarm_reason
                assert core(self.house.node).memory.writing_bytes == 0
                self.hear()
                assert not self.unconfirmed
                assert not self.is_told
            else:
                self.is_full = True
                leave_room(self.house.folder, random.choice([0, 20, 100, 500, 2_000]))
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
            self.house.advance(seconds)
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
            self.house.advance(0.1)

    def make_room(self) -> None:
        """As much as anybody wants."""
        self.is_full = False
        leave_room(self.house.folder, PLENTY)


@pytest.mark.parametrize("seed", range(RUNS))
def test_full_disks(seed: int) -> None:
    FullLife(seed).run()
