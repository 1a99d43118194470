"""Clients use queues on other nodes, including while those nodes fail and return."""

from contextlib import contextmanager

import pytest
from pamqp import commands
from pamqp.commands import Basic

from amqbroker.management.actions import close_connections
from amqbroker.management.policies import set_policy
from tests.support.cluster.access import broker, channel, queue
from tests.support.messages import PERSISTENT


def test_a_queue_that_one_node_declares_is_there_on_all_others(cluster):
    first, second = channel(cluster, "b"), channel(cluster, "c")
    first.declare_queue("q", durable=True)
    assert second.queue_exists("q")
    assert {queue(cluster, node).leader for node in "abc"} == {"b"}
    second.publish(b"m", key="q", properties=PERSISTENT)
    assert first.get_bodies("q") == [b"m"]


@pytest.mark.parametrize("arguments", [{}, {"x-queue-type": "quorum"}])
def test_what_happens_to_a_queue_is_counted_once(cluster, arguments):
    channels = {node: channel(cluster, node) for node in "abc"}
    for node, ch in channels.items():
        ch.declare_queue(node, durable=True, arguments=arguments)
        channels["a"].declare_queue(node, durable=True, arguments=arguments)
    channels["c"].delete_queue("b")
    churns = [broker(cluster, node).churn for node in "abc"]
    assert [churn.queues_declared for churn in churns] == [4, 1, 1]
    assert sum(churn.queues_created for churn in churns) == 3
    assert sum(churn.queues_deleted for churn in churns) == 1


def test_a_declare_is_answered_when_all_nodes_act_on_it_not_when_it_is_on_disk(cluster):
    ch = channel(cluster, "a")
    cluster.is_busy = True  # no node has a turn but those that get one here
    ch.send(commands.Queue.Declare(queue="q", durable=True))
    for _ in range(3):
        cluster.nodes["a"].turn()
    assert queue(cluster, "a").leader == "a"
    assert ch.peer.transport.output == b""
    cluster.is_busy = False
    cluster.run()
    assert ch.expect(commands.Queue.DeclareOk).queue == "q"
    assert queue(cluster, "c").leader == "a"


def test_a_delete_is_answered_when_all_nodes_act_on_it_though_it_is_on_no_disk(cluster):
    ch = channel(cluster, "b")
    ch.declare_queue("q")
    cluster.hung.add("c")
    ch.send(commands.Queue.Delete(queue="q"))
    cluster.run()
    assert ch.peer.transport.output == b""
    cluster.advance(10.0)  # by then it does not count any more
    assert ch.expect(commands.Queue.DeleteOk).message_count == 0


def test_a_channel_gets_no_answers_of_one_before_it_with_its_number(cluster):
    ch = channel(cluster, "b")
    ch.declare_queue("q")
    for number in range(3):
        assert not ch.queue_exists("missing")  # the channel is closed, and opened again
        assert ch.declare_queue(f"q{number}").queue == f"q{number}"


def test_an_exclusive_queue_lives_where_its_client_is_and_goes_with_it(cluster):
    mine, other = channel(cluster, "c"), channel(cluster, "b")
    mine.declare_queue("q", exclusive=True)
    assert {queue(cluster, node).leader for node in "abc"} == {"c"}
    other.fails(
        commands.Queue.Declare(queue="q", passive=True),
        405,
        "RESOURCE_LOCKED - cannot obtain exclusive access to locked queue 'q' in vhost '/'. "
        "It could be originally declared on another connection or the exclusive property value "
        "does not match that of the original declaration.",
    )
    mine.peer.drop()
    assert not other.queue_exists("q")


