"""Changes to users, virtual hosts, topic permissions and limits while clients are connected.

These tests run in memory only, because such changes cannot be made over AMQP.
"""

import pytest
from pamqp import commands
from pamqp.commands import Basic, Connection, Exchange, Queue

from amqbroker.auth.certificates import TlsPeer
from amqbroker.auth.passwords import rabbit_hash
from amqbroker.core.broker import Broker
from amqbroker.management.access import users, vhosts
from tests.support.peer import Channel, Peer

from .conftest import Bench


def _broker(bench: Bench) -> Broker:
    return bench.administered


def _ann(bench: Bench) -> Channel:
    """Add the user `ann` with all permissions on `/`, and return a channel of hers."""
    broker = _broker(bench)
    users.add_user(broker, "ann", rabbit_hash(b"ann-pw", b"salt"))
    users.set_permissions(broker, "/", "ann", ".*", ".*", ".*")
    return bench.connect("ann", "ann-pw").open_channel()


def _opening(bench: Bench, user: str = "guest") -> Peer:
    """Return a peer that has sent connection.open for `/`."""
    peer = bench.raw()
    peer.greet()
    peer.log_in(user, "guest" if user == "guest" else f"{user}-pw")
    peer.tune_ok()
    peer.send(0, Connection.Open("/"))
    return peer


# Limits.


def test_vhost_connection_limit_is_enforced(memory_bench: Bench) -> None:
    first = memory_bench.connect()
    vhosts.set_vhost_limits(_broker(memory_bench), "/", {"max-connections": 1})
    _opening(memory_bench).expect_connection_close(
        530,
        "NOT_ALLOWED - access to vhost '/' refused for user 'guest': connection limit (1) is "
        "reached",
        method=Connection.Open,
    )
    first.close()
    memory_bench.connect()


def test_user_connection_limit_is_enforced(memory_bench: Bench) -> None:
    first = _ann(memory_bench).peer
    users.set_user_limits(_broker(memory_bench), "ann", {"max-connections": 1})
    _opening(memory_bench, "ann").expect_connection_close(
        530,
        "NOT_ALLOWED - connection refused for user 'ann': user connection limit (1) is reached",
        method=Connection.Open,
    )
    memory_bench.connect()
    first.drop()
    memory_bench.connect("ann", "ann-pw")


def test_user_channel_limit_counts_all_connections(memory_bench: Bench) -> None:
    _ann(memory_bench)
    users.set_user_limits(_broker(memory_bench), "ann", {"max-channels": 2})
    second = memory_bench.connect("ann", "ann-pw")
    second.open_channel().close()
    second.open_channel()
    second.send(7, commands.Channel.Open())
    close = second.expect_connection_close(
        530,
        "NOT_ALLOWED - number of channels opened for user 'ann' has reached the maximum allowed "
        "user limit of (2)",
    )
    assert (close.class_id, close.method_id) == (0, 0)
    memory_bench.connect().open_channel()


def test_vhost_queue_limit_is_enforced(memory_bench: Bench) -> None:
    ch = memory_bench.channel()
    ch.declare_queue("q1")
    vhosts.set_vhost_limits(_broker(memory_bench), "/", {"max-queues": 1})
    ch.declare_queue("q1")
    ch.fails(
        Queue.Declare(queue="q2"),
        406,
        "PRECONDITION_FAILED - cannot declare queue 'q2': queue limit in vhost '/' (1) is reached",
    )
    ch.delete_queue("q1")
    ch.declare_queue("q2")


def test_vhost_default_type_applies_if_flags_allow(memory_bench: Bench) -> None:
    vhosts.add_vhost(_broker(memory_bench), "/", default_queue_type="quorum")
    ch = memory_bench.channel()
    ch.declare_queue("q", durable=True)
    ch.declare_queue("q", durable=True, arguments={"x-queue-type": "quorum"})
    ch.fails(Queue.Declare(queue="q", durable=True, arguments={"x-queue-type": "classic"}), 406)
    ch.declare_queue("transient")
    ch.declare_queue("transient", arguments={"x-queue-type": "classic"})


def test_a_new_default_type_does_not_break_the_declaration_of_an_existing_queue(memory_bench):
    ch = memory_bench.channel()
    ch.declare_queue("q", durable=True)
    vhosts.add_vhost(_broker(memory_bench), "/", default_queue_type="quorum")
    ch.declare_queue("q", durable=True)
    assert _broker(memory_bench).vhosts["/"].queues["q"].type.name == "classic"


# Forced closes.


def test_a_deleted_users_connections_are_closed(memory_bench: Bench) -> None:
    peer = _ann(memory_bench).peer
    users.delete_user(_broker(memory_bench), "ann")
    peer.expect_connection_close(320, "CONNECTION_FORCED - user 'ann' is deleted")


def test_a_deleted_vhosts_connections_are_closed(memory_bench: Bench) -> None:
    peer = memory_bench.connect("stranger", "stranger-pw", "other")
    here = memory_bench.connect()
    vhosts.delete_vhost(_broker(memory_bench), "other")
    peer.expect_connection_close(320, "CONNECTION_FORCED - vhost 'other' is deleted")
    assert here.is_alive()


def test_certificate_expiry_closes_the_connection(memory_bench: Bench) -> None:
    tls = TlsPeer("TLSv1.3", "TLS_AES_256_GCM_SHA384", True, "alice", 0.1, 60.0)
    peer = Peer(memory_bench.node.transport("192.0.2.1", ("EXTERNAL",), tls))
    memory_bench.peers.append(peer)
    peer.greet()
    peer.start_ok("EXTERNAL", "")
    peer.tune_ok()
    peer.open()
    memory_bench.advance(59.0)
    assert peer.is_alive()
    memory_bench.advance(1.1)
    peer.expect_connection_close(320, "CONNECTION_FORCED - credential expired")


