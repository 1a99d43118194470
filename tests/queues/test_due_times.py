"""Retry delays outlast restarts, crashes, handovers and failovers."""

import pytest
from pamqp.commands import Basic

from amqbroker.queues.stored_state import state_names
from amqbroker.queues.waiting.retries import retries_of
from tests.queues.waiting.groups import GROUPS, bodies, publish
from tests.queues.waiting.retries import RETRIES, consumer, fail_all, policy
from tests.support.cluster.access import broker, channel, queue
from tests.support.cluster.memory import MemoryCluster
from tests.support.cluster.replicas import declared
from tests.support.messages import PERSISTENT
from tests.support.queues.dead_letters import TO_DEAD
from tests.support.queues.paging import PagingNode, press


@pytest.mark.parametrize("is_paged", [False, True])
@pytest.mark.parametrize("clean", [False, True])
def test_a_delayed_message_keeps_its_group_blocked_after_a_restart(node, is_paged, clean):
    node = PagingNode() if is_paged else node
    ch = node.channel()
    ch.declare_queue("q", durable=True, arguments=RETRIES | GROUPS)
    fail_all(ch, node.channel(), *[b"a%d" % number for number in range(300)])
    publish(ch, b"b0")
    node.advance(20.0)
    node.restart(clean=clean)
    worker = consumer(node)
    node.advance(37.0)
    assert list(bodies(worker)) == [b"b0"]
    node.advance(2.0)
    assert list(bodies(worker)) == [b"a0"]


def test_a_crash_does_not_bring_back_a_delay_that_was_ended(node, ch):
    ch.declare_queue("q", durable=True, arguments=RETRIES)
    fail_all(ch, node.channel(), b"a0")
    node.restart(clean=True)
    retries_of(node.queue("q")).make_all_due()
    node.advance(1.0)
    node.restart(clean=False)
    assert list(bodies(consumer(node))) == [b"a0"]


@pytest.mark.long
def test_a_handover_keeps_the_remaining_delay():
    cluster = MemoryCluster()
    ch, worker = declared(cluster, "b", **RETRIES), channel(cluster, "c")
    fail_all(ch, channel(cluster, "a"), b"a0")
    worker.consume("q")
    cluster.advance(20.0)
    broker(cluster, "a").cluster.handovers.move(queue(cluster, "a"), "c")
    cluster.advance(39.0)
    assert (queue(cluster, "c").leader, bodies(worker)) == ("c", {})
    cluster.advance(2.0)
    assert list(bodies(worker)) == [b"a0"]


def test_a_leader_that_restarts_and_leads_again_keeps_the_delay():
    cluster = MemoryCluster()
    ch = declared(cluster, "a", **RETRIES, **{"x-quorum-initial-group-size": 1})
    fail_all(ch, channel(cluster, "a"), b"a0")
    cluster.restart(clean=True)
    worker = channel(cluster, "b")
    worker.consume("q")
    assert bodies(worker) == {}
    cluster.advance(61.0)
    assert list(bodies(worker)) == [b"a0"]


@pytest.mark.nightly
def test_a_failover_restores_many_delays_before_it_delivers_or_drops_anything():
    cluster = MemoryCluster()
    ch = declared(cluster, "b", **RETRIES, **{"x-max-length": 1})
    failing = channel(cluster, "b")
    failing.consume("q", "c")
    publish(ch, *[b"a%d" % number for number in range(300)])
    failing.cancel("c")
    failing.nack(0, multiple=True)
    worker = channel(cluster, "c")
    worker.consume("q")
    for name in "ac":
        broker(cluster, name).budget.size = 256
    cluster.nodes["b"].stop()
    cluster.advance(59.0)
    assert bodies(worker) == {}
    assert queue(cluster, queue(cluster, "c").leader).retrying_count() == 300


def test_a_mirror_that_was_down_learns_the_delays():
    cluster = MemoryCluster()
    ch = declared(cluster, "b", **RETRIES)
    cluster.nodes["c"].stop()
    cluster.advance(5.0)
    fail_all(ch, channel(cluster, "a"), b"a0")
    cluster.nodes["c"].start()
    cluster.advance(5.0)
    broker(cluster, "a").cluster.handovers.move(queue(cluster, "a"), "c")
    cluster.advance(5.0)
    assert queue(cluster, "c").retrying_count() == 1


@pytest.mark.long
@pytest.mark.parametrize("is_purged", [False, True])
def test_a_delay_survives_in_a_segment_that_has_lost_transient_messages(node, ch, is_purged):
    ch.declare_queue("q", durable=True, arguments=RETRIES)
    for number in range(600):
        ch.publish(b"%d" % number, key="q", **({} if number % 2 else {"properties": PERSISTENT}))
    press(node)
    tags = [ch.must_get("q").tag for _ in range(5)]
    ch.nack(tags[2])
    node.advance(1.0)
    node.restart(clean=False)
    assert (node.queue("q").retrying_count(), node.queue("q").line.ready.on_disk_count) == (1, 299)
    if is_purged:
        node.queue("q").line.purge()
    else:
        assert node.channel().get_bodies("q") == [b"%d" % each for each in (0, *range(4, 600, 2))]
    node.advance(1.0)
    node.restart(clean=False)
    assert (node.queue("q").retrying_count(), node.queue("q").ready_count()) == (1, 0)
    node.advance(60.0)
    assert node.channel().get_bodies("q") == [b"2"]
    assert node.broker.context.damage.found_count == 0


def test_the_pages_are_deleted_after_their_delays(node, ch):
    ch.declare_queue("q", durable=True, arguments=RETRIES)
    fail_all(ch, node.channel(), *[b"a%d" % number for number in range(70)])
    assert len(state_names(node.queue("q"), "due.")) == 2
    node.advance(61.0)
    assert state_names(node.queue("q"), "due.") == []


def test_a_lower_maximum_caps_the_current_delays_durably(node, ch):
    backoff = {"delayed_retry_type": "all", "delayed_retry_min": 5000}
    backoff |= {"delayed_retry_multiplier": 100}
    policy(node, **backoff)
    ch.declare_queue("q", durable=True)
    fail_all(ch, node.channel(), b"a0")
    node.advance(5.1)
    fail_all(ch, node.channel(), b"a1")
    policy(node, **backoff, delayed_retry_max=20_000)
    node.advance(2.0)
    node.restart(clean=False)
    worker = consumer(node)
    for seconds, expected in ((1.5, []), (1.0, [b"a1"]), (14.0, []), (1.0, [b"a0"])):
        node.advance(seconds)
        assert list(bodies(worker)) == expected


def test_a_retry_that_expires_while_the_node_is_down_does_not_wait_behind_live_messages(node, ch):
    ch.declare_queue("dead", durable=True)
    ch.declare_queue("q", durable=True, arguments=RETRIES | TO_DEAD)
    ch.fill("q", b"live", properties=PERSISTENT)
    ch.fill("q", b"expired", properties=Basic.Properties(delivery_mode=2, expiration="30000"))
    fail_all(ch, node.channel())
    node.advance(1.0)
    node.now += 100.0
    node.restart(clean=False)
    node.advance(1.0)
    assert node.channel().get_bodies("dead") == [b"expired"]