@pytest.mark.parametrize("node", "ac")
def test_a_connection_is_closed_when_its_exclusive_queues_are_gone_from_all_nodes(cluster, node):
    ch = channel(cluster, node)
    peer = ch.peer
    ch.declare_queue("q", exclusive=True)
    cluster.is_busy = True  # no node has a turn but those that get one here
    peer.send(0, commands.Connection.Close(200, "bye", 0, 0))
    for _ in range(3):
        cluster.nodes[node].turn()
    assert peer.transport.output == b""
    cluster.is_busy = False
    cluster.run()
    peer.expect(commands.Connection.CloseOk)
    assert not channel(cluster, "b").queue_exists("q")


@pytest.mark.parametrize("nodes", ["cc", "ca", "ab", "bb", "bc", "aa"])
def test_two_clients_that_declare_a_queue_at_once_both_can_use_it(cluster, nodes):
    clients = [channel(cluster, node) for node in nodes]
    for number in range(6):
        name = f"q{number}"
        cluster.is_busy = True  # both have asked before any node has a turn
        for ch in clients:
            ch.send(commands.Queue.Declare(queue=name, durable=number % 2 == 0))
        cluster.is_busy = False
        cluster.run()
        for ch in clients:
            assert ch.expect(commands.Queue.DeclareOk).queue == name
            ch.call(commands.Queue.Bind(queue=name, exchange="amq.topic"), commands.Queue.BindOk)
            ch.consume(name, name)


@pytest.mark.parametrize("durable", [False, True])
def test_a_delete_is_answered_when_the_queue_is_gone_from_all_nodes(cluster, durable):
    ch = channel(cluster, "c")
    ch.declare_queue("q", durable=durable)
    cluster.advance(1.0)
    cluster.is_busy = True
    ch.send(commands.Queue.Delete(queue="q"))
    while ch.peer.transport.output == b"":
        assert cluster.turn()
    assert [name for name in "abc" if "q" in broker(cluster, name).vhosts["/"].queues] == []
    cluster.is_busy = False


def test_a_dead_leader_makes_its_queues_unavailable_and_nothing_else(cluster):
    ch = channel(cluster, "c")
    channel(cluster, "b").declare_queue("there", durable=True)
    channel(cluster, "a").declare_queue("here", durable=True)
    ch.consume("there", "t")
    ch.confirm()
    cluster.nodes["b"].stop()
    cluster.advance(1.0)
    cancel = ch.expect(Basic.Cancel)
    assert cancel.consumer_tag == "t"
    ch.publish(b"lost", key="there", properties=PERSISTENT)
    assert ch.expect(Basic.Nack).delivery_tag == 1
    ch.publish(b"kept", key="here", properties=PERSISTENT)
    assert ch.expect(Basic.Ack).delivery_tag == 2
    ch.fails(
        commands.Basic.Get(queue="there"),
        404,
        "NOT_FOUND - home node 'node-b' of durable queue 'there' in vhost '/' is down or "
        "inaccessible",
    )
    cluster.nodes["b"].start()
    cluster.advance(3.0)
    ch.publish(b"again", key="there", properties=PERSISTENT)
    assert ch.get_bodies("there") == [b"again"]


def test_a_new_controller_answers_who_asked_the_old_one(cluster):
    ch = channel(cluster, "c")
    cluster.nodes["a"].stop()
    ch.send(commands.Queue.Declare(queue="q", durable=True))
    cluster.advance(1.0)
    assert ch.expect(commands.Queue.DeclareOk).queue == "q"
    assert queue(cluster, "b").leader == "b"


def test_what_a_controller_that_hangs_was_asked_is_asked_anew(cluster):
    ch = channel(cluster, "c")
    cluster.hung = {"a"}
    ch.send(commands.Queue.Declare(queue="q", durable=True))
    cluster.advance(5.0)
    assert cluster.nodes["b"].node.cluster.nodes.is_controller
    # Only now its connections are given up.
    cluster.cuts = {frozenset("ab"), frozenset("ac")}
    cluster.advance(0.5)
    assert ch.expect(commands.Queue.DeclareOk).queue == "q"