# Permissions.


def test_revocation_applies_to_the_next_method(memory_bench: Bench) -> None:
    ch = _ann(memory_bench)
    ch.declare_queue("q")
    for _ in range(20):
        ch.publish(b"m", key="q")
    ch.wait_ready("q", 20)
    users.set_permissions(_broker(memory_bench), "/", "ann", "", "", "")
    memory_bench.node.run()
    refused = "ACCESS_REFUSED - {} access to {} in vhost '/' refused for user 'ann'"
    ch.publish(b"m", key="q")
    ch.expect_channel_close(403, refused.format("write", "exchange 'amq.default'"))
    ch.open()
    ch.fails(Basic.Get(queue="q"), 403, refused.format("read", "queue 'q'"))
    ch.fails(Queue.Delete(queue="q"), 403, refused.format("configure", "queue 'q'"))
    users.set_permissions(_broker(memory_bench), "/", "ann", ".*", ".*", ".*")
    memory_bench.node.run()
    ch.publish(b"m", key="q")
    ch.wait_ready("q", 21)


TOPIC_TEXT = (
    "ACCESS_REFUSED - {} access to topic '{}' in exchange 'amq.topic' in vhost '/' refused for "
    "user 'ann'"
)


@pytest.fixture
def topical(memory_bench: Bench) -> Channel:
    """A channel of `ann`, who may publish to `ann.*` and bind to `news.*` on amq.topic."""
    ch = _ann(memory_bench)
    users.set_topic_permissions(
        _broker(memory_bench), "/", "ann", "amq.topic", r"^{username}\.", r"^news\."
    )
    ch.declare_queue("q")
    return ch


def test_publishing_needs_write_on_the_routing_key(topical: Channel) -> None:
    topical.publish(b"m", exchange="amq.topic", key="ann.x")
    topical.expect_nothing()
    for key in ("bob.x", "", "annx"):
        topical.publish(b"m", exchange="amq.topic", key=key)
        topical.expect_channel_close(403, TOPIC_TEXT.format("write", key), method=Basic.Publish)
        topical.open()


@pytest.mark.parametrize("name", ["CC", "BCC"])
def test_cc_and_bcc_keys_need_write(topical: Channel, name: str) -> None:
    topical.publish(
        b"m",
        exchange="amq.topic",
        key="ann.x",
        properties=Basic.Properties(headers={name: ["ann.y", "bob.x"]}),
    )
    topical.expect_channel_close(403, TOPIC_TEXT.format("write", "bob.x"))


def test_binding_needs_read_on_the_binding_key(topical: Channel) -> None:
    topical.bind("q", "amq.topic", "news.#")
    for method in (Queue.Bind, Queue.Unbind):
        for key in ("#", "*.x", "ann.x"):
            topical.fails(
                method(queue="q", exchange="amq.topic", routing_key=key),
                403,
                TOPIC_TEXT.format("read", key),
            )
    topical.declare_exchange("x", "fanout")
    for other in (Exchange.Bind, Exchange.Unbind):
        topical.fails(
            other(destination="x", source="amq.topic", routing_key="#"),
            403,
            TOPIC_TEXT.format("read", "#"),
        )


def test_other_exchanges_and_users_are_unrestricted(topical: Channel, memory_bench: Bench) -> None:
    topical.declare_exchange("mine", "topic")
    users.set_topic_permissions(_broker(memory_bench), "/", "ann", "amq.direct", "^$", "^$")
    for exchange in ("mine", "amq.direct"):
        topical.bind("q", exchange, "k")
        topical.publish(b"m", exchange=exchange, key="k")
    topical.wait_ready("q", 2)
    guest = memory_bench.channel()
    guest.publish(b"m", exchange="amq.topic", key="bob.x")
    guest.expect_nothing()


def test_topic_patterns_expand_variables(memory_bench: Bench) -> None:
    """`{username}` and `{vhost}` are expanded. `{client_id}` does not exist in AMQP."""
    ch = _ann(memory_bench)
    users.set_topic_permissions(
        _broker(memory_bench), "/", "ann", "amq.topic", "^{vhost}/{username}/{client_id}$", ""
    )
    ch.publish(b"m", exchange="amq.topic", key="//ann/{client_id}")
    ch.expect_nothing()
    ch.publish(b"m", exchange="amq.topic", key="//ann/ann")
    ch.expect_channel_close(403)
    ch.open()
    ch.fails(Queue.Bind(queue="", exchange="amq.topic", routing_key="news"), 404)
    ch.declare_queue("q")
    ch.fails(Queue.Bind(queue="q", exchange="amq.topic", routing_key="news"), 403)


def test_expanded_names_match_literally(memory_bench: Bench) -> None:
    broker = _broker(memory_bench)
    users.add_user(broker, ".*", rabbit_hash(b"secret", b"salt"))
    users.set_permissions(broker, "/", ".*", ".*", ".*", ".*")
    users.set_topic_permissions(broker, "/", ".*", "amq.topic", "^{username}$", "")
    ch = memory_bench.connect(".*", "secret").open_channel()
    ch.publish(b"m", exchange="amq.topic", key=".*")
    ch.expect_nothing()
    ch.publish(b"m", exchange="amq.topic", key="anything")
    ch.expect_channel_close(403)
