"""Deleting an empty queue, or a partitioned exchange, destroys no message on any node."""

import pytest
from pamqp.commands import Exchange, Queue

from amqbroker.management.actions import delete_queue
from amqbroker.management.errors import ManagementError
from tests.support.cluster.access import broker, channel, queue
from tests.support.messages import PERSISTENT

IF_EMPTY = Queue.Delete(queue="q", if_empty=True)
DELETE_EXCHANGE = Exchange.Delete(exchange="orders")


@pytest.mark.parametrize("worker_node", "ab")
@pytest.mark.parametrize("deleting_node", "abc")
def test_if_empty_counts_a_message_that_another_channel_holds(cluster, worker_node, deleting_node):
    channel(cluster, "a").declare_queue("q", durable=True)
    worker = channel(cluster, worker_node)
    worker.fill("q", b"job", properties=PERSISTENT)
    job = worker.must_get("q")
    deleter = channel(cluster, deleting_node)
    deleter.fails(IF_EMPTY, 406, "PRECONDITION_FAILED - queue 'q' in vhost '/' not empty")
    with pytest.raises(ManagementError, match="is not empty"):
        delete_queue(broker(cluster, "a"), "/", "q", if_empty=True)
    worker.ack(job.tag)
    deleter.call(IF_EMPTY, Queue.DeleteOk)


@pytest.mark.parametrize("no_ack", [False, True])
def test_if_empty_ignores_what_the_deleting_channel_has_received(cluster, no_ack):
    channel(cluster, "a").declare_queue("q", durable=True)
    ch = channel(cluster, "b")
    ch.fill("q", b"job", properties=PERSISTENT)
    ch.must_get("q", no_ack=no_ack)
    ch.call(IF_EMPTY, Queue.DeleteOk)


def declare_partitions(ch):
    ch.declare_exchange("orders", "x-consistent-hash", durable=True, arguments={"x-partitions": 3})


def test_an_exchange_is_not_deleted_while_a_partition_has_a_message(node, ch):
    declare_partitions(ch)
    worker = node.channel()
    worker.fill("orders-1", b"job")
    text = "exchange 'orders' in vhost '/' has messages in its partition 'orders-1'"
    ch.fails(DELETE_EXCHANGE, 406, f"PRECONDITION_FAILED - {text}")
    job = worker.must_get("orders-1")
    ch.fails(DELETE_EXCHANGE, 406)
    assert len(node.vhost().queues) == 3
    worker.ack(job.tag)
    ch.call(DELETE_EXCHANGE, Exchange.DeleteOk)
    assert not node.vhost().queues


@pytest.mark.parametrize("deleting_node", "abc")
def test_every_leader_checks_its_partitions(cluster, deleting_node):
    ch = channel(cluster, deleting_node)
    declare_partitions(ch)
    names = [f"orders-{number}" for number in range(3)]
    leaders = {queue(cluster, "a", name).leader for name in names}
    assert leaders - {cluster.administered.cluster.node_id}
    for name in names:
        ch.fill(name, b"job", properties=PERSISTENT)
        ch.send(DELETE_EXCHANGE)
        cluster.advance(1)
        assert name in ch.expect_channel_close(406).reply_text
        ch.open()
        assert ch.purge(name) == 1
    ch.send(DELETE_EXCHANGE)
    cluster.advance(1)
    ch.expect(Exchange.DeleteOk)
    assert not broker(cluster, "a").vhosts["/"].queues
