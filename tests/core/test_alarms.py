"""When alarms are set and cleared, and how they affect publishers and consumers."""

from __future__ import annotations

import pytest
from pamqp.commands import Connection, Queue

from amqbroker.core.alarms import DISK_RECHECK_BYTES_MIN, Alarms
from tests.support.node import MemoryNode

GIB = 1 << 30


@pytest.fixture
def alarms() -> Alarms:
    made = Alarms()
    made.memory_watermark = 1000
    made.disk_free_limit = 1000
    return made


@pytest.mark.parametrize(
    ("used", "reason"), [(0, ""), (1000, ""), (1001, "low on memory"), (GIB, "low on memory")]
)
def test_memory_beyond_the_watermark_is_low(alarms: Alarms, used: int, reason: str) -> None:
    alarms.measure_memory(used, used)
    assert alarms.reason() == reason


def test_memory_has_to_fall_a_little_below_the_watermark(alarms: Alarms) -> None:
    alarms.measure_memory(1001, 500)
    alarms.measure_memory(951, 500)
    assert alarms.reason()
    alarms.measure_memory(950, 500)
    assert not alarms.reason()
    alarms.measure_memory(1000, 500)
    assert not alarms.reason()


@pytest.mark.parametrize(("free", "reason"), [(GIB, ""), (1000, ""), (999, "low on disk")])
def test_less_disk_than_the_limit_is_low(alarms: Alarms, free: int, reason: str) -> None:
    alarms.measure_disk(free)
    assert alarms.reason() == reason


def test_the_disk_has_to_take_a_little_more_than_the_limit(alarms: Alarms) -> None:
    alarms.measure_disk(999)
    alarms.measure_disk(1099)
    assert alarms.reason()
    alarms.measure_disk(1100)
    assert not alarms.reason()
    alarms.measure_disk(1000)
    assert not alarms.reason()


def test_what_waits_for_the_disk_counts_as_if_it_were_there(alarms: Alarms) -> None:
    alarms.measure_disk(1500, 500)
    assert not alarms.reason()
    alarms.measure_disk(1500, 501)
    assert alarms.reason()
    alarms.measure_disk(1500, 401)
    assert alarms.reason()
    alarms.measure_disk(1500, 400)
    assert not alarms.reason()


