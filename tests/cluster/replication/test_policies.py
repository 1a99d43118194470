"""The choice of the node that leads a new queue, and of the number of its replicas."""

import pytest

from amqbroker.management.policies import set_policy
from tests.support.cluster.access import broker, channel, queue
from tests.support.cluster.memory import MemoryCluster

BALANCED = {"x-queue-type": "quorum", "x-queue-leader-locator": "balanced"}
FEWEST = {"x-queue-master-locator": "min-masters"}
ANY = {"x-queue-master-locator": "random"}


@pytest.fixture
def cluster():
    """Three nodes, none of which is draining."""
    cluster = MemoryCluster()
    broker(cluster, "c").cluster.is_draining = False
    cluster.advance(0.5)
    return cluster


def leaders(cluster, arguments, count=6, name="q"):
    """Declare queues through node `b`, and return their leaders."""
    ch = channel(cluster, "b")
    names = [f"{name}{number}" for number in range(count)]
    for each in names:
        ch.declare_queue(each, durable=True, arguments=arguments)
    return "".join(queue(cluster, "a", each).leader for each in names)


def test_a_new_queue_is_led_by_the_declaring_node_by_default(cluster):
    assert leaders(cluster, {}) == "bbbbbb"
    assert leaders(cluster, {"x-queue-type": "quorum"}, name="r") == "bbbbbb"


@pytest.mark.parametrize("arguments", [BALANCED, FEWEST, {"x-queue-leader-locator": "balanced"}])
def test_locator_picks_the_node_with_fewest_leaders(cluster, arguments):
    found = leaders(cluster, arguments)
    assert sorted(found) == list("aabbcc")
    # The client's node wins a tie.
    assert found[0] == "b"


@pytest.mark.long
def test_random_locator_derives_the_leader_from_the_name(cluster):
    found = leaders(cluster, ANY, 20)
    assert set(found) == set("abc")
    assert leaders(MemoryCluster(front="c"), ANY, 20).count("c") == 0
    ch = channel(cluster, "a")
    for number in range(20):
        ch.delete_queue(f"q{number}")
    assert leaders(cluster, ANY, 20) == found


def test_the_queues_of_a_dead_node_are_spread_over_the_others(cluster):
    assert leaders(cluster, {"x-queue-type": "quorum"}) == "bbbbbb"
    cluster.advance(2.0)
    cluster.nodes["b"].stop()
    cluster.advance(5.0)
    queues = broker(cluster, "a").queues_by_id.values()
    assert sorted(each.leader for each in queues) == list("aaaccc")
    for node in "ac":
        status = broker(cluster, "ca"["ac".index(node)]).cluster.statuses.status_of(node)
        # Every queue lacks its replica on the failed node.
        assert (status.leader_count, status.under_replicated_count) == (3, 3)


def test_policies_can_set_the_leader_locator(cluster):
    administered = cluster.administered
    set_policy(administered, "/", "classic", "^m", {"queue-master-locator": "min-masters"})
    set_policy(administered, "/", "quorum", "^l", {"queue-leader-locator": "random"})
    assert sorted(leaders(cluster, {}, name="m")) == list("aabbcc")
    arguments = {"x-queue-type": "quorum", "x-queue-leader-locator": "client-local"}
    assert sorted(leaders(cluster, arguments, name="l")) == list("aabbcc")
    assert leaders(cluster, {"x-queue-master-locator": "client-local"}, 2, "m-own") == "bb"


def test_a_nodes_policy_restricts_the_leader_to_the_named_nodes(cluster):
    definition = {"ha-mode": "nodes", "ha-params": ["rabbit@node-c", "node-a"]}
    set_policy(cluster.administered, "/", "ha", "^q", definition)
    assert set(leaders(cluster, {})) <= set("ac")


def test_stopped_and_draining_nodes_lead_no_new_queues(cluster):
    cluster.nodes["c"].stop()
    cluster.advance(5.0)
    broker(cluster, "a").cluster.is_draining = True
    cluster.advance(0.5)
    assert leaders(cluster, FEWEST) == "bbbbbb"


@pytest.mark.parametrize("durable", [True, False])
def test_the_leaders_of_durable_partitions_are_assigned_round_robin(cluster, durable):
    ch = channel(cluster, "b")
    ch.declare_exchange("x", "x-consistent-hash", durable=durable, arguments={"x-partitions": 6})
    found = "".join(queue(cluster, "b", f"x-{number}").leader for number in range(6))
    if durable:
        assert found in "abcabcabc"
        ch.confirm()
        for number in range(30):
            ch.publish(exchange="x", key=f"{number}")
        ch.expect_confirms(30)
        assert sum(len(ch.get_bodies(f"x-{number}")) for number in range(6)) == 30
    else:
        assert len(set(found)) == 1


@pytest.mark.parametrize(
    ("kind", "argument"),
    [("stream", "x-initial-cluster-size"), ("quorum", "x-quorum-initial-group-size")],
)
def test_the_initial_size_sets_the_number_of_replicas(cluster, kind, argument):
    for size in (2, 3):
        name, arguments = f"q{size}", {"x-queue-type": kind, argument: size}
        channel(cluster, "a").declare_queue(name, durable=True, arguments=arguments)
        assert len(queue(cluster, "a", name).placement.replicas) == size
