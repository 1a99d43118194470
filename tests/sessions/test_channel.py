"""Channel teardown, and replies that wait for the journal."""

import pytest
from pamqp.commands import Basic, Connection, Exchange, Queue
from pamqp.commands import Channel as ChannelMethods

from tests.support.messages import PERSISTENT
from tests.support.node import MemoryNode, items
from tests.support.peer import Channel


def test_a_pending_confirm_is_not_sent_after_channel_close_ok(
    node: MemoryNode, ch: Channel
) -> None:
    ch.declare_queue("q", durable=True)
    ch.confirm()
    node.disk_is_slow = True
    ch.publish(key="q", properties=PERSISTENT)
    ch.close()
    ch.open()
    ch.confirm()
    node.disk_is_slow = False
    assert items(ch) == []
    ch.publish(key="q", properties=PERSISTENT)
    ch.expect_confirms(1)


def test_a_confirm_of_the_same_turn_does_not_follow_close_ok(node: MemoryNode, ch: Channel) -> None:
    ch.confirm()
    node.paused = True
    ch.publish(key="nowhere")
    ch.send(ChannelMethods.Close(200, "", 0, 0))
    node.paused = False
    found = items(ch)
    assert [type(item) for item in found] == [ChannelMethods.CloseOk]


def test_a_pending_confirm_is_not_sent_after_connection_close_ok(
    node: MemoryNode, ch: Channel
) -> None:
    ch.declare_queue("q", durable=True)
    ch.confirm()
    node.disk_is_slow = True
    ch.publish(key="q", properties=PERSISTENT)
    ch.peer.send(0, Connection.Close(200, "", 0, 0))
    node.disk_is_slow = False
    ch.peer.expect(Connection.CloseOk)
    node.advance(60)
    ch.peer.expect_dropped()


def test_commands_behind_a_pending_reply_keep_their_order(node: MemoryNode, ch: Channel) -> None:
    """Each durable declare waits for the journal separately."""
    node.disk_is_slow = True
    ch.send(Queue.Declare(queue="a", durable=True))
    ch.publish(b"1", key="a", properties=PERSISTENT)
    ch.send(Queue.Declare(queue="b", durable=True))
    ch.publish(b"2", key="b", properties=PERSISTENT)
    ch.send(Basic.Get(queue="b", no_ack=True))
    ch.send(Queue.Declare(queue="a", passive=True))
    assert items(ch) == []
    node.disk_is_slow = False
    assert ch.expect(Queue.DeclareOk).queue == "a"
    assert ch.expect(Queue.DeclareOk).queue == "b"
    assert ch._message(Basic.GetOk).body == b"2"
    assert ch.expect(Queue.DeclareOk).message_count == 1


def test_a_channel_that_waits_for_the_disk_does_not_block_another(
    node: MemoryNode, ch: Channel
) -> None:
    other = ch.peer.open_channel()
    node.disk_is_slow = True
    ch.send(Queue.Declare(queue="a", durable=True))
    other.declare_queue("b")
    assert items(ch) == []


def test_a_repeated_command_waits_until_the_first_one_is_durable(
    node: MemoryNode, ch: Channel
) -> None:
    """Otherwise a crash could undo a change that was already acknowledged."""
    ch.declare_queue("old", durable=True)
    ch.bind("old", "amq.direct", "before")
    commands = (
        (Queue.Declare(queue="new", durable=True), Queue.DeclareOk),
        (Queue.Bind(queue="old", exchange="amq.direct", routing_key="k"), Queue.BindOk),
        (Queue.Unbind(queue="old", exchange="amq.direct", routing_key="before"), Queue.UnbindOk),
        (Queue.Delete(queue="old"), Queue.DeleteOk),
        (Exchange.Declare(exchange="x", durable=True), Exchange.DeclareOk),
        (Exchange.Delete(exchange="x"), Exchange.DeleteOk),
    )
    for command, answer in commands:
        node.disk_is_slow = True
        other = ch.peer.open_channel()
        ch.send(command)
        other.send(command)
        assert items(ch) == items(other) == [], command
        node.disk_is_slow = False
        ch.expect(answer)
        other.expect(answer)


