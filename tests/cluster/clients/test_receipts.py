"""Deliveries count against their leader's memory until the clients' node has received them."""

import pytest

from amqbroker.core.resources.output_budget import FREE_BYTES, PEER_DIVISOR, OutputShare
from tests.support.cluster.access import broker, channel
from tests.support.cluster.memory import MemoryCluster
from tests.support.node import items

LARGE = bytes(300_000)
LIMIT = 2 * len(LARGE)


@pytest.fixture
def remote():
    """A cluster in which node a leads the queue of five consumers on node b."""
    return add_consumers(MemoryCluster(), PEER_DIVISOR * LIMIT)


def add_consumers(cluster, limit_bytes):
    broker(cluster, "a").output_budgets.set_limit(limit_bytes, FREE_BYTES)
    cluster.publisher = channel(cluster, "a")
    cluster.publisher.declare_queue("q")
    cluster.consumers = [channel(cluster, "b") for _ in range(5)]
    for each in cluster.consumers:
        each.qos(1)
        each.consume("q")
    return cluster


def undelivered_of_five(cluster):
    for _ in cluster.consumers:
        cluster.publisher.publish(LARGE, key="q")
    cluster.advance(1.0)
    return cluster.publisher.declare_queue("q", passive=True).message_count


def test_a_leader_does_not_count_deliveries_that_have_reached_the_clients_node(remote):
    remote.nodes["b"].sockets_are_full = True
    assert undelivered_of_five(remote) == 0


@pytest.mark.parametrize("ends", ["shortage", "node"])
def test_a_node_without_memory_holds_back_only_its_own_deliveries(remote, ends):
    share = OutputShare(broker(remote, "b").output_budgets.clients)
    share.hold(share.budget.limit_bytes)
    assert undelivered_of_five(remote) == 3
    for name in "ac":
        assert channel(remote, name).get("q", no_ack=True).body == LARGE
    if ends == "node":
        remote.nodes["b"].stop()
    share.close()
    remote.advance(1.0)
    assert not broker(remote, "a").output_budgets.holds_back_deliveries()
    if ends == "shortage":
        assert sum(len(items(each)) for each in remote.consumers) == 3
