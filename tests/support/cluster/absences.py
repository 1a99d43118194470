"""Silences a node of a `MemoryCluster`, and ends the cluster's wait for it."""

from msgspec.structs import replace

from amqbroker.cluster.membership.election import FAILURE_TIMEOUT_S
from amqbroker.config.model import Cluster
from tests.support.peer import Message

TIMEOUT_S = Cluster().absence_timeout_s
# The time after which the other nodes have stopped waiting for a silent one.
DEADLINE_S = TIMEOUT_S + 2 * FAILURE_TIMEOUT_S


def pause(cluster, nodes="b", seconds=4.0):
    cluster.hung = set(nodes)
    cluster.advance(seconds)


def wake(cluster):
    cluster.wake()
    cluster.advance(1.5)


def declare_dead(cluster, node="b"):
    """End the wait for a removed node, which is quicker than simulating the deadline."""
    assert node not in cluster.register.members
    cluster.administered.cluster.declare_dead(node)
    cluster.advance(0.5)


def set_timeout(broker, seconds):
    """Change a node's `cluster.absence_timeout_s`, as a reload does."""
    settings = replace(broker.config.cluster, absence_timeout_s=seconds)
    broker.config = replace(broker.config, cluster=settings)


def seen(ch):
    """Return the unread bodies, reply codes of closes, and types of other methods."""
    return [
        item.body if isinstance(item, Message) else getattr(item, "reply_code", type(item))
        for _, item in ch.peer.waiting()
    ]