def test_a_disconnect_discards_a_declare_queued_behind_a_pending_reply(
    node: MemoryNode, ch: Channel
) -> None:
    node.disk_is_slow = True
    ch.send(Queue.Declare(queue="a", durable=True))
    ch.send(Queue.Declare(queue="b"))
    ch.peer.drop()
    node.disk_is_slow = False
    node.run()
    other = node.channel()
    assert other.queue_exists("a")
    assert not other.queue_exists("b"), "a command that waited was carried out for nobody"


def test_an_ack_resumes_a_consumer_under_both_kinds_of_prefetch_limit(ch: Channel) -> None:
    ch.declare_queue("q")
    ch.fill("q", b"1", b"2", b"3")
    ch.qos(1)
    ch.qos(10, global_=True)
    ch.consume("q", "c")
    for body in (b"1", b"2", b"3"):
        message = ch.expect_delivery(body)
        ch.expect_nothing()
        ch.ack(message.tag)


def test_closing_a_channel_requeues_each_message_to_its_own_queue(
    node: MemoryNode, ch: Channel
) -> None:
    for queue in ("a", "b"):
        ch.declare_queue(queue)
        ch.fill(queue, b"1" + queue.encode(), b"2" + queue.encode())
    reader = ch.peer.open_channel()
    for queue in ("b", "a", "a", "b"):
        reader.must_get(queue)
    reader.close()
    assert ch.get_bodies("a") == [b"1a", b"2a"]
    assert ch.get_bodies("b") == [b"1b", b"2b"]


def test_an_empty_queue_name_means_the_last_one_declared_on_the_channel(
    node: MemoryNode, ch: Channel
) -> None:
    ch.declare_queue("q")
    other = ch.peer.open_channel()
    other.fails(Basic.Get(), 404, "NOT_FOUND - no previously declared queue")
    ch.publish(b"m", key="q")
    assert ch.must_get("", no_ack=True).body == b"m"


def test_unacked_messages_are_deleted_with_their_auto_delete_queue(
    node: MemoryNode, ch: Channel
) -> None:
    """They are not requeued first, which would overflow the queue and dead-letter them."""
    other = node.channel()
    other.declare_queue("dead")
    dead = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "dead"}
    ch.declare_queue("q", auto_delete=True, arguments={**dead, "x-max-length": 0})
    ch.consume("q")
    ch.publish(b"out", key="q")
    ch.expect_delivery(b"out")
    ch.close()
    assert not other.queue_exists("q")
    assert other.get("dead") is None


def test_only_blocked_consumers_are_candidates_for_unblocking(node: MemoryNode, ch: Channel):
    ch.qos(1)
    for name in ("idle", "acknowledged", "cancelled"):
        ch.declare_queue(name)
        ch.consume(name, name)
    for name in ("cancelled", "acknowledged"):
        ch.publish(key=name)
        ch.publish(key=name)
        ch.expect_delivery()
    channel = node.core_channel(ch)
    assert [each.tag for each in channel.blocked_consumers] == ["cancelled", "acknowledged"]
    ch.cancel("cancelled")
    ch.ack(2)
    ch.ack(ch.expect_delivery().tag)
    ch.sync()
    assert not channel.blocked_consumers


@pytest.mark.parametrize("method", [Basic.Nack(1), Basic.Reject(1), Basic.Recover(requeue=True)])
def test_a_requeue_under_a_full_channel_prefetch_goes_to_other_channels_first(node, ch, method):
    other = node.channel()
    ch.declare_queue("stalled")
    ch.qos(1, global_=True)
    ch.consume("stalled", arguments={"x-priority": 1})
    other.consume("stalled", no_ack=True)
    for body, receiver in ((b"1", ch), (b"2", other)):
        other.publish(body, key="stalled")
        receiver.expect_delivery(body)
    ch.send(method)
    other.expect_delivery(b"1")
