"""Definition changes that were uncommitted when their controller was replaced."""

import pytest
from pamqp.commands import Basic, Connection, Queue

from tests.support.cluster import at_rest
from tests.support.cluster.access import broker, channel
from tests.support.cluster.memory import MemoryCluster


def replace_controller(cluster):
    """Let `b` decide from now on, which has all that `a` has told."""
    members = cluster.register.members
    cluster.register = cluster.register.next(members, "b", cluster.nodes["b"].life)
    for each in cluster.up():
        each.node.cluster.election.request_register_read()
    cluster.run()
    cluster.late = set()
    cluster.advance(3.0)


@pytest.mark.parametrize("node", ["a", "c"])
def test_replaced_controller_acknowledges_no_changes(node):
    """A client of its own is closed. One of another node gets its answer from the next one."""
    cluster = MemoryCluster()
    others = broker(cluster, "a").cluster
    assert others.is_controller()
    ch = channel(cluster, node)
    cluster.late = {("b", "a")}
    ch.send(Queue.Declare(queue="new", durable=True))
    cluster.run()
    position = broker(cluster, "a").journal.position
    replace_controller(cluster)
    # Administrators ask for a position.
    assert others.why_abandoned(position)
    assert not others.why_abandoned(broker(cluster, "a").journal.position + 1)
    if node == "c":
        ch.expect(Queue.DeclareOk)
    else:
        close = ch.peer.expect(Connection.Close)
        assert close.reply_text.startswith("CONNECTION_FORCED - another node became the controller")
    at_rest.check_nothing_is_under_way(cluster)


def test_an_exclusive_queue_ends_though_its_client_was_closed_before_it_was_certain():
    cluster = MemoryCluster()
    cluster.late = {("b", "a")}
    channel(cluster, "a").send(Queue.Declare(queue="own", exclusive=True))
    cluster.run()
    replace_controller(cluster)
    assert not any("own" in broker(cluster, node).vhosts["/"].queues for node in "abc")


def test_a_command_is_carried_out_though_its_node_has_ended_the_session():
    """Nothing else changes in the cluster."""
    cluster = MemoryCluster()
    leading = broker(cluster, "b")
    channel(cluster, "b").declare_queue("q", durable=True)
    ch = channel(cluster, "c")
    ch.fill("q", b"1", b"2")
    ch.must_get("q", no_ack=True)
    cluster.late = {("c", "b")}
    ch.send(Basic.Get(queue="q", no_ack=True))
    proxy = next(client for client in leading.clients.values() if client.proxy_for)
    leading.cluster.sessions.abort_proxy(proxy)
    assert proxy not in leading.clients.values()
    cluster.run()
    cluster.late = set()
    cluster.advance(0.5)
    assert [item.body for _, item in ch.peer.waiting()] == [b"2"]


@pytest.mark.parametrize("consumes", [False, True])
def test_a_client_does_not_silently_lose_its_consumer_or_message_with_its_proxy(consumes):
    """The replaced controller still leads the queue."""
    cluster = MemoryCluster()
    leading, ch = channel(cluster, "a"), channel(cluster, "c")
    leading.declare_queue("q", durable=True, arguments={"x-queue-type": "quorum"})
    if consumes:
        ch.consume("q")
    else:
        leading.publish(b"m", key="q")
        ch.must_get("q")
    cluster.late = {("b", "a")}
    ch.send(Queue.Declare(queue="new", durable=True))
    cluster.run()
    replace_controller(cluster)
    close = ch.peer.expect(Connection.Close)
    assert close.reply_text.startswith("CONNECTION_FORCED - another node became the controller")
    ch.peer.drop()
    cluster.advance(0.5)
    assert not any(client.proxy_for for client in broker(cluster, "a").clients.values())
    at_rest.check_nothing_is_under_way(cluster)
