"""The wall clock and its cached arrival time.

A temporarily wrong clock neither delays expiry for long nor expires messages early.
"""

import pytest
from pamqp.commands import Basic

from amqbroker.management.policies import set_policy
from amqbroker.queues.clock import WallClock
from amqbroker.queues.deduplication.cache import deduplication_of
from tests.support.cases import long_after
from tests.support.cluster.memory import MemoryCluster
from tests.support.peer import Peer
from tests.support.queues.streams import Reader, declare, publish

YEAR_S = 365 * 86400
SIZE = 1000


def test_messages_received_in_one_read_share_an_arrival_time():
    clock = WallClock()
    clock.source = iter([100.0, 100.5, 101.0]).__next__
    clock.offset = 2.0
    assert [clock.arrival_ms(7.0), clock.read_ms(7.0)] == [102_000, 102_500]
    assert [clock.arrival_ms(7.0), clock.arrival_ms(8.0)] == [102_000, 103_000]


def test_a_step_is_reported_once_and_small_drifts_add_up_to_one():
    clock = WallClock()
    clock.start(iter([100.0, 131.0, 132.0, 132.9375, 133.875]).__next__, 0.0)
    steps = [clock.detect_step(now, is_clustered=False) for now in (1.0, 2.0, 3.0, 4.0)]
    assert steps == [30.0, 0.0, 0.0, -0.125]


def test_cluster_time_does_not_follow_a_step_of_the_source():
    clock = WallClock()
    clock.start(iter([100.0, 131.0, 132.0]).__next__, 0.0)
    assert clock.detect_step(1.0, is_clustered=True) == 0.0
    assert clock.read_ms(2.0) == 102_000


def test_a_wall_clock_without_a_source_uses_monotonic_time():
    assert WallClock().arrival_ms(7.0) == 7_000


def set_clock(node, ahead_s):
    node.clock_set_s = ahead_s
    node.advance(0.001)
    node.node.check_clock(node.now)
    node.run()


def restart(node):
    node.node.stop(node.now)
    node.run()
    node.restart(clean=False)


@pytest.fixture(params=["while running", "before a crash", "while stopped"])
def correct_clock(request, node):
    """Return a function that corrects the clock."""

    def correct():
        node.node.check_clock(node.now)
        node.run()
        if request.param == "while stopped":
            node.clock_set_s = 0
        else:
            set_clock(node, 0)
        if request.param != "while running":
            node.restart(clean=False)

    return correct


@pytest.fixture(params=[1, 30], ids=["in the journal", "in segments"])
def count(request, node):
    """The number of messages to publish to a stream at a time."""
    node.broker.memory.replica_journal_bytes_max = 18 * SIZE
    return request.param


def test_retention_continues_after_a_future_timestamp(node, correct_clock, count):
    ch = declare(node.channel(), {"x-max-age": "100s"})
    set_clock(node, YEAR_S)
    publish(ch, range(count), SIZE)
    correct_clock()
    node.advance(50)
    publish(node.channel(), range(count), SIZE)
    node.advance(45)
    assert node.queue("s").stream.first_offset() == 0
    node.advance(10)
    assert node.queue("s").stream.first_offset() == count
    node.advance(50)
    assert node.queue("s").stream.first_offset() is None


def test_a_seek_by_age_skips_a_future_timestamp(node, correct_clock, count):
    ch = declare(node.channel())
    set_clock(node, YEAR_S)
    publish(ch, range(count), SIZE)
    correct_clock()
    for batch in (1, 2):
        node.advance(20)
        publish(node.channel(), range(batch * count, (batch + 1) * count), SIZE)
    for age, first in (("10s", 2), ("30s", 1), ("1h", 0)):
        assert Reader(node.channel(), age).drain() == list(range(first * count, 3 * count))


def test_restarts_do_not_extend_the_retention_of_a_future_timestamp(node):
    ch = declare(node.channel(), {"x-max-age": "100s"})
    set_clock(node, YEAR_S)
    publish(ch, [0])
    set_clock(node, 0)
    for _ in range(3):
        node.advance(30)
        restart(node)
    assert node.queue("s").stream.first_offset() == 0
    node.advance(15)
    assert node.queue("s").stream.first_offset() is None


