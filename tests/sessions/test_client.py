"""Backpressure, error handling and cleanup on a single connection."""

from collections.abc import Callable

import pytest
from pamqp import frame
from pamqp.commands import Basic, Connection, Queue
from pamqp.commands import Channel as ChannelMethods
from pamqp.heartbeat import Heartbeat

from amqbroker import errors
from amqbroker.runtime import log
from amqbroker.sessions import client as client_module
from amqbroker.sessions.registry import registry_of
from amqbroker.sessions.states import CLOSE_OK_TIMEOUT_S
from tests.support import wire
from tests.support.messages import Message
from tests.support.node import MemoryNode, items
from tests.support.peer import Channel, Peer
from tests.support.transports import NodeTransport


def test_a_client_that_does_not_read_its_replies_is_paused(node: MemoryNode, ch: Channel) -> None:
    """Its commands stay in the socket, and are answered later."""
    ch.declare_queue("q")
    ch.fill("q", b"x" * 200_000)
    client = node.core_client(ch.peer)
    node.paused = True
    for _ in range(15):
        for _ in range(2):
            ch.send(Basic.Get(queue="q"))
            ch.send(Basic.Recover(requeue=True))
        node.settle()
    assert client.must_pause()
    assert client.output.size() <= client_module.UNREAD_REPLY_BYTES_MAX + 600_000
    node.paused = False
    found = [item for item in items(ch) if isinstance(item, Message)]
    assert len(found) == 30
    assert not client.must_pause()


def test_a_consumer_that_does_not_read_can_still_publish(node: MemoryNode, ch: Channel) -> None:
    """It gets no further deliveries meanwhile."""
    large = b"x" * 600_000
    ch.declare_queue("tasks")
    ch.declare_queue("results")
    ch.fill("tasks", large, large, large)
    node.paused = True
    ch.send(Basic.Consume(queue="tasks"))
    node.settle()
    for _ in range(5):
        ch.publish(b"result", key="results")
        node.settle()
    assert node.queue("results").ready_count() == 5
    assert node.queue("tasks").ready_count() == 2
    node.paused = False
    ch.expect(Basic.ConsumeOk)
    assert [ch.expect_delivery().body == large for _ in range(3)] == [True] * 3


