"""Planned leadership handovers. See also test_mirrored.py and the simulation."""

import pytest
from pamqp.commands import Basic

from amqbroker.management.policies import set_policy
from tests.support.cluster.access import broker, channel, queue
from tests.support.cluster.memory import MemoryCluster
from tests.support.cluster.replicas import declared


def test_a_handover_picks_another_node_if_its_target_fails():
    cluster = MemoryCluster()
    ch = declared(cluster, "b")
    cluster.slow_disks = {"c"}
    ch.publish(b"m", key="q")
    cluster.administered.cluster.handovers.move(queue(cluster, "a"), "c")
    cluster.advance(0.2)
    # No node serves the queue until the mirrors have all messages.
    assert (queue(cluster, "b").is_served(), queue(cluster, "a").leader) == (False, "b")
    cluster.nodes["c"].stop()
    cluster.slow_disks = set()
    cluster.advance(2.0)
    assert queue(cluster, "b").leader == "a"
    assert channel(cluster, "b").get_bodies("q") == [b"m"]


def hand_over_slowly(cluster):
    """Hand the queue over from `b` to `c`, and release any delayed packets a second later."""
    cluster.administered.cluster.handovers.move(queue(cluster, "a"), "c")
    cluster.advance(1.0)
    cluster.late = set()
    cluster.advance(2.0)
    assert queue(cluster, "a").leader == "c"


@pytest.mark.parametrize("node", "abc")
def test_a_handover_preserves_acks_that_are_still_being_replicated(node):
    cluster = MemoryCluster()
    declared(cluster, "b").publish(b"m", key="q")
    ch = channel(cluster, node)
    tag = ch.must_get("q").tag
    cluster.late = {("b", "c")}
    ch.ack(tag)
    cluster.advance(0.3)
    hand_over_slowly(cluster)
    assert channel(cluster, "a").get_bodies("q") == []


def test_a_handover_loses_no_messages_with_async_replication():
    cluster = MemoryCluster()
    set_policy(cluster.administered, "/", "fast", "^q", {"replication": "async"})
    ch = declared(cluster, "b")
    ch.confirm()
    cluster.late = {("b", "c")}
    ch.publish(b"m", key="q")
    ch.expect_confirms(1)
    hand_over_slowly(cluster)
    assert channel(cluster, "a").get_bodies("q") == [b"m"]


def test_a_handover_preserves_acks_that_the_new_leader_missed_while_cut_off():
    """The queue has a length limit, so it replicates removals only after newer messages."""
    cluster = MemoryCluster()
    ch = declared(cluster, "b", **{"x-max-length": 10})
    ch.publish(b"m", key="q")
    tag = ch.must_get("q").tag
    cluster.cuts = {frozenset("bc")}
    cluster.run()
    ch.ack(tag)
    ch.publish(b"n", key="q")
    cluster.slow_disks, cluster.cuts = {"c"}, set()
    cluster.advance(1.0)
    cluster.slow_disks, cluster.late = set(), {("b", "c")}
    hand_over_slowly(cluster)
    assert channel(cluster, "a").get_bodies("q") == [b"n"]


def test_a_handover_is_retried_if_the_leader_had_an_older_placement():
    cluster = MemoryCluster()
    declared(cluster, "b")
    others, led = cluster.administered.cluster, queue(cluster, "a")
    others.placements.propose(
        led, led.placement.next_version(led.placement.in_sync, led.placement.replicas)
    )
    others.handovers.move(led, "c")
    cluster.advance(2.0)
    assert queue(cluster, "b").leader == "c"


def test_a_get_on_the_controller_succeeds_just_after_the_leader_resigns():
    cluster = MemoryCluster()
    declared(cluster, "b").publish(b"m", key="q")
    ch = channel(cluster, "a")
    assert broker(cluster, "a").cluster.is_controller()
    broker(cluster, "a").cluster.handovers.move(queue(cluster, "a"), "c")
    cluster.until(lambda: not queue(cluster, "b").is_served())
    assert queue(cluster, "a").leader == "b"
    ch.send(Basic.Get(queue="q"))
    cluster.advance(2.0)
    assert ch._message(Basic.GetOk).body == b"m"
