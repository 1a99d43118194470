"""Declares and inspects the replicated queues of a `MemoryCluster`."""

from tests.support.cluster.access import channel, queue

QUORUM = {"x-queue-type": "quorum"}


def declared(cluster, node, name="q", **arguments):
    """Declare a quorum queue that `node` leads, and return the declaring channel."""
    ch = channel(cluster, node)
    ch.declare_queue(name, durable=True, arguments=QUORUM | arguments)
    cluster.advance(1.0)
    return ch


def in_sync(cluster, node="a", name="q"):
    return "".join(sorted(queue(cluster, node, name).placement.in_sync))


def complete_replicas(cluster, placement):
    """Return the in-sync replicas, apart from one of three or more that the register excuses."""
    entries = {} if cluster.register is None else cluster.register.bypasses
    bypassed = entries.get((placement.leader, placement.incarnation))
    return set(placement.in_sync) - ({bypassed} if len(placement.in_sync) >= 3 else set())


def bodies(cluster, node, name="q"):
    """Return the message bodies in a node's replica of a queue, in index order."""
    replica = queue(cluster, node, name).line.log.observer
    found = {} if replica is None else replica.entries
    return [found[index].message.body for index in sorted(found)]


def kill_leader(cluster):
    name = queue(cluster, cluster.up()[0].name).leader
    cluster.nodes[name].stop()
    cluster.advance(8.0)
    return name
