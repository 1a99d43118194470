"""Logins with tokens, their expiry, and connection.update-secret, on an in-memory node."""

import pytest
from pamqp.commands import Basic, Connection
from pamqp.frame import marshal

from amqbroker.sessions.access.token_renewal import REFUSAL
from tests.support.auth.provider import Issuer
from tests.support.auth.token_node import TokenNode, log_in, renew
from tests.support.peer import Peer


@pytest.fixture
def node():
    return TokenNode()


def test_a_token_login_ignores_the_sasl_user_name(node):
    log_in(node, node.issuer.token(), "192.0.2.1")
    assert [client.user.name for client in node.node.registry.clients.values()] == ["svc"]


def test_loopback_users_applies_to_the_name_in_a_token(node):
    node.node.broker.users.loopback_users["svc"] = True
    log_in(node, node.issuer.token())
    remote = Peer(node.transport("192.0.2.1"))
    remote.greet()
    remote.start_ok("PLAIN", f"\0\0{node.issuer.token()}")
    assert remote.expect(Connection.Close).reply_code == 403


def test_a_connection_is_closed_when_its_token_expires(node):
    peer = log_in(node, node.issuer.token(lifetime_s=60))
    node.advance(59)
    assert not peer.waiting()
    node.advance(2)
    peer.expect_connection_close(320, "CONNECTION_FORCED - credential expired")


@pytest.mark.parametrize("lifetime_s", [10, 100])
def test_a_renewal_replaces_the_token_expiry(node, lifetime_s):
    peer = log_in(node, node.issuer.token(lifetime_s=60))
    renew(peer, node.issuer.token(lifetime_s=lifetime_s))
    node.advance(lifetime_s - 1)
    assert not peer.waiting()
    node.advance(2)
    peer.expect_connection_close(320)


def test_a_renewal_revokes_consumers_and_cached_routes(node):
    peer = log_in(node, node.issuer.token())
    channel = peer.open_channel()
    for name in ("kept", "lost"):
        channel.declare_queue(name)
        channel.consume(name, name)
    channel.publish(key="lost")
    channel.expect_delivery()
    renew(peer, node.issuer.token("read:*/kept"))
    assert channel.expect(Basic.Cancel).consumer_tag == "lost"
    channel.ack(1)
    channel.expect_nothing()
    channel.publish(key="lost")
    channel.expect_channel_close(403)


def test_a_renewal_grants_new_scopes_and_tags(node):
    peer = log_in(node, node.issuer.token("configure:*/q"))
    channel = peer.open_channel()
    channel.declare_queue("q")
    renew(peer, node.issuer.token("write:*/* read:*/* tag:impersonator"))
    channel.publish(key="q", properties=Basic.Properties(user_id="other"))
    channel.must_get("q")


@pytest.mark.parametrize(
    "make_secret",
    [
        lambda _: "password",
        lambda _: Issuer().token(),
        lambda issuer: issuer.token(lifetime_s=-1),
        lambda issuer: issuer.token(sub="other"),
        lambda issuer: issuer.token("read:elsewhere/*"),
    ],
    ids=["password", "forged", "expired", "other user", "other vhost"],
)
def test_a_bad_renewal_closes_the_connection(node, make_secret):
    peer = log_in(node, node.issuer.token())
    secret = make_secret(node.issuer)
    with peer.one_write():
        peer.send(0, Connection.UpdateSecret(secret, "renewal"))
        peer.send(0, Connection.UpdateSecret(node.issuer.token(), "too late"))
    peer.expect_connection_close(530, f"NOT_ALLOWED - {REFUSAL}", method=Connection.UpdateSecret)
    assert not any(secret in line for line in node.log_lines)


def test_a_token_does_not_change_an_internal_users_rights(node):
    peer = Peer(node.transport())
    peer.handshake()
    renew(peer, node.issuer.token("read:*/nothing", lifetime_s=1, sub="guest"))
    node.advance(2)
    peer.open_channel().declare_queue("q")


def test_a_client_cannot_pass_another_users_qualified_name_as_its_new_token(node):
    log_in(node, node.issuer.token())
    (privileged,) = node.node.registry.clients.values()
    peer = log_in(node, node.issuer.token("read:*/nothing"))
    peer.send(0, Connection.UpdateSecret(privileged.user.qualified_name(), ""))
    peer.expect_connection_close(530)


def test_a_secret_that_is_not_text_is_refused(node):
    peer = log_in(node, node.issuer.token())
    peer.send_raw(marshal(Connection.UpdateSecret("?", ""), 0).replace(b"?", b"\xff"))
    peer.expect_connection_close(530)
