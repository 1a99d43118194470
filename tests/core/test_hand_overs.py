"""Workers consume a message, publish a result and acknowledge, all in one transaction.

After any disk fault, a restart finds either the message or its result, never both or neither.
"""

from __future__ import annotations

import copy
import os
from random import Random

import pytest
from pamqp.commands import Basic, Tx

from amqbroker.errors import DiskError
from tests.core.house import PERSISTENT, items
from tests.core.test_full_disk import PLENTY, SmallHouse, leave_room
from tests.core.test_power_cuts import CutHouse
from tests.semantics.messages import Message
from tests.semantics.peer import Channel
from tests.store.fake_disk import FakeDisk

# The night's run: AMQBROKER_HAND_OVERS=100000.
RUNS = int(os.environ.get("AMQBROKER_HAND_OVERS", "60"))
LIVES = 4
STEPS = 25
TOKENS = 12
PLACES = ("in", "out")


def begin(house: SmallHouse, count: int = 1, *, size: int = 0) -> Channel:
    """A worker has the inputs, which are on disk, and has said what is to become of them."""
    publisher = house.channel()
    for name in ("in", "out", "other"):
        publisher.declare_queue(name, durable=True)
        publisher.bind(name, "amq.fanout")
    publisher.unbind("in", "amq.fanout")
    publisher.confirm()
    for number in range(count):
        publisher.publish(b"in %d" % number, key="in", properties=PERSISTENT)
    publisher.expect_confirms(count)
    house.advance(1)
    ch = house.channel()
    ch.call(Tx.Select(), Tx.SelectOk)
    for number in range(count):
        tag = ch.must_get("in").tag
        body = b"out %d" % number + bytes(size)
        ch.publish(body, exchange="amq.fanout", properties=PERSISTENT)
        ch.ack(tag)
    return ch


def left(house: SmallHouse, disk: FakeDisk) -> list[bytes]:
    """What a start on this disk finds, without padding."""
    house.folder.disk = disk
    house.restart(clean=False)
    ch = house.channel()
    found = [body for name in ("in", "out", "other") for body in ch.get_bodies(name)]
    return [body.rstrip(b"\0") for body in found]


@pytest.mark.parametrize(
    ("count", "size", "calls", "cuts"),
    [(2, 0, 2, range(0, 300)), (3, 100_000, 3, range(0, 400_000, 9_999))],
)
def test_a_batch_that_is_cut_at_any_byte(count: int, size: int, calls: int, cuts: range) -> None:
    """The second one is larger than a block of the journal usually is."""
    house = SmallHouse()
    house.folder = type(house.folder)(64 * 1024 * 1024)
    house._start()
    ch = begin(house, count, size=size)
    disk = house.folder.disk
    disk.fail_at_call = disk.calls + calls  # its sync: all of it was written
    with pytest.raises(DiskError, match="cannot sync"):
        ch.send(Tx.Commit())
    disk.fail_at_call = 0
    inputs = [b"in %d" % number for number in range(count)]
    outputs = [b"out %d" % number for number in range(count)]
    found = []
    for kept in cuts:
        cut = copy.deepcopy(disk)
        cut.crash(kept_bytes=kept)
        found.append(left(house, cut))
    whole_from = found.index(outputs * 2)
    assert whole_from > 0
    assert found == [inputs] * whole_from + [outputs * 2] * (len(found) - whole_from)


def test_what_a_commit_settles_is_on_disk_with_the_answer(house: SmallHouse) -> None:
    """Also if somebody has taken the output already, so that it is never written."""
    ch = begin(house)
    consumers = [house.channel() for _ in range(2)]
    for consumer, name in zip(consumers, ("out", "other"), strict=True):
        consumer.consume(name, "t", no_ack=True)
    ch.call(Tx.Commit(), Tx.CommitOk)
    disk = house.folder.disk
    disk.crash()
    assert left(house, disk) == []


@pytest.mark.parametrize("seconds", [0, 1, 30])
def test_a_full_disk_and_a_crash(house: SmallHouse, seconds: int) -> None:
    ch = begin(house, size=1_000)
    house.leave_room(300)
    ch.send(Tx.Commit())
    house.advance(seconds)
    assert items(ch) == []
    leave_room(house.folder, PLENTY)
    house.folder.disk.crash()
    assert left(house, house.folder.disk) == [b"in 0"]


