"""Isolation between virtual hosts, connections and users."""

import pytest
from pamqp.commands import Basic, Connection, Exchange, Queue

from amqbroker.auth.passwords import rabbit_hash
from amqbroker.core.broker import Broker
from amqbroker.management.access import users, vhosts
from tests.support.node import MemoryNode
from tests.support.peer import Channel, Peer


@pytest.fixture
def node() -> MemoryNode:
    """A node with a queue, an exchange and a secret message in the virtual host `/`."""
    node = MemoryNode()
    owner = node.channel()
    owner.declare_queue("q")
    owner.declare_exchange("x", "fanout")
    owner.bind("q", "x")
    owner.fill("q", b"secret")
    return node


@pytest.fixture
def broker(node: MemoryNode) -> Broker:
    return node.broker


@pytest.fixture
def stranger(node: MemoryNode) -> Channel:
    """A channel of a user who has permissions only in the virtual host `other`."""
    return node.connect("stranger", "other").open_channel()


def test_opening_a_vhost_needs_permission(node: MemoryNode) -> None:
    for name in ("/", "/other", "other/", "OTHER", "other\0", "", "*", ".*"):
        peer = Peer(node.transport())
        peer.greet()
        peer.log_in("stranger", "stranger-pw")
        peer.tune_ok()
        peer.send(0, Connection.Open(name))
        assert peer.expect(Connection.Close).reply_code == 530


@pytest.mark.parametrize(
    "method",
    [
        Queue.Declare(queue="q", passive=True),
        Queue.Purge(queue="q"),
        Queue.Bind(queue="q", exchange="amq.direct", routing_key="k"),
        Basic.Consume(queue="q"),
        Basic.Get(queue="q"),
        Exchange.Declare(exchange="x", passive=True),
        Exchange.Bind(destination="amq.direct", source="x", routing_key="k"),
    ],
    ids=lambda method: str(method.name),
)
def test_a_queue_in_another_vhost_is_not_found(
    stranger: Channel, method: Basic.Get, node: MemoryNode
) -> None:
    close = stranger.fails(method, 404)
    assert "in vhost 'other'" in close.reply_text
    assert node.queue("q").ready_count() == 1


def test_a_publish_stays_in_its_vhost(node: MemoryNode, stranger: Channel) -> None:
    stranger.publish(b"m", key="q")
    stranger.expect_nothing()
    stranger.publish(b"m", exchange="x")
    stranger.expect_channel_close(404)
    assert node.queue("q").ready_count() == 1


def test_deletion_does_not_affect_other_vhosts(node: MemoryNode, stranger: Channel) -> None:
    assert stranger.delete_queue("q") == 0
    stranger.call(Exchange.Delete(exchange="x"), Exchange.DeleteOk)
    assert node.queue("q").ready_count() == 1
    assert "x" in node.vhost().exchanges


def test_a_dead_letter_stays_in_its_vhost(node: MemoryNode, stranger: Channel) -> None:
    stranger.declare_queue("mine", arguments={"x-dead-letter-exchange": "x", "x-message-ttl": 0})
    stranger.publish(b"m", key="mine")
    node.advance(1.0)
    assert node.queue("q").ready_count() == 1


def test_exclusive_queue_is_locked_to_other_connections(node: MemoryNode) -> None:
    node.channel().declare_queue("mine", exclusive=True)
    thief = node.channel()
    for method in (
        Queue.Declare(queue="mine", exclusive=True),
        Queue.Declare(queue="mine", passive=True),
        Queue.Bind(queue="mine", exchange="amq.fanout", routing_key=""),
        Queue.Purge(queue="mine"),
        Queue.Delete(queue="mine"),
        Basic.Consume(queue="mine"),
        Basic.Get(queue="mine"),
    ):
        thief.fails(method, 405)


def test_delivery_tag_of_another_channel_is_rejected(node: MemoryNode) -> None:
    owner = node.channel()
    delivered = owner.must_get("q")
    thief = owner.peer.channel(9)
    thief.open()
    thief.send(Basic.Ack(delivered.tag))
    thief.expect_channel_close(406)
    assert node.queue("q").unacked_count == 1


def test_forged_user_id_is_rejected(node: MemoryNode, broker: Broker) -> None:
    users.add_user(broker, "ann", rabbit_hash(b"ann-pw", b"salt"))
    users.set_permissions(broker, "/", "ann", ".*", ".*", ".*")
    ch = node.connect("ann").open_channel()
    ch.publish(b"m", key="q", properties=Basic.Properties(user_id="guest"))
    ch.expect_channel_close(406)


def test_a_reply_address_cannot_be_guessed(node: MemoryNode) -> None:
    requester = node.channel()
    requester.consume("amq.rabbitmq.reply-to", no_ack=True)
    thief = node.channel()
    for key in ("amq.rabbitmq.reply-to", "amq.rabbitmq.reply-to.", "amq.rabbitmq.reply-to.1"):
        thief.publish(b"m", key=key)
    thief.expect_nothing()
    requester.expect_nothing()


def test_wildcards_do_not_bypass_topic_permissions(node: MemoryNode, broker: Broker) -> None:
    """A user who may read only `news.*` keys cannot bind with a wider pattern."""
    users.add_user(broker, "ann", rabbit_hash(b"ann-pw", b"salt"))
    users.set_permissions(broker, "/", "ann", ".*", ".*", ".*")
    users.set_topic_permissions(broker, "/", "ann", "amq.topic", "^$", r"^news\.[^.#*]+$")
    ch = node.connect("ann").open_channel()
    ch.declare_queue("mine")
    ch.declare_exchange("relay", "topic")
    for key in ("#", "*.*", "news.#", "news.*", "#.secret", "", "news", "xnews.a"):
        ch.fails(Queue.Bind(queue="mine", exchange="amq.topic", routing_key=key), 403)
        ch.fails(Exchange.Bind(destination="relay", source="amq.topic", routing_key=key), 403)
        ch.publish(b"m", exchange="amq.topic", key=key or "a")
        ch.expect_channel_close(403)
        ch.open()
    ch.bind("mine", "amq.topic", "news.today")


def test_recreated_user_and_vhost_inherit_no_permissions(node: MemoryNode, broker: Broker) -> None:
    vhosts.delete_vhost(broker, "other")
    vhosts.add_vhost(broker, "other")
    peer = Peer(node.transport())
    peer.greet()
    peer.log_in("stranger", "stranger-pw")
    peer.tune_ok()
    peer.send(0, Connection.Open("other"))
    assert peer.expect(Connection.Close).reply_code == 530
