"""Scripted runs that check which confirms a slow disk may delay."""

from pamqp.commands import Basic, Queue

from amqbroker.cluster.clients.outgoing import BUFFERED_BYTES_MAX
from amqbroker.management.policies import set_policy
from tests.support.cluster.access import channel, queue
from tests.support.cluster.memory import MemoryCluster
from tests.support.cluster.replicas import declared
from tests.support.cluster.slow_disk import slow_down
from tests.support.messages import PERSISTENT
from tests.support.node import items


def place(cluster, name, nodes):
    names = [f"node-{node}" for node in nodes]
    set_policy(
        cluster.administered, "/", name, f"^{name}$", {"ha-mode": "nodes", "ha-params": names}
    )


def confirming(cluster, node):
    ch = channel(cluster, node)
    ch.confirm()
    return ch


def confirmed(ch):
    """Return the sequence numbers of the new confirms, asserting that none has `multiple` set."""
    found = items(ch)
    assert all(isinstance(each, Basic.Ack) and not each.multiple for each in found), found
    return [each.delivery_tag for each in found]


def with_queues():
    """Return a cluster whose nodes `a` and `b` each lead three queues.

    One queue needs a mirror on `c`, one is replicated on `a` and `b` only, and one is unreplicated.
    """
    cluster = MemoryCluster()
    set_policy(cluster.administered, "/", "all", "^needs", {"min-in-sync": 3})
    for node in "ab":
        place(cluster, f"mirrored {node}", "ab")
        declared(cluster, node, f"needs c {node}")
        for name in (f"mirrored {node}", f"alone {node}"):
            channel(cluster, node).declare_queue(name, durable=True)
            assert queue(cluster, node, name).leader == node
    cluster.advance(1.0)
    return cluster


def stall(cluster):
    """Stall the disk of `c` under a publish through each leader, and return their two channels.

    Enough time passes for the cluster to notice the slow disk.
    """
    channels = [confirming(cluster, node) for node in "ab"]
    cluster.slow_disks = {"c"}
    for ch, node in zip(channels, "ab", strict=True):
        ch.publish(b"stalled", key=f"needs c {node}", properties=PERSISTENT)
    cluster.advance(0.8)
    return channels


def blocked_event_loop(cluster, name):
    ch, other = confirming(cluster, "a"), confirming(cluster, "b")
    cluster.hung = {"c"}
    for node in "ab":
        other.publish(b"stalled", key=f"needs c {node}", properties=PERSISTENT)
    ch.publish(b"m", key=name, properties=PERSISTENT)
    cluster.advance(0.95)
    assert (confirmed(ch), confirmed(other)) == ([1], [])


def publish_during_declaration():
    cluster = with_queues()
    ch, other = confirming(cluster, "a"), channel(cluster, "a")
    stall(cluster)
    other.send(Queue.Declare(queue="new", durable=True))
    ch.publish(b"m", key="new", properties=PERSISTENT)
    cluster.advance(0.3)
    assert confirmed(ch) == [], "confirmed in a queue whose declaration may be lost"
    cluster.slow_disks = set()
    cluster.run()
    assert confirmed(ch) == [1]


def publish_overtakes_declaration():
    cluster = MemoryCluster()
    place(cluster, "new", "b")
    ch, other = confirming(cluster, "a"), channel(cluster, "a")
    cluster.slow_disks = {"c"}
    other.send(Queue.Declare(queue="new", durable=True))
    ch.publish(b"m", key="new", properties=PERSISTENT)
    cluster.advance(0.3)
    cluster.slow_disks = set()
    cluster.advance(0.5)
    assert confirmed(ch) == [1]
    assert ch.get_bodies("new") == [b"m"], "confirmed and lost"


def selective_backpressure():
    cluster = with_queues()
    flood, ch = channel(cluster, "a"), confirming(cluster, "a")
    slow_down(cluster.nodes["c"], 2.9)
    flood.publish(b"m", key="needs c a", properties=PERSISTENT)
    cluster.advance(0.8)
    for number in range(1, 11):
        flood.publish(bytes(BUFFERED_BYTES_MAX // 8), key="needs c a", properties=PERSISTENT)
        cluster.advance(0.15)
        ch.publish(b"m", key="alone a", properties=PERSISTENT)
        assert confirmed(ch) == [number], "an unrelated publisher is paused"
    assert queue(cluster, "a", "needs c a").ready_count() < 8
    cluster.advance(12.0)
    assert queue(cluster, "a", "needs c a").ready_count() == 11
