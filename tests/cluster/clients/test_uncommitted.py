"""Definition changes that were uncommitted when their controller was replaced."""

import pytest
from pamqp.commands import Basic, Connection, Queue

from tests.support.cluster import at_rest
from tests.support.cluster.access import broker, channel
from tests.support.cluster.memory import MemoryCluster


def replace_controller(cluster):
    """Make `b` the controller. It has received all changes from `a`."""
    members = cluster.register.members
    cluster.register = cluster.register.next(members, "b", cluster.nodes["b"].life)
    for each in cluster.up():
        each.node.cluster.election.request_register_read()
    cluster.run()
    cluster.late = set()
    cluster.advance(3.0)


@pytest.mark.parametrize("node", ["a", "c"])
def test_a_replaced_controller_does_not_acknowledge_uncommitted_changes(node):
    """A client of the old controller is disconnected.

    A client of another node gets its reply from the new controller.
    """
    cluster = MemoryCluster()
    others = broker(cluster, "a").cluster
    assert others.is_controller()
    ch = channel(cluster, node)
    cluster.late = {("b", "a")}
    ch.send(Queue.Declare(queue="new", durable=True))
    cluster.run()
    position = broker(cluster, "a").journal.position
    replace_controller(cluster)
    # Administrative commands look up their outcome by journal position.
    assert others.why_abandoned(position)
    assert not others.why_abandoned(broker(cluster, "a").journal.position + 1)
    if node == "c":
        ch.expect(Queue.DeclareOk)
    else:
        close = ch.peer.expect(Connection.Close)
        assert close.reply_text.startswith("CONNECTION_FORCED - another node became the controller")
    at_rest.check_nothing_is_under_way(cluster)


def test_an_uncommitted_exclusive_queue_is_deleted_after_a_controller_change():
    cluster = MemoryCluster()
    cluster.late = {("b", "a")}
    channel(cluster, "a").send(Queue.Declare(queue="own", exclusive=True))
    cluster.run()
    replace_controller(cluster)
    assert not any("own" in broker(cluster, node).vhosts["/"].queues for node in "abc")


def test_a_command_in_flight_is_executed_after_its_proxy_is_aborted():
    """The command must be retried although neither the leader nor the controller changes."""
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
def test_a_client_is_disconnected_if_its_proxy_loses_a_consumer_or_delivery(consumes):
    """The controller is replaced, but the old controller's node still leads the queue."""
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
