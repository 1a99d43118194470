"""Finding the queues that would be affected if a node stopped."""

import pytest

from amqbroker.cluster.replication.critical_queues import queues_depending_on_node
from amqbroker.management.policies import set_policy
from tests.support.cluster.access import broker, channel
from tests.support.cluster.memory import MemoryCluster
from tests.support.cluster.replicas import QUORUM


def endangered(cluster, *, can_change):
    """Return the names of the queues that depend on node `b`."""
    found = broker(cluster, "b")
    queues = queues_depending_on_node(found, found.cluster.nodes, can_change=can_change)
    return sorted(each.name for each in queues)


@pytest.mark.parametrize("dead", ["", "a"])
def test_queues_with_too_few_other_replicas_depend_on_a_node(dead):
    cluster = MemoryCluster()
    set_policy(cluster.administered, "/", "two", "^two", {"ha-mode": "exactly", "ha-params": 2})
    ch = channel(cluster, "b")
    for name in ("one", "two"):
        ch.declare_queue(name, durable=True)
    ch.declare_queue("transient")
    ch.declare_queue("exclusive", durable=True, exclusive=True)
    channel(cluster, "a").declare_queue("elsewhere", durable=True)
    ch.declare_queue("quorum", durable=True, arguments=QUORUM)
    cluster.advance(2.0)
    if dead:
        cluster.nodes[dead].stop()
        cluster.advance(2.0)
    assert endangered(cluster, can_change=False) == ["one", "quorum", "two"]
    assert endangered(cluster, can_change=True) == (["one", "quorum", "two"] if dead else ["one"])
