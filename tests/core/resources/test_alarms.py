"""When alarms are set and cleared, and how they affect publishers and consumers."""

import pytest
from pamqp.commands import Connection, Queue

from amqbroker.core.resources.alarms import DISK_RECHECK_BYTES_MIN, Alarms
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
def test_the_memory_alarm_is_set_above_the_watermark(
    alarms: Alarms, used: int, reason: str
) -> None:
    alarms.measure_memory(used, used)
    assert alarms.reason() == reason


def test_the_memory_alarm_clears_with_hysteresis(alarms: Alarms) -> None:
    alarms.measure_memory(1001, 500)
    alarms.measure_memory(951, 500)
    assert alarms.reason()
    alarms.measure_memory(950, 500)
    assert not alarms.reason()
    alarms.measure_memory(1000, 500)
    assert not alarms.reason()


def test_the_memory_alarm_does_not_last_while_the_usage_stays_within_the_watermark(alarms):
    for resident in 1001, 990, 990, 990, 990, 1001, 990, 990, 990, 990:
        alarms.measure_memory(resident, 500)
        assert alarms.reason()
    alarms.measure_memory(990, 500)
    assert not alarms.reason()


@pytest.mark.parametrize(("free", "reason"), [(GIB, ""), (1000, ""), (999, "low on disk")])
def test_the_disk_alarm_is_set_below_the_free_space_limit(
    alarms: Alarms, free: int, reason: str
) -> None:
    alarms.measure_disk(free)
    assert alarms.reason() == reason


def test_the_disk_alarm_clears_with_hysteresis(alarms: Alarms) -> None:
    alarms.measure_disk(999)
    alarms.measure_disk(1099)
    assert alarms.reason()
    alarms.measure_disk(1100)
    assert not alarms.reason()
    alarms.measure_disk(1000)
    assert not alarms.reason()


def test_pending_writes_count_against_free_disk_space(alarms: Alarms) -> None:
    alarms.measure_disk(1500, 500)
    assert not alarms.reason()
    alarms.measure_disk(1500, 501)
    assert alarms.reason()
    alarms.measure_disk(1500, 401)
    assert alarms.reason()
    alarms.measure_disk(1500, 400)
    assert not alarms.reason()


def test_free_space_is_rechecked_when_half_the_headroom_may_be_used(alarms: Alarms) -> None:
    room = 100 * DISK_RECHECK_BYTES_MIN
    alarms.measure_disk(1000 + room + 10, 10)
    assert not alarms.needs_disk_check(10 + room // 2)
    assert alarms.needs_disk_check(11 + room // 2)
    alarms.record_disk_write(room // 2)
    assert not alarms.needs_disk_check(10)
    assert alarms.needs_disk_check(11)
    # Close to the limit, checks are still a minimum number of bytes apart.
    alarms.measure_disk(1001)
    assert not alarms.needs_disk_check(DISK_RECHECK_BYTES_MIN)
    assert alarms.needs_disk_check(DISK_RECHECK_BYTES_MIN + 1)
    # Publishers are blocked already.
    alarms.measure_disk(999)
    assert not alarms.needs_disk_check(GIB)


def test_memory_retained_by_the_allocator_does_not_set_the_alarm(alarms: Alarms) -> None:
    alarms.measure_memory(1100, 900)
    assert alarms.reason()
    # The messages are consumed, but the allocator returns little to the system.
    alarms.measure_memory(1050, 100)
    assert not alarms.reason()
    # New messages reuse the retained memory.
    alarms.measure_memory(1050, 700)
    assert not alarms.reason()


def test_memory_returned_to_the_system_does_not_mask_a_later_leak(alarms: Alarms) -> None:
    alarms.measure_memory(100_000, 99_900)
    # The messages are consumed, and the allocator retains only 100 bytes.
    alarms.measure_memory(200, 100)
    assert not alarms.reason()
    alarms.measure_memory(1_100, 100)
    assert not alarms.reason()
    # A leak.
    alarms.measure_memory(1_101, 100)
    assert alarms.reason()


def test_new_messages_reuse_retained_memory_first(alarms: Alarms) -> None:
    alarms.measure_memory(900, 900)
    alarms.measure_memory(900, 100)
    alarms.measure_memory(900, 700)
    assert not alarms.reason()
    # 600 of the 800 retained bytes are in use again.
    alarms.measure_memory(1_200, 700)
    assert not alarms.reason()
    alarms.measure_memory(1_201, 700)
    assert alarms.reason()


def test_unaccounted_memory_sets_the_alarm(alarms: Alarms) -> None:
    alarms.measure_memory(1001, 100)
    assert alarms.reason()
    alarms.measure_memory(900, 100)
    assert not alarms.reason()
    # Memory retained from consumed messages explains part of the usage.
    alarms.measure_memory(900, 600)
    alarms.measure_memory(1500, 100)
    assert not alarms.reason()
    alarms.measure_memory(1501, 100)
    assert alarms.reason()


def test_accounted_memory_sets_the_alarm_even_if_it_is_not_resident(alarms: Alarms) -> None:
    alarms.measure_memory(100, 1001)
    assert alarms.reason()


def test_the_alarm_reason_names_both_memory_and_disk(alarms: Alarms) -> None:
    alarms.measure_disk(1)
    alarms.measure_memory(GIB, GIB)
    assert alarms.reason() == "low on memory & disk"


def test_no_alarm_is_set_without_limits() -> None:
    alarms = Alarms()
    alarms.measure_memory(GIB, GIB)
    alarms.measure_disk(0)
    assert alarms.reason() == ""


def test_a_zero_watermark_sets_the_memory_alarm_immediately() -> None:
    alarms = Alarms()
    alarms.memory_watermark = 0
    alarms.measure_memory(1, GIB)
    assert alarms.reason() == "low on memory"


# Alarms in a running node.


def test_setting_and_clearing_an_alarm_are_each_logged_once(node: MemoryNode) -> None:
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


def test_a_blocked_publisher_resumes_when_the_alarm_clears(node: MemoryNode) -> None:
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


def test_an_alarm_blocks_commands_only_from_the_first_publish_onwards(node: MemoryNode) -> None:
    """An ack, 100 publishes and a queue.delete arrive in one read.

    Only the ack is executed during the alarm.
    """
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


def test_a_closing_connection_is_not_sent_connection_unblocked(node: MemoryNode) -> None:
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
