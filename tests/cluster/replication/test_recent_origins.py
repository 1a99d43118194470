"""A catch-up carries the origins of the messages that were in flight when a mirror was lost."""

from amqbroker.management.policies import set_policy
from tests.support.cluster.access import broker, channel
from tests.support.cluster.memory import MemoryCluster
from tests.support.cluster.replicas import bodies, declared
from tests.support.messages import PERSISTENT


def test_a_publish_that_reached_a_mirror_only_by_an_unfinished_catch_up_is_not_repeated():
    cluster = MemoryCluster()
    definition = {"ha-mode": "nodes", "ha-params": ["node-b", "node-c"]}
    set_policy(cluster.administered, "/", "ha", "^q", definition)
    channel(cluster, "b").declare_queue("q", durable=True)
    cluster.advance(1.0)
    ch = channel(cluster, "a")
    cluster.late = {("b", "c")}
    ch.publish(b"m", key="q", properties=PERSISTENT)
    cluster.cuts = {frozenset("bc")}
    cluster.run()
    assert (bodies(cluster, "b"), bodies(cluster, "c")) == ([b"m"], [])
    cluster.late, cluster.cuts, cluster.slow_disks = set(), set(), {"c"}
    cluster.advance(0.3)
    assert bodies(cluster, "c") == [b"m"]
    cluster.nodes["b"].stop()
    cluster.slow_disks = set()
    cluster.advance(5.0)
    assert ch.get_bodies("q") == [b"m"]


def test_origins_are_forgotten_once_the_mirrors_have_stored_their_messages():
    cluster = MemoryCluster()
    ch = declared(cluster, "b")
    origins = broker(cluster, "b").cluster.queue_leaders.recent_origins
    cluster.late = {("b", "c")}
    ch.publish(b"m", key="q", properties=PERSISTENT)
    assert not origins.is_empty()
    cluster.late = set()
    cluster.advance(0.5)
    assert origins.is_empty()
