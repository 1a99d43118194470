"""Outboxes: queues whose home is another cluster. tests/transfer/federation tests their links."""

import pytest
from pamqp.commands import Basic

from amqbroker.core.homes import home_of
from amqbroker.management.parameters import set_global_parameter
from amqbroker.management.policies import set_policy
from tests.cluster.nodes import MemoryCluster
from tests.cluster.test_sessions import channel
from tests.core.house import core

REFUSED = "ACCESS_REFUSED - queue 'q' in vhost '/' "


def set_homes(broker, homes):
    """Name the cluster `east`, and give all queues these homes."""
    set_global_parameter(broker, "cluster_name", "east")
    set_policy(broker, "/", "homes", "", {"partition-homes": homes})


def test_partitions_take_turns_and_other_queues_belong_to_the_first_cluster(house, ch):
    ch.declare_exchange("p", "x-consistent-hash", arguments={"x-partitions": 3})
    ch.declare_queue("q-1")
    set_homes(core(house.node), ["east", "west"])
    homes = {name: home_of(queue) for name, queue in house.vhost().queues.items()}
    assert homes == {"p-0": "east", "p-1": "west", "p-2": "east", "q-1": "east"}


@pytest.mark.parametrize("method", [Basic.Consume(queue="q"), Basic.Get(queue="q")])
def test_an_outbox_refuses_clients_and_names_the_home(house, ch, method):
    ch.declare_queue("q")
    set_homes(core(house.node), "west")
    ch.fails(method, 403, REFUSED + "is an outbox: consume in its home cluster 'west'")


@pytest.mark.parametrize(
    ("homes", "claimed", "actual"),
    [
        ("north", "west", "its home is 'north'"),
        ("east", "west", "its home is 'east'"),
        ("east", "east", "its home is 'east'"),
        (None, "west", "it has no partition-homes policy"),
    ],
)
def test_only_an_outbox_admits_a_link_and_only_that_of_its_home(house, ch, homes, claimed, actual):
    ch.declare_queue("q")
    set_global_parameter(core(house.node), "cluster_name", "east")
    if homes:
        set_homes(core(house.node), homes)
    ch.fails(
        Basic.Consume(queue="q", arguments={"x-home-cluster": claimed}),
        403,
        REFUSED + f"is not an outbox for cluster '{claimed}': in cluster 'east', {actual}",
    )


def test_a_new_home_cancels_consumers_but_accepts_their_acks(house, ch):
    ch.declare_queue("q")
    for tag in ("first", "second"):
        ch.consume("q", tag)
    ch.publish(key="q")
    delivery = ch.expect_delivery()
    set_homes(core(house.node), "west")
    assert [ch.expect(Basic.Cancel).consumer_tag for _ in range(2)] == ["first", "second"]
    ch.ack(delivery.method.delivery_tag)
    ch.consume("q", "link", arguments={"x-home-cluster": "west"})
    assert house.queue("q").unacked_count == 0
    set_homes(core(house.node), "north")
    assert ch.expect(Basic.Cancel).consumer_tag == "link"


@pytest.mark.parametrize("has_leader", [True, False])
def test_consumers_on_other_nodes_are_cancelled_too(has_leader):
    cluster = MemoryCluster()
    channel(cluster, "b").declare_queue("q", durable=True, arguments={"x-queue-type": "quorum"})
    consumers = [channel(cluster, node) for node in "ac"]
    for ch in consumers:
        ch.consume("q", "worker")
    if not has_leader:
        cluster.nodes["b"].stop()
    set_homes(cluster.administered, "west")
    cluster.advance(10.0)
    for ch in consumers:
        assert ch.expect(Basic.Cancel).consumer_tag == "worker"
