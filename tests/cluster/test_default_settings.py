"""With the default settings, a cluster of any size keeps every confirmed message that it can."""

import pytest

from amqbroker.cluster.replication.critical_queues import awaits_replica, lagging_queues
from amqbroker.management.policies import set_policy
from tests.support.cluster.access import broker, channel, queue
from tests.support.cluster.defaults import DefaultCluster
from tests.support.cluster.disk_faults import confirmed, power_cut, revert, snapshot, start_in_turn
from tests.support.cluster.versions import PREVIOUS_VERSION, run_version
from tests.support.messages import PERSISTENT

LIMIT = 1_000_000


def declare(cluster, node="a", name="q"):
    channel(cluster, node).declare_queue(name, durable=True)
    cluster.advance(1.0)


def in_sync(cluster, name="q"):
    placement = queue(cluster, "a", name).placement
    return "a" if placement is None else "".join(sorted(placement.in_sync))


def lacks_replicas(cluster, node):
    own = broker(cluster, node)
    nodes = own.cluster.nodes
    return bool(lagging_queues(own, nodes)) or awaits_replica(own, nodes, queue(cluster, node))


def measure(cluster, node, spare_bytes):
    broker(cluster, node).alarms.disk_free_limit = LIMIT
    cluster.nodes[node].node.disk_measured(LIMIT + spare_bytes, cluster.now)


@pytest.mark.parametrize("names", ["ab", "abc"])
def test_a_durable_classic_queue_outlives_its_node(names):
    cluster = DefaultCluster(names)
    declare(cluster)
    confirmed(cluster, "b", range(3))
    cluster.nodes["a"].stop()
    cluster.advance(5.0)
    confirmed(cluster, "b", range(3, 6))
    assert len(channel(cluster, "b").get_bodies("q")) == 6


@pytest.mark.parametrize("names", ["a", "ab"])
@pytest.mark.parametrize("is_clean", [False, True])
def test_a_small_cluster_lacks_no_replica_and_its_last_node_restarts_alone(names, is_clean):
    cluster = DefaultCluster(names)
    declare(cluster)
    confirmed(cluster, "a", range(3))
    assert in_sync(cluster) == names
    assert not any(lacks_replicas(cluster, node) for node in names)
    if is_clean:
        for node in reversed(names):
            cluster.stop_cleanly(node)
            cluster.advance(5.0)
    power_cut(cluster)
    start_in_turn(cluster, "a")
    confirmed(cluster, "a", range(3, 6))
    assert len(channel(cluster, "a").get_bodies("q")) == 6


@pytest.mark.long
def test_a_node_with_a_reverted_disk_never_continues_alone():
    cluster = DefaultCluster()
    declare(cluster)
    files = snapshot(cluster, "a")
    confirmed(cluster, "a", range(3))
    power_cut(cluster)
    revert(cluster, "a", files)
    start_in_turn(cluster, "a")
    cluster.advance(600.0)
    start_in_turn(cluster, "bc")
    assert len(channel(cluster, "b").get_bodies("q")) == 3


def test_mirrors_that_are_added_while_their_leader_rejoins_mark_no_message():
    cluster = DefaultCluster(copies=1)
    declare(cluster, "c")
    confirmed(cluster, "c", range(3))
    cluster.stop_cleanly("c")
    cluster.advance(10.0)
    set_policy(broker(cluster, "a"), "/", "p", "^q$", {"ha-mode": "all"})
    cluster.nodes["c"].start()
    cluster.advance(10.0)
    ch = channel(cluster, "a")
    assert in_sync(cluster) == "abc"
    assert [ch.get("q").method.redelivered for _ in range(3)] == [False] * 3


def test_a_queue_keeps_and_gets_mirrors_beside_an_older_node():
    cluster = DefaultCluster()
    declare(cluster)
    run_version(cluster, "c", PREVIOUS_VERSION)
    declare(cluster, name="new")
    cluster.advance(5.0)
    assert (in_sync(cluster), in_sync(cluster, "new")) == ("abc", "abc")


@pytest.mark.long
def test_added_replicas_wait_for_disk_space_and_leave_half_of_it():
    cluster = DefaultCluster(copies=1)
    for name in ("q", "r", "small"):
        declare(cluster, name=name)
        ch = channel(cluster, "a")
        for _ in range(1 if name == "small" else 10):
            ch.publish(bytes(100_000), key=name, properties=PERSISTENT)
    measure(cluster, "b", 3_000_000)
    set_policy(cluster.administered, "/", "p", "", {"ha-mode": "all"})
    cluster.advance(5.0)
    assert sorted(in_sync(cluster, name) for name in "qr") == ["abc", "ac"]
    assert in_sync(cluster, "small") == "abc"
    for name in "qr":
        confirmed(cluster, "b", range(3), name)
    measure(cluster, "b", 10_000_000)
    cluster.advance(5.0)
    assert [in_sync(cluster, name) for name in "qr"] == ["abc", "abc"]
    assert not broker(cluster, "b").cluster.mirrored_queues.disk_budget.waiting_queues
