"""Confirms wait until all in-sync replicas have stored a message. See also test_mirrored.py."""

import pytest

from tests.support.cluster.access import broker, queue
from tests.support.cluster.memory import MemoryCluster
from tests.support.cluster.replicas import bodies, declared


def test_the_confirmed_position_follows_the_slowest_mirror():
    cluster = MemoryCluster()
    declared(cluster, "b")
    led = broker(cluster, "b").cluster.queue_leaders
    assert led.confirmed_up_to() == -1
    first, second = led.nodes.connections.values()
    first.required_position, second.required_position = (
        first.peer_stored_position + 5,
        second.peer_stored_position + 9,
    )
    assert led.confirmed_up_to() == min(first.peer_stored_position, second.peer_stored_position)
    first.peer_stored_position = first.required_position
    assert led.confirmed_up_to() == second.peer_stored_position
    (queue,) = led.queues.values()
    assert queue.has_stored(second.peer_stored_position)
    assert not queue.has_stored(second.required_position)
    second.peer_stored_position = second.required_position
    assert queue.has_stored(second.required_position)
    queue.first_missing_position = 3
    assert not queue.has_stored(second.required_position)
    led.incomplete_queues[queue.queue.id] = queue
    assert led.confirmed_up_to() == 2


@pytest.mark.parametrize("limit", ["x-max-length", "x-max-length-bytes"])
def test_a_rejoining_mirror_drops_the_oldest_message_only_after_storing_the_one_displacing_it(
    limit,
):
    cluster = MemoryCluster()
    ch = declared(cluster, "b", **{limit: 1})
    ch.publish(b"1", key="q")
    cluster.nodes["c"].stop()
    cluster.advance(5.0)
    ch.publish(b"2", key="q")
    cluster.nodes["c"].start()
    cluster.until(lambda: b"2" in bodies(cluster, "c"))
    cluster.slow_disks = {"c"}
    cluster.advance(0.5)
    assert bodies(cluster, "c") == [b"1", b"2"]
    cluster.slow_disks = set()
    cluster.advance(2.0)
    assert bodies(cluster, "c") == [b"2"]


def test_mirrors_drop_the_oldest_message_only_after_all_have_stored_the_one_displacing_it():
    cluster = MemoryCluster()
    ch = declared(cluster, "b", **{"x-max-length": 1})
    ch.publish(b"1", key="q")
    cluster.advance(0.2)
    cluster.slow_disks = {"c"}
    ch.publish(b"2", key="q")
    cluster.advance(0.2)
    assert (bodies(cluster, "a"), bodies(cluster, "c")) == ([b"1", b"2"], [b"1", b"2"])
    cluster.slow_disks = set()
    cluster.advance(0.2)
    assert (bodies(cluster, "a"), bodies(cluster, "c")) == ([b"2"], [b"2"])


def test_draining_a_node_does_not_wait_for_single_replica_queues():
    cluster = MemoryCluster()
    led = broker(cluster, "b").cluster.queue_leaders
    declared(cluster, "b", "own", **{"x-quorum-initial-group-size": 1})
    assert not led.has_current_mirrors()
    declared(cluster, "b")
    assert led.has_current_mirrors()


def test_a_nested_trace_publish_does_not_clear_the_outer_publish_number():
    """If the publish number were lost, a promoted mirror would store a resent publish twice."""
    cluster = MemoryCluster()
    ch = declared(cluster, "b", **{"x-max-length": 1, "x-overflow": "reject-publish"})
    declared(cluster, "b", "traces").bind("traces", "amq.rabbitmq.trace", "deliver.#")
    broker(cluster, "b").vhosts["/"].trace(True)
    ch.qos(1)
    ch.consume("q", "t")
    ch.publish(b"1", key="q")
    first = ch.expect_delivery(b"1", "t")
    ch.publish(b"2", key="q")
    # In one turn, so that the full queue delivers a message to make space for the new one.
    cluster.hung.add("b")
    ch.ack(first.tag)
    ch.publish(b"3", key="q")
    cluster.wake()
    cluster.advance(1.0)
    assert bodies(cluster, "c") == [b"2", b"3"]
    leader, mirror = (
        broker(cluster, node).cluster.queue_leaders.publish_numbers.last_numbers_of(
            queue(cluster, node).id
        )
        for node in "bc"
    )
    assert mirror == leader