def test_a_requeue_that_overflows_a_queue_keeps_the_commit_atomic(house: SmallHouse) -> None:
    producer, worker = house.channel(), house.channel()
    for name in ("in", "out"):
        producer.declare_queue(name, durable=True)
    producer.declare_queue("other", durable=True, arguments={"x-max-length": 1})
    producer.publish(b"job", key="in", properties=PERSISTENT)
    producer.publish(b"old", key="other", properties=PERSISTENT)
    worker.call(Tx.Select(), Tx.SelectOk)
    status, job = worker.must_get("other"), worker.must_get("in")
    producer.publish(b"new", key="other", properties=PERSISTENT)
    house.advance(1)
    house.leave_room(300)
    worker.publish(b"result" + bytes(100_000), key="out", properties=PERSISTENT)
    worker.send(Basic.Nack(status.tag, requeue=True))
    worker.ack(job.tag)
    worker.send(Tx.Commit())
    house.advance(3)
    assert items(worker) == []
    leave_room(house.folder, PLENTY)
    house.folder.disk.crash()
    assert b"job" in left(house, house.folder.disk)


def test_a_full_disk_has_room_again(house: SmallHouse) -> None:
    ch = begin(house, size=1_000)
    house.leave_room(300)
    ch.send(Tx.Commit())
    house.advance(3)
    house.leave_room(PLENTY)
    house.advance(10)
    ch.expect(Tx.CommitOk)
    house.folder.disk.crash()
    assert left(house, house.folder.disk) == [b"out 0"] * 2


def test_consumers_make_room_though_a_commit_waits(house: SmallHouse) -> None:
    """Its input is in the oldest journal file, and does not keep those behind it."""
    ch = begin(house, size=30_000)
    publisher, consumer = house.channel(), house.channel()
    publisher.declare_queue("q", durable=True)
    publisher.confirm()
    for _ in range(30):
        publisher.publish(bytes(10_000), key="q", properties=PERSISTENT)
    publisher.expect_confirms(30)
    house.leave_room(20_000)
    ch.send(Tx.Commit())
    house.advance(1)
    assert items(ch) == []
    assert len(consumer.get_bodies("q")) == 30
    house.advance(10)
    assert isinstance(items(ch)[-1], Tx.CommitOk)


@pytest.fixture
def house() -> SmallHouse:
    return SmallHouse()


# At random.


class Worker:
    """One that hands tokens over, and those that it has."""

    def __init__(self, house: CutHouse) -> None:
        self.ch = house.channel()
        self.ch.call(Tx.Select(), Tx.SelectOk)
        self.taken: list[tuple[str, Message]] = []
        self.numbers: list[Message] = []  # taken from "last", to be requeued


