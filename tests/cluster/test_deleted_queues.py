"""Nodes retain no state for a deleted queue."""

from random import Random

import pytest

from amqbroker.management.policies import set_policy
from amqbroker.management.queue_settings import pause_queue
from amqbroker.queues.queue import Queue
from tests.support.cluster.access import broker, channel, queue
from tests.support.cluster.at_rest import reachable
from tests.support.cluster.memory import MemoryCluster
from tests.support.cluster.paging import without_memory
from tests.support.messages import PERSISTENT

QUORUM = {"x-queue-type": "quorum"}
KINDS = {"mirrored": (True, QUORUM), "durable": (True, {}), "transient": (False, {})}


def left_of(node, queue_id):
    """Where a node still has the queue: its object, or a table with its id."""
    found = []
    for thing, path in reachable(node):
        if isinstance(thing, Queue) and thing.id == queue_id:
            found.append(path)
        elif isinstance(thing, dict) and any(
            key == queue_id or (isinstance(key, tuple) and queue_id in key) for key in thing
        ):
            found.append(f"{path}, by its id")
    return found


def use(cluster, name, random):
    """Publish, consume and settle on all nodes; some clients keep messages. Returns the clients."""
    channels = [channel(cluster, node) for node in "abc"]
    for ch in channels:
        for number in range(9):
            ch.publish(b"%d" % number, key=name, properties=PERSISTENT)
        if random.random() < 0.5:
            ch.qos(2)
            ch.consume(name, "c")
            ch.ack(ch.expect_delivery().tag)
        elif (message := ch.get(name)) is not None:
            ch.nack(message.tag, requeue=random.random() < 0.5)
    return channels


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("seed", range(3))
def test_nothing_is_left(kind, seed):
    random = Random(seed)
    cluster = MemoryCluster()
    if seed == 1:
        without_memory(cluster)
    durable, arguments = KINDS[kind]
    ch = channel(cluster, "b")
    ch.declare_queue("q", durable=durable, arguments=arguments)
    cluster.advance(1.0)
    queue_id = queue(cluster, "a").id
    clients = use(cluster, "q", random)
    assert left_of(cluster.nodes["a"].node, queue_id)
    if kind == "mirrored":
        leader = random.choice("ab")
        for is_paused in (True, False):
            pause_queue(cluster.administered, "/", "q", is_paused)
            cluster.run()
        cluster.administered.cluster.handovers.move(queue(cluster, "a"), leader)
        if seed == 0:
            # It goes while its next leader waits for news of the clients of `c`.
            cluster.late = {("c", leader)}
            starting = broker(cluster, leader).cluster.new_leader.takeovers
            cluster.until(lambda: queue_id in starting)
        elif seed == 2:
            # Its mirrors know who is to lead it next.
            commits = broker(cluster, "c").cluster.cluster.commits
            cluster.until(lambda: commits.log.pending_entries)
        else:
            cluster.advance(1.0)
            clients += use(cluster, "q", random)
    administered = cluster.administered
    administered.delete_queue(
        administered.vhosts["/"], queue(cluster, administered.cluster.node_id)
    )
    cluster.advance(1.0)
    cluster.late = set()
    for client in clients:
        # A channel keeps what it used last.
        client.peer.close()
    cluster.advance(12.0)
    for name in "abc":
        assert left_of(cluster.nodes[name].node, queue_id) == []
        assert broker(cluster, name).memory.bytes == 0


def test_nothing_is_left_of_a_queue_whose_mirror_still_reads_what_it_has():
    """That led the queue alone once, and its segments have transient messages."""
    cluster = MemoryCluster()
    without_memory(cluster)
    ch = channel(cluster, "b")
    ch.declare_queue("q", durable=True)
    for number in range(20):
        properties = PERSISTENT if number % 3 else None
        ch.publish(b"%d" % number, key="q", properties=properties)
    set_policy(cluster.administered, "/", "ha", "^q", {"ha-mode": "all"})
    cluster.advance(1.0)
    queue_id = queue(cluster, "a").id
    node = cluster.nodes["b"]
    node.stop()
    cluster.advance(5.0)
    reads = []
    node._read = reads.append
    node.start()
    cluster.advance(3.0)
    assert reads
    ch = channel(cluster, "a")
    ch.delete_queue("q")
    ch.peer.close()
    cluster.advance(1.0)
    assert [left_of(each.node, queue_id) for each in cluster.up()] == [[], [], []]