def test_a_publisher_is_paused_while_the_journal_is_backlogged(
    node: MemoryNode, ch: Channel
) -> None:
    consumer = node.channel()
    ch.declare_queue("q", durable=True)
    ch.confirm()
    limit = node.broker.config.store.journal_pending_bytes_max
    node.disk_is_slow = True
    body = b"x" * (limit // 4)
    for _ in range(6):
        ch.publish(body, key="q", properties=Basic.Properties(delivery_mode=2))
    assert node.core_client(ch.peer).must_pause()
    assert node.queue("q").line.ready.count < 6
    assert not node.core_client(consumer.peer).must_pause(), "it publishes nothing"
    node.disk_is_slow = False
    ch.expect_confirms(6)
    assert node.queue("q").line.ready.count == 6


def test_a_client_is_paused_when_too_much_input_waits_behind_a_reply(
    node: MemoryNode, ch: Channel
) -> None:
    client = node.core_client(ch.peer)
    node.disk_is_slow = True
    ch.send(Queue.Declare(queue="q", durable=True))
    for number in range(40):
        ch.publish(b"%d" % number + b"x" * 100_000, key="q")
    assert client.must_pause()
    assert client.deferred_bytes <= client_module.DEFERRED_BYTES_MAX + 101_000
    node.disk_is_slow = False
    ch.expect(Queue.DeclareOk)
    assert not client.must_pause()
    assert client.deferred_bytes == 0
    assert [int(body.rstrip(b"x")) for body in ch.get_bodies("q")] == list(range(40))


@pytest.mark.parametrize("end", ["channel error", "connection"])
def test_deferred_commands_are_discarded_when_their_channel_closes(
    node: MemoryNode, ch: Channel, end: str
) -> None:
    client = node.core_client(ch.peer)
    node.disk_is_slow = True
    ch.send(Queue.Declare(queue="q", durable=True))
    ch.publish(b"x" * 1000, key="q")
    assert client.deferred_bytes > 1000
    if end == "connection":
        client.force_close("enough")
    else:
        ch.send(Queue.Purge(queue="missing"))
        ch.publish(b"x" * 1000, key="q")
        node.disk_is_slow = False
        ch.expect(Queue.DeclareOk)
        ch.expect_channel_close(404)
    assert client.deferred_bytes == 0


def test_a_publisher_is_blocked_after_a_disk_failure(node: MemoryNode, ch: Channel) -> None:
    ch.declare_queue("q")
    reader = node.channel()
    reader.consume("q", no_ack=True)
    node.break_disk()
    ch.publish(b"0", key="q")
    ch.publish(b"1", key="q")
    assert ch.peer.expect(Connection.Blocked).reason == "low on disk"
    reader.expect_delivery(b"0")
    reader.expect_nothing()
    assert [line for line in node.log_lines if "is blocked" in line] != []


def test_a_client_without_the_blocked_capability_is_paused_silently(node: MemoryNode) -> None:
    ch = node.connect(capabilities={}).open_channel()
    node.break_disk()
    ch.publish(b"0", key="q")
    assert ch.peer.waiting() == []
    assert node.core_client(ch.peer).must_pause()


def test_a_channel_ignores_commands_between_an_error_and_close_ok(
    node: MemoryNode, ch: Channel
) -> None:
    ch.declare_queue("q")
    ch.fill("q", b"m")
    ch.must_get("q")
    node.paused = True
    ch.send(Queue.Purge(queue="missing"))
    ch.send(Queue.Delete(queue="q"))
    ch.publish(b"late", key="q")
    ch.ack(1)
    node.paused = False
    ch.expect_channel_close(404)
    ch.open()
    message = ch.must_get("q")
    assert (message.body, message.redelivered, message.tag) == (b"m", True, 1)


@pytest.mark.parametrize("method", [Basic.Ack(1), Basic.Nack(1), Basic.Reject(1)])
def test_late_settlements_of_a_channel_that_the_broker_closed_are_dropped(
    ch: Channel, method: Basic.Ack | Basic.Nack | Basic.Reject
) -> None:
    ch.send(Queue.Purge(queue="missing"))
    ch.expect_channel_close(404)
    ch.send(method)
    assert ch.peer.is_alive()
    ch.send(Basic.Qos())
    ch.peer.expect_connection_close(504, "CHANNEL_ERROR - expected 'channel.open'")


def test_an_ack_that_follows_channel_close_is_ignored(ch: Channel) -> None:
    ch.close()
    ch.ack(1)
    assert ch.peer.is_alive()


def test_an_ack_on_an_unopened_channel_is_a_connection_error(ch: Channel) -> None:
    ch.peer.send(99, Basic.Ack(1))
    ch.peer.expect_connection_close(504, "CHANNEL_ERROR - expected 'channel.open'")


def test_simultaneous_channel_closes_are_both_answered(ch: Channel) -> None:
    ch.send(Queue.Purge(queue="missing"))
    ch.send(ChannelMethods.Close(200, "", 0, 0))
    ch.expect(ChannelMethods.Close)
    ch.expect(ChannelMethods.CloseOk)
    ch.send(ChannelMethods.CloseOk())
    ch.open()


def test_a_deferred_channel_close_is_answered_if_the_broker_closes_first(
    node: MemoryNode,
) -> None:
    ch = node.connect(capabilities={}).open_channel()
    ch.declare_queue("q", arguments={"x-consumer-timeout": 1000})
    ch.fill("q", b"m")
    ch.consume("q")
    ch.expect_delivery(b"m")
    node.disk_is_slow = True
    ch.send(Queue.Declare(queue="other", durable=True))
    ch.send(ChannelMethods.Close(200, "", 0, 0))
    node.advance(2.0)
    assert ch.expect(ChannelMethods.Close).reply_code == 406
    ch.expect(ChannelMethods.CloseOk)
    ch.send(ChannelMethods.CloseOk())
    ch.open()


def test_a_partial_message_is_discarded_when_the_connection_drops(
    node: MemoryNode, ch: Channel
) -> None:
    ch.declare_queue("q")
    ch.peer.send_raw(wire.publish(ch.number, "", "q") + wire.header(ch.number, 10))
    ch.peer.send_raw(wire.body(ch.number, b"half"))
    other = ch.peer.open_channel()
    other.publish(b"whole", key="q")
    ch.peer.drop()
    assert node.channel().get_bodies("q") == [b"whole"]


def test_channel_max_counts_only_open_channels(node: MemoryNode) -> None:
    peer = node.connect()
    client = node.core_client(peer)
    client.channel_max = 2
    first = peer.open_channel()
    peer.open_channel()
    first.close()
    peer.open_channel()
    peer.send(9, ChannelMethods.Open())
    peer.expect_connection_close(
        530,
        "NOT_ALLOWED - number of channels opened (2) has reached the negotiated channel_max (2)",
    )


def test_a_connection_error_releases_resources_before_close_ok(
    node: MemoryNode, ch: Channel
) -> None:
    """Unacked messages are requeued, and exclusive queues are deleted."""
    ch.declare_queue("q")
    ch.declare_queue("own", exclusive=True)
    ch.fill("q", b"m")
    ch.must_get("q")
    ch.send(ChannelMethods.Open())
    other = node.channel()
    assert other.must_get("q", no_ack=True).redelivered
    assert not other.queue_exists("own")
    assert node.vhost().connections == 1
    ch.peer.expect_connection_close(504, "CHANNEL_ERROR - second 'channel.open' seen")


def test_the_wait_for_connection_close_ok_times_out(node: MemoryNode, ch: Channel) -> None:
    ch.send(ChannelMethods.Open())
    ch.peer.expect(Connection.Close)
    node.advance(CLOSE_OK_TIMEOUT_S - 0.1)
    ch.send(Basic.Qos())
    assert ch.peer.waiting() == []
    node.advance(0.2)
    ch.peer.expect_dropped()


def test_a_closing_connection_answers_the_clients_connection_close(ch: Channel) -> None:
    ch.send(ChannelMethods.Open())
    ch.peer.expect(Connection.Close)
    ch.peer.send(0, Connection.Close(200, "", 0, 0))
    ch.peer.expect(Connection.CloseOk)


def test_a_connection_close_after_a_protocol_error_is_answered_once(ch: Channel) -> None:
    close = frame.marshal(Connection.Close(200, "", 0, 0), 0)
    ch.peer.send_raw(wire.body(ch.number, b"of no message") + close)
    ch.peer.expect(Connection.Close)
    ch.peer.expect(Connection.CloseOk)
    ch.peer.send_raw(frame.marshal(Heartbeat(), 0))
    assert ch.peer.waiting() == []


@pytest.mark.parametrize(("heartbeat", "patience_s"), [(0, CLOSE_OK_TIMEOUT_S), (5, 5)])
def test_a_socket_left_open_after_close_ok_is_closed_after_a_timeout(
    node: MemoryNode, heartbeat: int, patience_s: float
) -> None:
    peer = node.connect(heartbeat=heartbeat)
    for _ in range(2):
        peer.send(0, Connection.Close(200, "", 0, 0))
        peer.expect(Connection.CloseOk)
    node.advance(patience_s - 0.1)
    assert not peer.transport.closed
    node.advance(0.2)
    peer.expect_dropped()


def test_a_lost_connection_leaves_no_timer(node: MemoryNode) -> None:
    peer = node.connect(heartbeat=10)
    assert node.node.next_deadline() is not None
    peer.drop()
    assert node.node.next_deadline() is None
    assert registry_of(node.broker).clients == {}
    assert (node.broker.open_connections, node.vhost().connections) == (0, 0)


def test_a_silent_peer_is_dropped_after_the_handshake_timeout(node: MemoryNode) -> None:
    transport = node.transport()
    node.advance(node.broker.config.limits.handshake_timeout_s + 0.1)
    assert transport.closed


def test_commands_received_one_byte_at_a_time_are_executed(node: MemoryNode, ch: Channel) -> None:
    ch.declare_queue("q")
    raw = wire.publish(ch.number, "", "q") + wire.content(ch.number, b"\0\0", b"body")
    raw += frame.marshal(Basic.Get(queue="q", no_ack=True), ch.number)
    for place in range(len(raw)):
        ch.peer.send_raw(raw[place : place + 1])
    assert ch._message(Basic.GetOk).body == b"body"


def _refused_login(node: MemoryNode) -> None:
    """Fail a login from a client that pipelines the whole handshake."""
    peer = Peer(node.transport())
    peer.greet()
    with peer.one_write():
        peer.log_in("guest", "wrong")
        peer.send(0, Connection.TuneOk(10, 131072, 0))
        peer.send(0, Connection.Open())
    node.advance(5)


def _missing_vhost(node: MemoryNode) -> None:
    peer = Peer(node.transport())
    peer.greet()
    peer.log_in()
    peer.expect(Connection.Tune)
    peer.send(0, Connection.TuneOk(10, 131072, 0))
    peer.send(0, Connection.Open("nowhere"))
    peer.expect_connection_close(530)


def _missed_heartbeats(node: MemoryNode) -> None:
    node.connect(heartbeat=10)
    node.advance(31)


def _protocol_error(node: MemoryNode) -> None:
    ch = node.channel()
    ch.send(Basic.Publish(exchange="", routing_key="q", immediate=True))
    ch.publish(b"m", key="q", immediate=True)
    ch.peer.expect_connection_close(505)


def _drop_without_close(node: MemoryNode) -> None:
    """Disconnect without connection.close, as Celery's producers do."""
    node.channel().peer.drop()


def _close_with_reason(node: MemoryNode) -> None:
    peer = node.channel().peer
    peer.send(0, Connection.Close(320, "so long", 0, 0))
    peer.drop()


def _broken_network(node: MemoryNode) -> None:
    transport = node.channel().peer.transport
    assert isinstance(transport, NodeTransport)
    node.node.client_lost(transport._id, "timed out", node.now)
    del node._connections[transport._id]


def _half_a_message(node: MemoryNode) -> None:
    ch = node.channel()
    ch.peer.send_raw(wire.publish(ch.number, "", "q") + wire.header(ch.number, 10) + b"\3\0")
    ch.peer.drop()


def _half_a_handshake(node: MemoryNode) -> None:
    peer = Peer(node.transport())
    peer.greet()
    peer.drop()


def _no_login(node: MemoryNode) -> None:
    Peer(node.transport()).greet()


@pytest.mark.parametrize(
    ("end", "how"),
    [
        (_no_login, "refused: no connection.open within 10 s (state starting)"),
        (
            _drop_without_close,
            "closed by the client without connection.close (client unexpectedly closed",
        ),
        (_close_with_reason, "closed by the client: 320 so long"),
        (_broken_network, "lost: timed out"),
        (_half_a_message, "lost in the middle of a message: client unexpectedly closed TCP"),
        (_half_a_handshake, "lost during the handshake: client unexpectedly closed TCP"),
        (_refused_login, "refused: login with PLAIN refused: user 'guest' - invalid credentials"),
        (_missing_vhost, "refused: NOT_ALLOWED - vhost nowhere not found"),
        (_missed_heartbeats, "closed by the broker: missed heartbeats from client, timeout: 10s"),
        (_protocol_error, "closed by the broker: UNEXPECTED_FRAME - "),
    ],
)
def test_the_end_of_a_connection_is_logged_once_with_its_cause(
    node: MemoryNode, end: Callable[[MemoryNode], None], how: str
) -> None:
    node.log_lines.clear()
    end(node)
    node.advance(60)
    ends = [line for line in node.log_lines if " opened: " not in line]
    assert len(ends) == 1, ends
    assert f" {how}" in ends[0]


def test_a_protocol_error_is_logged_as_error_and_a_forced_close_as_info(node: MemoryNode) -> None:
    for code, level in ((errors.CONNECTION_FORCED, log.INFO), (errors.FRAME_ERROR, log.ERROR)):
        client = node.core_client(node.channel().peer)
        client.close(errors.ConnectionException(code, "the reason"))
        assert node.broker.context.log_lines[-1].level == level


def test_a_connection_can_be_force_closed_during_the_handshake(node: MemoryNode) -> None:
    peer = Peer(node.transport())
    peer.greet()
    node.core_client(peer).force_close("the reason")
    node.run()
    assert peer.transport.closed
    assert registry_of(node.broker).clients == {}


def test_a_channel_error_is_logged_with_the_method_that_caused_it(
    node: MemoryNode, ch: Channel
) -> None:
    for mistake, code, name in (
        (Queue.Purge(queue="none"), 404, "queue.purge"),
        (Basic.Ack(delivery_tag=9), 406, "basic.ack"),
        (Basic.Get(queue="none"), 404, "basic.get"),
    ):
        ch.fails(mistake, code)
        assert node.log_lines[-1].endswith(f", caused by {name}")
    ch.publish(b"m", exchange="none")
    ch.expect_channel_close(404)
    assert node.log_lines[-1].endswith("no exchange 'none' in vhost '/', caused by basic.publish")
