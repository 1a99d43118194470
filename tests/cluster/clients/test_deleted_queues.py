"""Publishes that are in flight while their queue is deleted."""

import pytest
from pamqp.commands import Basic, Channel, Connection, Queue

from amqbroker.management import actions
from amqbroker.management.errors import ManagementError
from amqbroker.queues.statistics import reasons
from tests.support.cluster import at_rest
from tests.support.cluster.access import broker, channel, queue
from tests.support.cluster.memory import MemoryCluster
from tests.support.cluster.replicas import QUORUM
from tests.support.messages import PERSISTENT

every_queue_kind = pytest.mark.parametrize(
    ("durable", "arguments"), [(True, QUORUM), (True, {}), (False, {})]
)


def declare_on(cluster, node, durable=True, arguments=QUORUM):
    """Declare the queue `q` with `node` as its leader, and return the declaring channel."""
    ch = channel(cluster, node)
    ch.declare_queue("q", durable=durable, arguments=arguments)
    cluster.advance(1.0)
    assert queue(cluster, "a").leader == node
    return ch


def publisher_on(cluster, node):
    ch = channel(cluster, node)
    ch.confirm()
    return ch


def total(cluster, reason):
    return sum(node.node.broker.context.ledger.totals.count(reason) for node in cluster.up())


@every_queue_kind
@pytest.mark.parametrize("node", "bc")
def test_a_queue_refuses_publishes_between_the_if_empty_check_and_deletion(
    durable, arguments, node
):
    cluster = MemoryCluster()
    deleter, publisher = declare_on(cluster, "b", durable, arguments), publisher_on(cluster, node)
    cluster.late = {("b", "a")}
    deleter.send(Queue.Delete(queue="q", if_empty=True))
    cluster.run()
    # The second publish follows a delivery pass, which must not reopen the queue.
    for body in (b"late", b"later"):
        publisher.publish(body, key="q", properties=PERSISTENT)
        cluster.run()
    cluster.late = set()
    cluster.advance(1.0)
    assert deleter.expect(Queue.DeleteOk).message_count == 0
    publisher.expect(Basic.Nack)
    assert (total(cluster, reasons.REFUSED), total(cluster, reasons.QUEUE_DELETED)) == (2, 0)
    at_rest.check_nothing_is_under_way(cluster)


@every_queue_kind
@pytest.mark.parametrize("if_empty", [True, False])
def test_a_publish_that_arrives_after_the_deletion_is_counted_in_the_ledger(
    durable, arguments, if_empty
):
    cluster = MemoryCluster()
    deleter, publisher = declare_on(cluster, "b", durable, arguments), publisher_on(cluster, "c")
    cluster.late = {("c", "b")}
    publisher.publish(b"late", key="q", properties=PERSISTENT)
    deleter.send(Queue.Delete(queue="q", if_empty=if_empty))
    cluster.until(lambda: "q" not in broker(cluster, "b").vhosts["/"].queues)
    cluster.late = set()
    cluster.advance(1.0)
    publisher.expect(Basic.Nack if if_empty else Basic.Ack)
    assert total(cluster, reasons.REFUSED if if_empty else reasons.QUEUE_DELETED) == 1


def test_a_buffered_publish_is_nacked_when_its_unavailable_queue_is_deleted():
    cluster = MemoryCluster()
    declare_on(cluster, "b", arguments={})
    publisher = publisher_on(cluster, "c")
    cluster.nodes["b"].stop()
    publisher.publish(b"waiting", key="q", properties=PERSISTENT)
    cluster.advance(0.5)
    actions.delete_queue(broker(cluster, "a"), "/", "q")
    cluster.advance(10.0)
    publisher.expect(Basic.Nack)


@pytest.mark.parametrize("node", "bc")
def test_a_conditional_deletion_is_cancelled_when_the_queue_gets_a_new_leader(node):
    cluster = MemoryCluster()
    declare_on(cluster, "b")
    deleter, publisher = channel(cluster, node), publisher_on(cluster, "a")
    controller = broker(cluster, "a").cluster
    cluster.late = {("b", "a")}
    deleter.send(Queue.Delete(queue="q", if_empty=True))
    cluster.until(lambda: queue(cluster, "b").is_closed)
    old = queue(cluster, "a").placement
    new = old.next_version(old.in_sync, old.replicas, "a", controller.incarnation)
    controller.placements.propose(queue(cluster, "a"), new)
    cluster.late = set()
    cluster.until(lambda: queue(cluster, "a").leader == "a")
    publisher.publish(b"kept", key="q", properties=PERSISTENT)
    cluster.advance(2.0)
    publisher.expect(Basic.Ack)
    assert not queue(cluster, "b").is_closed
    if node == "b":
        assert "new leader" in deleter.peer.expect(Connection.Close).reply_text
    else:
        assert "not empty" in deleter.expect(Channel.Close).reply_text
    assert publisher.get_bodies("q") == [b"kept"]


def test_a_mirror_refuses_a_purge_and_an_if_empty_deletion():
    cluster = MemoryCluster()
    declare_on(cluster, "b").publish(b"kept", key="q", properties=PERSISTENT)
    cluster.advance(1.0)
    with pytest.raises(ManagementError, match="try again"):
        actions.delete_queue(broker(cluster, "a"), "/", "q", if_empty=True)
    with pytest.raises(ManagementError, match="try again"):
        actions.purge_queue(broker(cluster, "a"), "/", "q")