def test_what_a_client_of_a_dead_node_held_returns_to_its_place(cluster):
    dying, ch = channel(cluster, "b"), channel(cluster, "a")
    ch.declare_queue("q", durable=True)
    ch.fill("q", b"1", b"2", b"3")
    assert dying.must_get("q").body == b"1"
    cluster.nodes["b"].stop()
    cluster.advance(1.0)
    first = ch.must_get("q")
    assert (first.body, first.method.redelivered) == (b"1", True)
    assert ch.get_bodies("q") == [b"2", b"3"]


def test_a_link_that_breaks_for_a_moment_loses_and_doubles_nothing(cluster):
    ch = channel(cluster, "c")
    channel(cluster, "b").declare_queue("q", durable=True)
    ch.confirm()
    cluster.disks_are_slow = True
    for number in range(20):
        ch.publish(b"%d" % number, key="q", properties=PERSISTENT)
    cluster.cuts = {frozenset("bc")}
    cluster.advance(0.2)
    cluster.cuts = set()
    cluster.disks_are_slow = False
    cluster.advance(0.5)
    ch.expect_confirms(20)
    assert ch.get_bodies("q") == [b"%d" % number for number in range(20)]


def test_alarms_of_one_node_block_publishers_on_all(cluster):
    ch = channel(cluster, "c")
    cluster.nodes["b"].measured(disk_is_low=True)
    cluster.advance(0.5)
    ch.publish(b"m", key="q")
    assert cluster.nodes["c"].is_held_back(ch.peer.transport)
    cluster.nodes["b"].measured()
    cluster.advance(0.5)
    assert not cluster.nodes["c"].is_held_back(ch.peer.transport)


def test_a_consumer_that_does_not_read_fills_no_other_node(cluster):
    ch = channel(cluster, "a")
    ch.declare_queue("q", durable=True)
    for _ in range(100):
        ch.publish(bytes(100_000), key="q")
    slow = channel(cluster, "c")
    node = cluster.nodes["c"]
    node.sockets_are_full = True
    slow.send(Basic.Consume(queue="q", consumer_tag="t", no_ack=True))
    cluster.advance(1.0)
    waiting = sum(client.output.size() for client in node.node.broker.clients.values())
    assert waiting < 3_000_000
    node.sockets_are_full = False
    cluster.advance(0.1)
    slow.expect(Basic.ConsumeOk)
    for _ in range(100):
        slow.expect_delivery(bytes(100_000), "t")


def test_only_those_who_publish_to_a_node_that_does_not_keep_up_wait(cluster):
    fast, other = channel(cluster, "c"), channel(cluster, "c")
    channel(cluster, "a").declare_queue("far", durable=True)
    other.declare_queue("near", exclusive=True)
    cluster.late.add(("c", "a"))
    for number in range(40):
        fast.publish(b"%d" % number + bytes(100_000), key="far")
        other.publish(b"m", key="near")
    assert cluster.nodes["c"].is_held_back(fast.peer.transport)
    assert not cluster.nodes["c"].is_held_back(other.peer.transport)
    assert other.get_bodies("near") == [b"m"] * 40
    cluster.late.clear()
    assert not cluster.nodes["c"].is_held_back(fast.peer.transport)
    bodies = fast.get_bodies("far")
    assert [int(body[:-100_000]) for body in bodies] == list(range(40))


def test_direct_replies_find_their_requester_on_any_node(cluster):
    requester, server = channel(cluster, "c"), channel(cluster, "a")
    server.declare_queue("rpc")
    server.consume("rpc", "s", no_ack=True)
    requester.send(Basic.Consume(queue="amq.rabbitmq.reply-to", consumer_tag="r", no_ack=True))
    requester.expect(Basic.ConsumeOk)
    asks = Basic.Properties(reply_to="amq.rabbitmq.reply-to")
    requester.publish(b"question", key="rpc", properties=asks)
    address = server.expect_delivery(b"question", "s").properties.reply_to
    assert server.declare_queue(address, passive=True).consumer_count == 1
    server.publish(b"answer", key=address)
    requester.expect_delivery(b"answer", "r")
    requester.peer.drop()
    assert not server.queue_exists(address)


