"""The output of all receivers together is bounded. These nodes have no spool."""

import pytest
from pamqp.commands import Basic

from amqbroker.core.resources.output_budget import FREE_BYTES, PEER_DIVISOR, OutputShare
from tests.support.cluster.access import broker, channel
from tests.support.cluster.memory import MemoryCluster
from tests.support.node import MemoryNode, items

LARGE = bytes(300_000)
LIMIT = 2 * len(LARGE)


def stall(node, ch):
    """Act as the I/O layer does when a socket has not accepted a large delivery."""
    client = node.core_client(ch.peer)
    client.set_unsent(len(LARGE))
    return client


@pytest.fixture
def full():
    """A node on which two stalled clients have used up the budget."""
    node = MemoryNode()
    node.broker.output_budgets.set_limit(LIMIT, FREE_BYTES)
    node.publisher = node.channel()
    node.channels = [node.channel(), node.channel()]
    node.stalled = [stall(node, each) for each in node.channels]
    return node


def ask(node, kind, body):
    """Publish a message, and return the channel of a new client that has asked for it."""
    ch, is_stream = node.channel(), kind == "stream"
    ch.declare_queue("q", durable=True, arguments={"x-queue-type": "stream"} if is_stream else {})
    ch.qos(1)
    if kind != "get":
        ch.consume("q")
    node.publisher.publish(body, key="q")
    node.run()
    if kind == "get":
        ch.send(Basic.Get(queue="q"))
    return ch


@pytest.mark.parametrize("kind", ["consume", "get", "stream"])
@pytest.mark.parametrize("relief", ["reads", "disconnects"])
def test_a_large_message_waits_until_there_is_room(full, kind, relief):
    ch = ask(full, kind, LARGE)
    assert items(ch) == []
    if relief == "reads":
        full.stalled[0].set_unsent(0)
    else:
        full.channels[0].peer.drop()
    full.run()
    assert [each.body for each in items(ch)] == [LARGE]


@pytest.mark.parametrize("kind", ["consume", "get", "stream"])
def test_a_small_message_does_not_wait(full, kind):
    assert [each.body for each in items(ask(full, kind, b"small"))] == [b"small"]


@pytest.mark.parametrize("method", [Basic.Consume(queue="q", nowait=True), Basic.Get(queue="q")])
def test_a_client_gets_no_message_until_its_spooled_output_is_sent(node, ch, method):
    ch.declare_queue("q")
    ch.fill("q", b"m")
    client = node.core_client(ch.peer)
    client.set_backed_up(True)
    ch.send(method)
    node.advance(1.0)
    assert items(ch) == []
    client.set_backed_up(False)
    node.run()
    assert [each.body for each in items(ch)] == [b"m"]


@pytest.fixture
def remote():
    """A cluster in which node a leads the queue of five consumers on node b."""
    cluster = MemoryCluster()
    broker(cluster, "a").output_budgets.set_limit(PEER_DIVISOR * LIMIT, FREE_BYTES)
    cluster.publisher = channel(cluster, "a")
    cluster.publisher.declare_queue("q")
    cluster.consumers = [channel(cluster, "b") for _ in range(5)]
    for each in cluster.consumers:
        each.qos(1)
        each.consume("q")
    return cluster


def undelivered_of_five(cluster):
    for _ in cluster.consumers:
        cluster.publisher.publish(LARGE, key="q")
    cluster.advance(1.0)
    return cluster.publisher.declare_queue("q", passive=True).message_count


def test_a_leader_does_not_count_deliveries_that_have_reached_the_clients_node(remote):
    remote.nodes["b"].sockets_are_full = True
    assert undelivered_of_five(remote) == 0


@pytest.mark.parametrize("ends", ["shortage", "node"])
def test_a_node_without_memory_holds_back_only_its_own_deliveries(remote, ends):
    share = OutputShare(broker(remote, "b").output_budgets.clients)
    share.hold(share.budget.limit_bytes)
    assert undelivered_of_five(remote) == 3
    for name in "ac":
        assert channel(remote, name).get("q", no_ack=True).body == LARGE
    if ends == "node":
        remote.nodes["b"].stop()
    share.close()
    remote.advance(1.0)
    assert not broker(remote, "a").output_budgets.holds_back_deliveries()
    if ends == "shortage":
        assert sum(len(items(each)) for each in remote.consumers) == 3
