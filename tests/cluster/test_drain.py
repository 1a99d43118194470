"""A drain moves only the leaders of draining nodes, and never onto a draining node."""

import pytest

from tests.support.cluster.access import broker, queue
from tests.support.cluster.replicas import declared


def lead(cluster, nodes):
    """Declare one queue on each of these nodes, while no node is draining."""
    broker(cluster, "c").cluster.is_draining = False
    cluster.advance(0.5)
    for number, node in enumerate(nodes):
        declared(cluster, node, f"q{number}")
    cluster.advance(0.5)
    assert leaders(cluster, len(nodes)) == nodes


def leaders(cluster, count):
    return "".join(queue(cluster, "a", f"q{number}").leader for number in range(count))


def drain(cluster, node):
    """Start a drain as the command does, without any passage of time."""
    gateway = broker(cluster, node).cluster
    gateway.is_draining = True
    gateway.broadcast_status()
    cluster.run()
    return cluster.administered.cluster.handovers.rebalance(only_draining=True)


@pytest.mark.parametrize(("before", "node"), [("bbbbbba", "a"), ("aaaaaab", "b")])
@pytest.mark.essential
def test_a_drain_moves_only_the_leaders_of_its_node(cluster, before, node):
    lead(cluster, before)
    assert drain(cluster, node) == 1
    cluster.advance(2.0)
    assert leaders(cluster, 7) == before[:6] + "c"


@pytest.mark.parametrize("before", ["aaaa", "bbbb", "abca"])
@pytest.mark.parametrize("order", ["ab", "ba"])
def test_two_quick_drains_leave_all_leaders_on_the_third_node(cluster, before, order):
    lead(cluster, before)
    for node in order:
        drain(cluster, node)
    cluster.advance(2.0)
    assert leaders(cluster, 4) == "cccc"


def test_a_queue_stays_if_all_nodes_begin_to_drain_during_its_handover(cluster):
    lead(cluster, "b")
    for node in "bac":
        drain(cluster, node)
    cluster.advance(2.0)
    assert leaders(cluster, 1) == "b"
