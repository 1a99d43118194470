"""Temporary queues wait for every member, but for no disk."""

import pytest
from pamqp.commands import Basic, Channel, Connection, Queue

from tests.support.cluster.access import broker, channel
from tests.support.cluster.memory import MemoryCluster
from tests.support.cluster.replicas import declared
from tests.support.messages import PERSISTENT
from tests.support.node import items

CLOSE = {"reply_code": 200, "reply_text": "", "class_id": 0, "method_id": 0}
ENDINGS = {
    "delete": (1, Queue.Delete(queue="t"), Queue.DeleteOk),
    "cancel": (1, Basic.Cancel(consumer_tag="t"), Basic.CancelOk),
    "channel": (1, Channel.Close(**CLOSE), Channel.CloseOk),
    "connection": (0, Connection.Close(**CLOSE), Connection.CloseOk),
}


def nodes_with_queue(cluster):
    return "".join(node for node in "abc" if "t" in broker(cluster, node).vhosts["/"].queues)


@pytest.mark.parametrize("ending", ENDINGS)
@pytest.mark.parametrize("node", "ab")
def test_a_temporary_queue_is_used_while_all_disks_are_stuck_in_a_write(node, ending):
    cluster = MemoryCluster()
    other, ch = declared(cluster, "a"), channel(cluster, node)
    cluster.disks_are_slow, started_at = True, cluster.now
    other.publish(b"m", key="q", properties=PERSISTENT)
    ch.declare_queue("t", exclusive=True, auto_delete=ending != "connection")
    assert nodes_with_queue(cluster) == "abc"
    ch.bind("t", "amq.fanout")
    ch.call(Basic.Consume(queue="t", consumer_tag="t"), Basic.ConsumeOk)
    number, method, reply = ENDINGS[ending]
    cluster.late = {("a", "c")}
    ch.peer.channel(number).send(method)
    assert reply not in [type(each) for _, each in ch.peer.waiting()]
    cluster.late = set()
    cluster.run()
    assert reply in [type(each) for _, each in ch.peer.waiting()]
    assert (nodes_with_queue(cluster), cluster.now) == ("", started_at)


def test_a_temporary_queue_does_not_commit_an_earlier_durable_change():
    cluster = MemoryCluster()
    first, second = channel(cluster, "b"), channel(cluster, "b")
    cluster.slow_disks = {"c"}
    first.send(Queue.Declare(queue="t", durable=True))
    second.send(Queue.Declare(queue="temporary", exclusive=True))
    assert (items(first), nodes_with_queue(cluster)) == ([], "a")