def test_a_clock_that_was_behind_removes_nothing_from_a_stream(node, correct_clock, count):
    ch = declare(node.channel(), {"x-max-age": "100s"})
    publish(ch, range(count), SIZE)
    set_clock(node, -YEAR_S)
    publish(ch, range(count, 2 * count), SIZE)
    node.advance(2)
    correct_clock()
    node.advance(2)
    assert Reader(node.channel(), "1h").drain() == list(range(2 * count))
    # The messages with old timestamps also stay once they reach the head of the stream.
    policy = {"max-length-bytes": count * (SIZE + 200)} if count > 1 else {"max-length-bytes": SIZE}
    set_policy(node.broker, "/", "p", "^s$", policy, 0, "streams")
    node.advance(80)
    assert node.queue("s").stream.last_offset() == 2 * count - 1
    node.advance(20)
    assert node.queue("s").stream.first_offset() is None


def send(node, body, exchange="", **properties):
    properties = Basic.Properties(delivery_mode=2, **properties)
    node.channel().publish(body, exchange=exchange, key="q", properties=properties)
    node.run()


def set_options(node, definition):
    set_policy(node.broker, "/", "p", "^q$", definition, 0, "queues")
    node.run()


@pytest.mark.parametrize("is_paged_out", [False, True])
@long_after(1, "expiration", [None, "100000"])
def test_a_deadline_set_while_the_clock_was_ahead_does_not_block_expiry(
    node, ch, correct_clock, expiration, is_paged_out
):
    ch.declare_queue("q", durable=True, arguments={} if expiration else {"x-message-ttl": 100_000})
    if is_paged_out:
        node.broker.memory.bytes_max = 1
    set_clock(node, YEAR_S)
    for _ in range(30):
        send(node, bytes(SIZE), expiration=expiration)
    assert bool(node.queue("q").line.log.backlog.segments) == is_paged_out
    correct_clock()
    node.advance(50)
    send(node, b"later", expiration=expiration)
    node.advance(45)
    assert node.queue("q").ready_count() == 31
    node.advance(10)
    assert node.queue("q").ready_count() == 1
    node.advance(50)
    assert node.queue("q").ready_count() == 0


def test_a_ttl_policy_applied_at_startup_does_not_postpone_expiry(node, ch, correct_clock):
    ch.declare_queue("q", durable=True, arguments={"x-message-ttl": 500_000})
    set_options(node, {"message-ttl": 100_000})
    set_clock(node, YEAR_S)
    send(node, b"first")
    correct_clock()
    node.advance(105)
    assert node.queue("q").ready_count() == 0


def test_a_delay_that_started_while_the_clock_was_ahead_still_ends(node, ch, correct_clock):
    arguments = {"x-delayed-type": "fanout"}
    ch.declare_exchange("x", "x-delayed-message", durable=True, arguments=arguments)
    ch.declare_queue("q", durable=True)
    ch.bind("q", "x")
    set_clock(node, YEAR_S)
    send(node, b"first", "x", headers={"x-delay": 150_000})
    correct_clock()
    node.advance(20)
    send(node, b"second", "x", headers={"x-delay": 150_000})
    for seconds, count in ((85, 0), (40, 0), (10, 1), (20, 2)):
        node.advance(seconds)
        assert node.queue("q").ready_count() == count


def test_a_deduplication_id_stored_while_the_clock_was_ahead_still_expires(node, ch, correct_clock):
    arguments = {"x-message-deduplication": True, "x-cache-ttl": 100_000}
    ch.declare_queue("q", durable=True, arguments=arguments)
    set_clock(node, YEAR_S)
    send(node, b"first", headers={"x-deduplication-header": "a"})
    correct_clock()
    node.advance(95)
    send(node, b"duplicate", headers={"x-deduplication-header": "a"})
    node.advance(10)
    assert deduplication_of(node.queue("q")).count() == 0
    for body in (b"second", b"duplicate"):
        send(node, body, headers={"x-deduplication-header": "a"})
    assert node.channel().get_bodies("q") == [b"first", b"second"]


