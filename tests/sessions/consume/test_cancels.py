"""When the broker sends basic.cancel, and to which clients."""

from pamqp import frame
from pamqp.commands import Basic, Channel, Queue, Tx

from tests.support.messages import PERSISTENT
from tests.support.node import MemoryNode, items


def test_delete_ok_precedes_basic_cancel_on_every_channel_of_the_deleting_connection(
    node: MemoryNode,
) -> None:
    peer = node.connect()
    ch, second = peer.open_channel(), peer.open_channel()
    ch.declare_queue("q")
    for channel in (ch, second):
        channel.consume("q", "c")
    ch.send(Queue.Delete(queue="q"))
    data = peer.transport.receive(0.0)
    seen = []
    while data:
        size, number, method = frame.unmarshal(data)
        seen.append((number, type(method)))
        data = data[size:]
    assert seen == [(1, Queue.DeleteOk), (1, Basic.Cancel), (2, Basic.Cancel)]


def test_basic_cancel_waits_for_a_delete_ok_that_waits_for_the_disk(node: MemoryNode) -> None:
    ch = node.channel()
    ch.declare_queue("q", durable=True)
    ch.consume("q", "c")
    node.disk_is_slow = True
    ch.send(Queue.Delete(queue="q"))
    assert items(ch) == []
    node.disk_is_slow = False
    ch.expect(Queue.DeleteOk)
    assert ch.expect(Basic.Cancel).consumer_tag == "c"


def test_an_earlier_delete_does_not_hold_back_a_later_basic_cancel(node: MemoryNode) -> None:
    ch = node.channel()
    ch.declare_queue("q")
    ch.delete_queue("q")
    ch.declare_queue("q")
    ch.consume("q", "c")
    node.channel().delete_queue("q")
    ch.expect(Basic.Cancel)


def test_a_clients_cancel_ok_is_accepted_during_a_commit(node: MemoryNode) -> None:
    ch = node.channel()
    ch.declare_queue("q", durable=True)
    ch.call(Tx.Select(), Tx.SelectOk)
    ch.publish(key="q", properties=PERSISTENT)
    node.disk_is_slow = True
    ch.send(Tx.Commit())
    ch.send(Basic.CancelOk("c"))
    node.disk_is_slow = False
    ch.expect(Tx.CommitOk)


def test_a_clients_cancel_ok_is_accepted_after_its_channel_is_closed(node: MemoryNode) -> None:
    ch = node.channel()
    ch.send(Queue.Purge(queue="missing"))
    ch.expect(Channel.Close)
    ch.send(Channel.CloseOk())
    ch.send(Basic.CancelOk("c"))
    ch.peer.open_channel().declare_queue("q")


def test_an_unsolicited_cancel_ok_does_not_cancel_the_consumer(node: MemoryNode) -> None:
    ch = node.channel()
    ch.declare_queue("q")
    ch.consume("q", "c")
    ch.send(Basic.CancelOk("c"))
    ch.publish(b"m", key="q")
    ch.expect_delivery(b"m")