def test_a_commit_that_another_nodes_queue_refuses_in_part_fails(cluster):
    ch = channel(cluster, "c")
    full = {"x-max-length": 1, "x-overflow": "reject-publish"}
    channel(cluster, "a").declare_queue("q", durable=True, arguments=full)
    ch.call(commands.Tx.Select(), commands.Tx.SelectOk)
    ch.publish(b"1", key="q", properties=PERSISTENT)
    ch.publish(b"2", key="q", properties=PERSISTENT)
    ch.send(commands.Tx.Commit())
    ch.expect_channel_close(406, "PRECONDITION_FAILED - partial tx completion")


@pytest.mark.parametrize("kind", ["classic", "quorum"])
def test_a_queue_that_refused_a_publish_takes_later_ones(cluster, kind):
    """A leader takes nothing of a node that does not know of the refused one yet."""
    full = {"x-max-length": 1, "x-overflow": "reject-publish", "x-queue-type": kind}
    channel(cluster, "a").declare_queue("q", durable=True, arguments=full)
    ch = channel(cluster, "c")
    ch.confirm()
    for body in (b"1", b"2"):
        ch.publish(body, key="q", properties=PERSISTENT)
    assert [type(ch.expect(answer)) for answer in (commands.Basic.Ack, commands.Basic.Nack)]
    assert ch.get_bodies("q") == [b"1"]
    ch.publish(b"3", key="q", properties=PERSISTENT)
    ch.expect_confirms(3, first=3)
    assert ch.get_bodies("q") == [b"3"]


def test_an_ack_does_not_name_a_message_of_the_next_session(cluster):
    """The leader forgets the client's session with the link, and numbers messages anew."""
    first, ch = channel(cluster, "a"), channel(cluster, "c")
    first.declare_queue("q", durable=True)
    for body in (b"1", b"2"):
        first.publish(body, key="q", properties=PERSISTENT)
    old = ch.must_get("q")
    cluster.cuts.add(frozenset("ac"))
    cluster.advance(1)
    cluster.cuts = set()
    cluster.advance(1)
    assert first.must_get("q").body == b"1"
    assert ch.must_get("q").body == b"2"
    ch.ack(old.tag)
    first.peer.drop()
    ch.peer.drop()
    cluster.advance(1)
    assert sorted(channel(cluster, "a").get_bodies("q")) == [b"1", b"2"]


def test_clients_of_other_nodes_stay_when_one_is_drained_and_stops(cluster):
    ch, own = channel(cluster, "a"), channel(cluster, "b")
    own.declare_queue("q", durable=True, arguments={"x-queue-type": "quorum"})
    ch.consume("q")
    leader = cluster.nodes["b"]
    assert close_connections(leader.node.broker, "maintenance") == 1
    leader.run()
    own.peer.expect(commands.Connection.Close)
    leader.node.shut_down("shutdown", leader.now)
    cluster.run()
    leader.stop()
    cluster.advance(2.0)
    ch.publish(b"m", key="q", properties=PERSISTENT)
    ch.expect_delivery(b"m")


def test_an_auto_delete_queue_that_ends_can_be_declared_again_at_once(cluster):
    ch = channel(cluster, "b")
    other = ch.peer.open_channel()
    ch.declare_queue("q", auto_delete=True)
    ch.consume("q", tag="c")
    cluster.is_busy = True  # only this node has turns: nobody has deleted the queue yet
    ch.send(commands.Channel.Close(200, "", 0, 0))
    other.send(commands.Queue.Declare(queue="q", auto_delete=True))
    for _ in range(3):
        cluster.nodes["b"].turn()
    cluster.is_busy = False
    cluster.run()
    other.expect(commands.Queue.DeclareOk)
    other.send(commands.Queue.Bind(queue="q", exchange="amq.fanout", routing_key="k"))
    other.expect(commands.Queue.BindOk)
    cluster.advance(1.0)
    assert other.queue_exists("q")


