"""A reply follows its effects on other nodes."""

import pytest
from pamqp.commands import Basic, Channel, Connection, Exchange, Queue

from amqbroker.sessions.remote.barriers import BARRIER_TIMEOUT_S
from tests.support.cases import long_after
from tests.support.cluster.access import broker, channel, queue
from tests.support.cluster.memory import MemoryCluster
from tests.support.messages import PERSISTENT
from tests.support.node import items
from tests.support.peer import Peer

# The channel number, a method that ends a delivery, and its reply.
ENDINGS = {
    "channel": (1, Channel.Close(200, "", 0, 0), Channel.CloseOk),
    "connection": (0, Connection.Close(200, "", 0, 0), Connection.CloseOk),
    "error": (1, Basic.Ack(99), Channel.Close),
    "recover": (1, Basic.Recover(requeue=True), Basic.RecoverOk),
}
CLOSES = ["channel", "connection"]


@pytest.fixture
def cluster():
    cluster = MemoryCluster()
    channel(cluster, "b").declare_queue("q")
    return cluster


def expect_delayed_reply(cluster, ch, number, method, reply):
    ch.peer.send(number, method)
    assert not ch.peer.waiting()
    cluster.late = set()
    cluster.run()
    ch.peer.expect(reply, number)


@pytest.mark.parametrize("ending", ENDINGS)
def test_the_reply_follows_the_requeue(cluster, ending):
    ch = channel(cluster, "c")
    ch.fill("q", b"m")
    ch.must_get("q")
    cluster.late = {("c", "b")}
    expect_delayed_reply(cluster, ch, *ENDINGS[ending])
    assert queue(cluster, "b").ready_count() == 1


@pytest.mark.parametrize("is_killed", [False, True])
@long_after(1, "ending", ENDINGS)
def test_the_reply_does_not_wait_for_a_dead_or_frozen_leader(cluster, ending, is_killed):
    number, method, reply = ENDINGS[ending]
    ch = channel(cluster, "c")
    assert ch.get("q") is None
    cluster.late = {("c", "b")}
    ch.peer.send(number, method)
    if is_killed:
        cluster.nodes["b"].stop()
    cluster.advance(0.2 if is_killed else BARRIER_TIMEOUT_S + 0.1)
    ch.peer.expect(reply, number)


@pytest.mark.parametrize("ending", CLOSES)
def test_close_ok_follows_an_unconfirmed_publish_but_not_its_sync(cluster, ending):
    channel(cluster, "b").declare_queue("stored", durable=True)
    ch = channel(cluster, "c")
    cluster.late = {("c", "b")}
    cluster.disks_are_slow = True
    ch.publish(b"m", key="stored", properties=PERSISTENT)
    expect_delayed_reply(cluster, ch, *ENDINGS[ending])
    assert queue(cluster, "b", "stored").ready_count() == 1


@pytest.mark.parametrize("node", "bc")
@pytest.mark.parametrize("ending", [*CLOSES, "cancel"])
def test_the_reply_follows_the_deletion_of_an_auto_delete_queue(cluster, ending, node):
    channel(cluster, "b").declare_queue("temporary", auto_delete=True)
    ch = channel(cluster, node)
    cancel = (1, Basic.Cancel(ch.consume("temporary")), Basic.CancelOk)
    cluster.late = {("b", "a")}
    expect_delayed_reply(cluster, ch, *ENDINGS.get(ending, cancel))
    assert all("temporary" not in broker(cluster, each).vhosts["/"].queues for each in "abc")


@pytest.mark.parametrize("ending", CLOSES)
def test_a_delivery_in_flight_precedes_close_ok(cluster, ending):
    number, method, reply = ENDINGS[ending]
    ch = channel(cluster, "c")
    ch.consume("q", no_ack=True)
    cluster.late = {("b", "c")}
    channel(cluster, "b").publish(b"m", key="q")
    ch.peer.send(number, method)
    cluster.late = set()
    cluster.run()
    ch.expect_delivery(b"m")
    ch.peer.expect(reply, number)


def test_a_channel_error_does_not_wait_while_its_groups_pass_to_another_worker(cluster):
    ch = channel(cluster, "c")
    ch.declare_queue("groups", arguments={"x-group-header": "key"})
    ch.fill("groups", b"m")
    ch.must_get("groups")
    assert ch.get("q") is None
    cluster.late = {("c", "b")}
    ch.ack(99)
    ch.expect_channel_close(406)


def test_redeliveries_from_all_leaders_follow_recover_ok(cluster):
    ch = channel(cluster, "c")
    for node in "abc":
        channel(cluster, node).declare_queue(node)
        ch.fill(node, node.encode())
        ch.consume(node)
        ch.expect_delivery()
    cluster.late = {("c", "b")}
    expect_delayed_reply(cluster, ch, *ENDINGS["recover"])
    assert sorted(each.body for each in items(ch)) == [b"a", b"b", b"c"]


def test_the_commands_before_connection_close_are_executed(cluster):
    ch = channel(cluster, "c")
    with ch.peer.one_write():
        for name in ("first", "second"):
            ch.send(Queue.Declare(queue=name, nowait=True))
            ch.publish(b"m", key=name)
        ch.peer.send(0, Connection.Close(200, "", 0, 0))
    ch.peer.expect(Connection.CloseOk)
    assert [channel(cluster, "a").get_bodies(each) for each in ("first", "second")] == [[b"m"]] * 2


def test_a_remote_timeout_closes_the_channel_of_a_client_without_cancel_support(cluster):
    peer = Peer(cluster.nodes["c"].transport())
    peer.handshake(capabilities={"consumer_cancel_notify": False})
    ch = peer.open_channel()
    ch.fill("q", b"m")
    ch.consume("q", arguments={"x-consumer-timeout": 1000})
    ch.expect_delivery()
    cluster.advance(1.5)
    ch.expect_channel_close(406)


NO_WAIT_CHANGES = [
    Queue.Declare(queue="new", nowait=True),
    Queue.Bind(queue="q", exchange="amq.fanout", nowait=True),
    Exchange.Declare(exchange="new", nowait=True),
]


@pytest.mark.parametrize("change", NO_WAIT_CHANGES, ids=lambda each: each.name)
@long_after(1, "ending", [*CLOSES, "recover"])
def test_a_reply_follows_the_commit_of_an_earlier_no_wait_change(cluster, change, ending):
    ch = channel(cluster, "a")
    cluster.late = {("a", "c")}
    ch.send(change)
    expect_delayed_reply(cluster, ch, *ENDINGS[ending])


def test_the_error_of_a_single_active_consumer_follows_no_ack_deliveries_in_flight(cluster):
    ch, publisher = channel(cluster, "c"), channel(cluster, "b")
    ch.declare_queue("single", arguments={"x-single-active-consumer": True})
    ch.fill("single", b"held")
    ch.must_get("single")
    ch.consume("q", no_ack=True)
    cluster.late = {("b", "c")}
    publisher.publish(b"in flight", key="q")
    ch.send(Basic.Ack(99))
    cluster.late = set()
    cluster.run()
    assert ch.expect_delivery().body == b"in flight"
    ch.peer.expect(Channel.Close, 1)