@pytest.mark.parametrize("ahead_s", [600, -YEAR_S])
@pytest.mark.parametrize("lowered", ["never", "with a record", "by an older release"])
def test_a_wrong_clock_does_not_shorten_earlier_deadlines(
    node, ch, correct_clock, ahead_s, lowered
):
    ch.declare_queue("q", durable=True, arguments={"x-message-deduplication": True})
    set_options(node, {"message-ttl": 700_000, "cache-ttl": 700_000})
    send(node, b"first", headers={"x-deduplication-header": "a"})
    if lowered != "never":
        set_options(node, {"message-ttl": 200_000, "cache-ttl": 200_000})
    if lowered == "by an older release":
        # A crash before the next check of the clock leaves no record either.
        node.restart(clean=False)
    set_clock(node, ahead_s)
    send(node, b"second", headers={"x-deduplication-header": "b"})
    correct_clock()
    node.advance(690)
    send(node, b"duplicate", headers={"x-deduplication-header": "a"})
    bodies = node.channel().get_bodies("q")
    assert bodies[0] == b"first"
    assert b"duplicate" not in bodies


@pytest.mark.parametrize("then", ["nothing", "restart", "correction"])
@pytest.mark.parametrize("jump_s", [70, YEAR_S])
@pytest.mark.parametrize(("expiration", "is_paged_out"), [(None, True), ("100000", False)])
def test_a_jump_forward_does_not_count_towards_a_ttl(
    node, ch, expiration, is_paged_out, jump_s, then
):
    ch.declare_queue("q", durable=True, arguments={} if expiration else {"x-message-ttl": 100_000})
    if is_paged_out:
        node.broker.memory.bytes_max = 1
    for _ in range(10):
        send(node, bytes(SIZE), expiration=expiration)
    node.advance(50)
    node.clock_set_s = jump_s
    # The queue sees the new time before the periodic check does.
    assert ch.declare_queue("q", passive=True).message_count == 10
    set_clock(node, jump_s)
    if then == "restart":
        restart(node)
    elif then == "correction":
        set_clock(node, 0)
    send(node, b"later", expiration=expiration)
    for seconds, count in ((45, 11), (10, 1), (50, 0)):
        node.advance(seconds)
        assert node.queue("q").ready_count() == count


def test_a_jump_forward_does_not_count_towards_retention(node, count):
    ch = declare(node.channel(), {"x-max-age": "100s"})
    publish(ch, range(count), SIZE)
    node.advance(50)
    set_clock(node, YEAR_S)
    publish(ch, range(count, 2 * count), SIZE)
    for seconds, first in ((45, 0), (60, None)):
        node.advance(seconds)
        assert node.queue("s").stream.first_offset() == first


@pytest.mark.long
def test_a_cluster_that_started_with_a_wrong_clock_recovers_after_a_restart():
    cluster = MemoryCluster()

    def restart_with_clock(ahead_s):
        for node in cluster.nodes.values():
            node.node.check_clock(cluster.now)
        cluster.advance(1)
        for node in cluster.nodes.values():
            node.clock_set_s = ahead_s
        cluster.restart(clean=False)
        peer = Peer(cluster.transport())
        peer.handshake()
        return peer.open_channel()

    ch = restart_with_clock(YEAR_S)
    ch.declare_queue(
        "q", durable=True, arguments={"x-queue-type": "quorum", "x-message-ttl": 30_000}
    )
    ch.fill("q", b"first", properties=Basic.Properties(delivery_mode=2))
    ch = restart_with_clock(0)
    assert ch.declare_queue("q", passive=True).message_count == 1
    cluster.advance(31)
    assert ch.declare_queue("q", passive=True).message_count == 0


def test_a_jump_forward_does_not_expire_a_message_that_waits_for_a_retry(node, ch):
    retries = {"x-delayed-retry-type": "all", "x-delayed-retry-min": 50_000}
    ch.declare_queue("q", durable=True, arguments=retries | {"x-message-ttl": 100_000})
    send(node, b"first")
    ch.nack(ch.get("q").tag)
    assert node.queue("q").retrying_count() == 1
    set_clock(node, YEAR_S)
    node.advance(60)
    assert ch.get_bodies("q") == [b"first"]
