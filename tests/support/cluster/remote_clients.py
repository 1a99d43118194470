"""Clients of a `MemoryCluster` that use queues led by other nodes."""

from amqbroker.management.policies import set_policy
from tests.support.cluster.access import channel
from tests.support.cluster.memory import MemoryCluster
from tests.support.messages import PERSISTENT


def consuming():
    """Return a cluster, a channel on `c`, and the tag of an unacked delivery on that channel.

    The queue has replicas on `a` and `b`, and `b` leads it.
    """
    cluster = MemoryCluster()
    definition = {"ha-mode": "nodes", "ha-params": ["node-a", "node-b"]}
    set_policy(cluster.administered, "/", "ha", "^q", definition)
    channel(cluster, "b").declare_queue("q", durable=True)
    cluster.advance(1.0)
    ch = channel(cluster, "c")
    ch.fill("q", b"m")
    return cluster, ch, ch.must_get("q").tag


def confirming(cluster, node="c"):
    ch = channel(cluster, node)
    ch.confirm()
    return ch


def publish(ch, key, body=b"m"):
    ch.publish(body, key=key, properties=PERSISTENT)


def answers(ch):
    """Return the confirms since the last call, such as ("Ack", 1) or ("Ack", 3, "multiple")."""
    items = [item for _, item in ch.peer.waiting()]
    ch.peer._inbox.clear()
    return [
        (type(item).__name__, item.delivery_tag, *["multiple"] * bool(item.multiple))
        for item in items
    ]


def cluster_with_queues():
    """Return a cluster in which `a` leads the queue `in`, and `b` the queue `out`."""
    cluster = MemoryCluster()
    channel(cluster, "a").declare_queue("in", durable=True)
    channel(cluster, "b").declare_queue("out", durable=True)
    cluster.advance(3.0)
    return cluster