def test_the_disk_is_measured_again_when_half_of_the_room_may_be_gone(alarms: Alarms) -> None:
    room = 100 * DISK_RECHECK_BYTES_MIN
    alarms.measure_disk(1000 + room + 10, 10)
    assert not alarms.needs_disk_check(10 + room // 2)
    assert alarms.needs_disk_check(11 + room // 2)
    alarms.record_disk_write(room // 2)
    assert not alarms.needs_disk_check(10)
    assert alarms.needs_disk_check(11)
    # Not for every byte behind the last one.
    alarms.measure_disk(1001)
    assert not alarms.needs_disk_check(DISK_RECHECK_BYTES_MIN)
    assert alarms.needs_disk_check(DISK_RECHECK_BYTES_MIN + 1)
    # Publishers are blocked already.
    alarms.measure_disk(999)
    assert not alarms.needs_disk_check(GIB)


def test_memory_that_only_an_allocator_keeps_is_not_low(alarms: Alarms) -> None:
    alarms.measure_memory(1100, 900)
    assert alarms.reason()
    # All of that is drained, and little of it could be given back.
    alarms.measure_memory(1050, 100)
    assert not alarms.reason()
    # New messages take what is free.
    alarms.measure_memory(1050, 700)
    assert not alarms.reason()


def test_memory_that_was_given_back_hides_nothing_later(alarms: Alarms) -> None:
    alarms.measure_memory(100_000, 99_900)
    # Drained, and given back but for 100.
    alarms.measure_memory(200, 100)
    assert not alarms.reason()
    alarms.measure_memory(1_100, 100)
    assert not alarms.reason()
    # A leak.
    alarms.measure_memory(1_101, 100)
    assert alarms.reason()


def test_new_messages_take_what_is_kept_first(alarms: Alarms) -> None:
    alarms.measure_memory(900, 900)
    alarms.measure_memory(900, 100)
    alarms.measure_memory(900, 700)
    assert not alarms.reason()
    # Of 800 that were kept 600 are taken.
    alarms.measure_memory(1_200, 700)
    assert not alarms.reason()
    alarms.measure_memory(1_201, 700)
    assert alarms.reason()


def test_memory_that_no_account_ever_knew_is_low(alarms: Alarms) -> None:
    alarms.measure_memory(1001, 100)
    assert alarms.reason()
    alarms.measure_memory(900, 100)
    assert not alarms.reason()
    # What was drained explains a part of it.
    alarms.measure_memory(900, 600)
    alarms.measure_memory(1500, 100)
    assert not alarms.reason()
    alarms.measure_memory(1501, 100)
    assert alarms.reason()


def test_memory_that_is_accounted_for_is_low_wherever_it_is(alarms: Alarms) -> None:
    alarms.measure_memory(100, 1001)
    assert alarms.reason()


def test_both_are_named(alarms: Alarms) -> None:
    alarms.measure_disk(1)
    alarms.measure_memory(GIB, GIB)
    assert alarms.reason() == "low on memory & disk"


def test_without_limits_nothing_is_low() -> None:
    alarms = Alarms()
    alarms.measure_memory(GIB, GIB)
    alarms.measure_disk(0)
    assert alarms.reason() == ""


def test_a_watermark_of_nothing_blocks_at_once() -> None:
    alarms = Alarms()
    alarms.memory_watermark = 0
    alarms.measure_memory(1, GIB)
    assert alarms.reason() == "low on memory"


# In a node.


def test_the_log_says_once_what_is_low_and_that_it_is_over(node: MemoryNode) -> None:
    node.node.limit_memory(1000 * 10**6, GIB)
    node.node.start_serving(600 * 10**6)
    node.node.limit_disk(50 * 10**6)
    for used in (900, 1100, 1200, 980, 100, 200):
        node.node.memory_measured(used * 10**6, node.now)
        node.node.disk_measured(10**9, node.now)
        node.run()
    assert node.log_lines == [
        "the broker is low on memory: publishers are blocked (memory in use: 1,100.0 MB of "
        "1,000.0 MB; disk free: 1,000.0 MB, limit 50.0 MB). To end this, consume messages or raise "
        "memory.high_watermark",
        "the broker is no longer low on memory: publishers resume (memory in use: 100.0 MB of "
        "1,000.0 MB; disk free: 1,000.0 MB, limit 50.0 MB)",
    ]


def test_a_blocked_publisher_goes_on_where_it_stopped(node: MemoryNode) -> None:
    peer = node.connect()
    ch = peer.open_channel()
    ch.declare_queue("q")
    ch.confirm()
    node.node.limit_disk(100)
    node.node.disk_measured(99, node.now)
    for number in range(3):
        ch.publish(b"%d" % number, key="q")
    peer.expect(Connection.Blocked)
    assert not peer.waiting()
    node.node.disk_measured(110, node.now)
    node.run()
    peer.expect(Connection.Unblocked)
    ch.expect_confirms(3)


def test_what_came_before_the_first_publish_is_carried_out(node: MemoryNode) -> None:
    """One read has them all; a close that comes behind waits as the publish does."""
    peer = node.connect()
    ch = peer.open_channel()
    ch.declare_queue("q")
    ch.fill("q", b"m")
    tag = ch.must_get("q").tag
    node.node.limit_disk(100)
    node.node.disk_measured(99, node.now)
    node.paused = True
    ch.ack(tag)
    for _ in range(100):
        ch.publish(key="q")
    ch.send(Queue.Delete(queue="q"))
    node.paused = False
    node.run()
    queue = node.queue("q")
    assert (queue.unacked_count, queue.ready_count()) == (0, 0)
    node.node.disk_measured(110, node.now)
    node.run()
    assert ch.expect(Queue.DeleteOk).message_count == 100


def test_a_connection_that_is_being_closed_hears_nothing(node: MemoryNode) -> None:
    peer = node.connect()
    ch = peer.open_channel()
    node.node.limit_disk(100)
    node.node.disk_measured(99, node.now)
    ch.publish(exchange="amq.fanout")
    peer.expect(Connection.Blocked)
    node.node.shut_down("shutdown", node.now)
    node.node.disk_measured(110, node.now)
    node.run()
    peer.expect(Connection.Close)
    assert not peer.waiting()