def test_what_no_disk_has_outlives_each_node(cluster):
    ch = channel(cluster, "c")
    ch.declare_exchange("x", "direct")
    ch.declare_queue("q")
    for node in "abab":
        cluster.nodes[node].stop()
        cluster.advance(2.0)
        cluster.nodes[node].start()
        cluster.advance(2.0)
    other = channel(cluster, "a")
    other.bind("q", "x", "k")
    other.publish(b"m", exchange="x", key="k")
    assert ch.get_bodies("q") == [b"m"]


@contextmanager
def one_breath(cluster):
    """All that clients send in this block comes before any node has its turn."""
    cluster.is_busy = True
    yield
    cluster.is_busy = False
    cluster.run()


def test_what_comes_behind_a_delete_that_is_not_answered_finds_no_queue(cluster):
    ch = channel(cluster, "c")
    ch.declare_queue("q")
    with one_breath(cluster):
        ch.send(commands.Queue.Delete(queue="q", nowait=True))
        ch.publish(b"m", key="q", mandatory=True)
    assert ch.expect_return().body == b"m"


def test_an_auto_delete_queue_is_gone_when_its_last_consumer_is(cluster):
    ch, other = channel(cluster, "c"), channel(cluster, "c")
    ch.declare_queue("q", auto_delete=True)
    ch.consume("q", "t")
    with one_breath(cluster):
        ch.send(commands.Basic.Cancel(consumer_tag="t"))
        other.send(commands.Queue.Declare(queue="q", passive=True))
    assert other.expect(commands.Channel.Close).reply_code == 404


def test_nobody_sees_the_bcc_keys_of_another_nodes_client(cluster):
    ch = channel(cluster, "c")
    ch.declare_queue("q", durable=True)
    channel(cluster, "b").declare_queue("r", durable=True)
    for name in "qr":
        ch.publish(b"m", key=name, properties=Basic.Properties(headers={"BCC": ["x"], "h": 1}))
        assert ch.must_get(name).properties.headers == {"h": 1}


@pytest.mark.parametrize("arguments", [{}, {"x-queue-type": "quorum"}])
def test_a_queue_with_a_consumer_does_not_expire_on_nodes_that_do_not_lead_it(cluster, arguments):
    ch = channel(cluster, "b")
    ch.declare_queue("q", durable=True, arguments={"x-expires": 9000, **arguments})
    ch.consume("q")
    cluster.nodes["a"].stop()
    cluster.advance(1.0)
    cluster.nodes["a"].start()
    cluster.advance(5.0)
    # It is the smaller one of two limits that holds.
    set_policy(cluster.administered, "/", "p", "q", {"expires": 5000})
    cluster.advance(20.0)
    assert ch.queue_exists("q")
    ch.close()
    cluster.advance(6.0)
    assert not channel(cluster, "a").queue_exists("q")


def test_the_connections_of_all_nodes_count_in_the_limits(cluster):
    for node in "aab":
        channel(cluster, node)
    cluster.advance(0.5)
    found = broker(cluster, "c")
    assert found.vhosts["/"].remote_connections == 3
    user = found.users.users["guest"]
    assert (user.remote_connections, user.remote_channels) == (3, 3)


def test_a_consumer_gets_a_long_queue_of_another_node(cluster):
    """More than may be on its way at once."""
    leading, ch = channel(cluster, "b"), channel(cluster, "c")
    leading.declare_queue("q", durable=True)
    for _ in range(6):
        leading.publish(bytes(600_000), key="q")
    ch.consume("q", "t", no_ack=True)
    for _ in range(6):
        ch.expect_delivery(bytes(600_000))
    leading.delete_queue("q")
    assert ch.expect(Basic.Cancel).consumer_tag == "t"
