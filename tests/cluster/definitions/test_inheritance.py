"""A restarted node that wins an election deletes no other node's transient definitions."""

import pytest

from amqbroker.management.policies import set_policy
from tests.support.cluster.access import broker, channel
from tests.support.cluster.memory import MemoryCluster


def elect_restarted(cluster):
    """Restart the controller while only it can reach ZooKeeper."""
    cluster.without_register = {"b", "c"}
    cluster.nodes["a"].stop()
    cluster.nodes["a"].start()
    cluster.wake()
    cluster.advance(5.0)
    assert cluster.administered is broker(cluster, "a")
    cluster.without_register = set()
    cluster.advance(2.0)


@pytest.mark.parametrize(("names", "dial_s"), [("abc", 0.0), ("ab", 2.0)])
def test_an_exclusive_queue_keeps_its_exchange_binding_and_consumer(names, dial_s):
    cluster = MemoryCluster(names, front="b")
    cluster.dial_s = dial_s
    channel(cluster, "a").declare_queue("own")
    ch = channel(cluster, "b")
    ch.declare_exchange("events", "fanout")
    ch.declare_queue("q", exclusive=True)
    ch.bind("q", "events")
    ch.consume("q")
    elect_restarted(cluster)
    channel(cluster, "a").publish(b"event", exchange="events")
    assert ch.expect_delivery().body == b"event"
    assert not ch.queue_exists("own")


def test_the_nodes_that_left_last_keep_only_the_queues_that_nobody_has_served_since():
    cluster = MemoryCluster()
    ch = channel(cluster, "b")
    for name in ("bc", "abc"):
        definition = {"ha-mode": "nodes", "ha-params": [f"node-{each}" for each in name]}
        set_policy(cluster.administered, "/", name, f"^{name}$", definition)
        ch.declare_queue(name)
        ch.publish(b"job", key=name)
    cluster.advance(1.0)
    cluster.hung = {"b", "c"}
    cluster.advance(6.0)
    assert channel(cluster, "a").get_bodies("abc") == [b"job"]
    elect_restarted(cluster)
    assert channel(cluster, "a").get_bodies("bc") == [b"job"]
    assert not channel(cluster, "a").queue_exists("abc")


def test_an_offer_omits_the_unreplicated_queues_of_the_heir_and_of_unseen_nodes():
    cluster = MemoryCluster()
    for name in "abc":
        channel(cluster, name).declare_queue(f"on-{name}")
    offer = broker(cluster, "b").cluster.cluster.commits.log.offer("a", ["c"])
    assert [change.key[-4:] for change in offer] == [b"on-b"]


def test_a_node_that_left_earlier_keeps_its_queue_if_it_has_missed_no_change():
    cluster = MemoryCluster("abcd", front="a")
    definition = {"ha-mode": "nodes", "ha-params": ["node-b", "node-c"]}
    set_policy(cluster.administered, "/", "bc", "^q$", definition)
    ch = channel(cluster, "b")
    ch.declare_queue("q")
    ch.publish(b"job", key="q")
    cluster.advance(1.0)
    for hung in ("bc", "bcd"):
        cluster.hung = set(hung)
        cluster.advance(6.0)
    assert cluster.register.last_left == ["d"]
    cluster.nodes["d"].stop()
    cluster.nodes["d"].start()
    elect_restarted(cluster)
    assert channel(cluster, "a").get_bodies("q") == [b"job"]
