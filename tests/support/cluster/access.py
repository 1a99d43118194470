"""Access to the channels, brokers and queues of a `MemoryCluster`, by node name."""

from tests.support.peer import Peer


def channel(cluster, name):
    peer = Peer(cluster.nodes[name].transport())
    peer.handshake()
    return peer.open_channel()


def broker(cluster, node):
    return cluster.nodes[node].node.broker


def queue(cluster, node, name="q"):
    """Return the queue object on the given node."""
    return broker(cluster, node).vhosts["/"].queues[name]
