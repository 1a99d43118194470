"""Log lines about under-replicated queues, and the queues that depend on a node."""

import pytest

from amqbroker.cluster.replication.critical_queues import queues_depending_on_node
from amqbroker.management.policies import set_policy
from tests.support.cluster.access import broker, channel
from tests.support.cluster.memory import MemoryCluster

QUORUM = {"x-queue-type": "quorum"}


@pytest.fixture
def cluster():
    """Three nodes. `b` leads three replicated queues and one unreplicated queue."""
    cluster = MemoryCluster()
    set_policy(cluster.administered, "/", "ha", "^m", {"ha-mode": "all", "min-in-sync": 1})
    ch = channel(cluster, "b")
    for name in ("q1", "q2"):
        ch.declare_queue(name, durable=True, arguments=QUORUM)
    ch.declare_queue("m", durable=True)
    ch.declare_queue("alone", durable=True)
    cluster.advance(12.0)
    replica_log_lines(cluster)
    return cluster


def replica_log_lines(cluster, node="b"):
    """Return and clear the node's log lines about replicas."""
    lines = cluster.nodes[node].log_lines
    found = [line for line in lines if "led by this node" in line]
    lines.clear()
    return found


def dependent_queues(cluster, node, **how):
    """Return the names of the queues that depend on this node."""
    found = queues_depending_on_node(
        broker(cluster, node), broker(cluster, node).cluster.nodes, **how
    )
    return sorted(queue.name for queue in found)


@pytest.mark.long
def test_a_lagging_replica_and_its_recovery_are_each_logged_once(cluster):
    cluster.nodes["c"].stop()
    cluster.advance(8.0)
    assert replica_log_lines(cluster) == []
    cluster.advance(30.0)
    assert replica_log_lines(cluster) == [
        "3 queues led by this node have had no in-sync replica on node node-c for 10 s: that "
        "node may be down or have a slow disk"
    ]
    cluster.nodes["c"].start()
    cluster.advance(5.0)
    assert replica_log_lines(cluster) == [
        "all queues led by this node are in sync on node node-c again"
    ]


@pytest.mark.long
@pytest.mark.interpreted
def test_check_that_spans_several_ticks_counts_every_queue(cluster, monkeypatch):
    monkeypatch.setattr("amqbroker.cluster.replication.reports.QUEUES_PER_TICK", 1)
    cluster.nodes["c"].stop()
    cluster.advance(38.0)
    (line,) = replica_log_lines(cluster)
    assert line.startswith("3 queues led by this node have had no in-sync replica")


@pytest.mark.long
def test_queues_with_too_few_replicas_are_logged_in_one_line(cluster):
    for node in "ac":
        cluster.nodes[node].stop()
        cluster.advance(5.0)
    assert replica_log_lines(cluster) == [
        "publishes to 2 queues led by this node wait or are refused: too few replicas are in "
        "sync. Start "
        "the nodes that are down (`amqbroker ctl cluster_status`), or remove those that will not "
        "return (`amqbroker ctl forget_cluster_node`)"
    ]
    for node in "ac":
        cluster.nodes[node].start()
    cluster.advance(3.0)
    assert replica_log_lines(cluster) == [
        "all queues led by this node have enough in-sync replicas and accept publishes"
    ]


def test_more_queues_depend_on_a_node_as_other_nodes_fail(cluster):
    assert dependent_queues(cluster, "b", can_change=True) == ["alone"]
    assert dependent_queues(cluster, "b", can_change=False) == ["alone", "m", "q1", "q2"]
    cluster.nodes["c"].stop()
    cluster.advance(5.0)
    assert dependent_queues(cluster, "a", can_change=True) == ["q1", "q2"]
    assert dependent_queues(cluster, "b", can_change=True) == ["alone", "q1", "q2"]
    cluster.nodes["a"].stop()
    cluster.advance(5.0)
    assert dependent_queues(cluster, "b", can_change=True) == ["alone", "m", "q1", "q2"]