class HandOvers:
    """Tokens that go from "in" to "out" and back, and numbers of which "last" keeps the newest."""

    def __init__(self, seed: int) -> None:
        self.random = Random(seed)
        self.house = CutHouse(self.random)
        self.workers: list[Worker] = []
        self.publisher: Channel
        self.sent: list[int] = []
        # Tokens that somebody has taken for good.
        self.gone: set[int] = set()
        self.newest = 0  # number that was confirmed

    def run(self) -> None:
        """Some lives, each of which ends with a power cut."""
        ch = self.house.channel()
        for name in PLACES:
            ch.declare_queue(name, durable=True)
        ch.declare_queue("last", durable=True, arguments={"x-max-length": 1})
        ch.confirm()
        for number in range(TOKENS):
            body = b"%d " % number + bytes(self.random.choice([1, 50, 400]))
            ch.publish(body, key="in", properties=PERSISTENT)
        ch.expect_confirms(TOKENS)
        for _ in range(LIVES):
            self.live()
            self.check()

    def live(self) -> None:
        """Until the power fails."""
        house, random = self.house, self.random
        self.workers = [Worker(house) for _ in range(2)]
        self.publisher = house.channel()
        self.publisher.confirm()
        self.sent = []
        disk = house.folder.disk
        if random.random() < 0.7:
            disk.fail_at_call = disk.calls + random.randint(1, 60)
        steps = [self.fetch, self.hand_over, self.publish, self.take, self.change_disk]
        steps.append(self.overflow_in_commit)
        try:
            for _ in range(random.randint(1, STEPS)):
                random.choice(steps)()
                for item in items(self.publisher):
                    assert isinstance(item, Basic.Ack), item
                    self.newest = self.sent[(item.delivery_tag or 0) - 1]
        except DiskError:
            pass
        disk.fail_at_call = 0
        house.disk_is_slow = False
        leave_room(house.folder, PLENTY)
        house.cut_power()

    def is_held_back(self, ch: Channel) -> bool:
        """Whether the node reads nothing from it now, or would take any command for a mistake."""
        transport = ch.peer.transport
        is_committing = self.house.core_channel(ch).waiting_position != 0
        return is_committing or self.house.is_held_back(transport)  # type: ignore[arg-type]

    def fetch(self, worker: Worker | None = None) -> None:
        """Nobody can get anything from a disk that is slow."""
        worker = worker or self.random.choice(self.workers)
        if self.house.disk_is_slow or self.is_held_back(worker.ch):
            return
        items(worker.ch)
        worker.ch.peer._inbox[0].clear()  # it was blocked for a while
        name = self.random.choice(PLACES)
        for _ in range(self.random.randint(1, 4)):
            message = worker.ch.get(name)
            if message is not None:
                worker.taken.append((name, message))
        if (message := worker.ch.get("last")) is not None:
            worker.numbers.append(message)

    def hand_over(self, worker: Worker | None = None) -> None:
        """Some tokens, each to the other queue."""
        worker = worker or self.random.choice(self.workers)
        if self.is_held_back(worker.ch):
            return
        # A requeue overflows "last" if it has received a newer number.
        while worker.numbers:
            worker.ch.send(Basic.Nack(worker.numbers.pop().tag, requeue=True))
        self.random.shuffle(worker.taken)
        count = self.random.randint(0, len(worker.taken))
        for name, message in worker.taken[:count]:
            target = "in" if name == "out" else "out"
            worker.ch.publish(message.body, key=target, properties=PERSISTENT)
            worker.ch.ack(message.tag)
        del worker.taken[:count]
        worker.ch.send(Tx.Commit())

    def publish(self) -> None:
        """Newer numbers for "last"."""
        for _ in range(self.random.randint(1, 3)):
            if not self.is_held_back(self.publisher):
                self.sent.append(max([self.newest, *self.sent]) + 1)
                body = b"%d " % self.sent[-1] + bytes(300)
                self.publisher.publish(body, key="last", properties=PERSISTENT)

    def overflow_in_commit(self) -> None:
        """Commit on a nearly full disk, with a requeue that pushes a number out of "last"."""
        worker = self.random.choice(self.workers)
        self.publish()
        self.fetch(worker)
        self.publish()
        leave_room(self.house.folder, self.random.choice([100, 200, 400]))
        self.hand_over(worker)
        self.house.advance(0.1)

    def take(self) -> None:
        """One token for good."""
        if not self.house.disk_is_slow:
            message = self.house.channel().get("out", no_ack=True)
            if message is not None:
                self.gone.add(number_of(message))

    def change_disk(self) -> None:
        """It is slow, or full, or neither any more; time passes."""
        house, random = self.house, self.random
        house.disk_is_slow = random.random() < 0.3
        leave_room(house.folder, random.choice([0, 100, 500, 2_000, PLENTY, PLENTY]))
        house.advance(random.choice([0.1, 3, 7]))

    def check(self) -> None:
        """Each token is in one place."""
        ch = self.house.channel()
        found: list[int] = []
        last: list[int] = []
        for name, numbers in (("in", found), ("out", found), ("last", last)):
            while (message := ch.get(name)) is not None:
                numbers.append(number_of(message))
        assert len(found) == len(set(found)), f"both: {sorted(found)}"
        assert set(found) | self.gone == set(range(TOKENS)), "neither"
        self.gone -= set(found)
        assert max(last, default=0) >= self.newest
        assert len(last) <= 1
        ch.peer.drop()
        self.house.run()


def number_of(message: Message) -> int:
    """What its body begins with."""
    return int(message.body.split(b" ")[0])


@pytest.mark.parametrize("seed", range(RUNS))
def test_hand_overs(seed: int) -> None:
    HandOvers(seed).run()
