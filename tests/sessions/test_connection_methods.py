"""Out-of-order handshake methods, and access checks on connection.open."""

import pytest
from pamqp.commands import Connection

from amqbroker.auth.certificates import TlsPeer
from amqbroker.auth.passwords import verify
from amqbroker.queues.rules.effective import NO_LIMIT
from amqbroker.sessions.registry import registry_of
from tests.support.node import MemoryNode
from tests.support.peer import PROTOCOL_HEADER, Peer


def _greeted(node: MemoryNode) -> Peer:
    peer = Peer(node.transport())
    peer.greet()
    return peer


def test_a_pipelined_handshake_waits_for_the_password_check(node: MemoryNode) -> None:
    peer = Peer(node.transport())
    node.paused = True
    peer.send_raw(PROTOCOL_HEADER)
    peer.log_in()
    peer.send(0, Connection.TuneOk(2047, 131072, 0))
    peer.send(0, Connection.Open("/"))
    node.hand_over()
    assert node.core_client(peer).must_pause()
    node.paused = False
    peer.expect(Connection.Start)
    peer.expect(Connection.Tune)
    peer.expect(Connection.OpenOk)


@pytest.mark.parametrize(
    ("name", "logged"),
    [
        ("amqp://ann:s3cret@mq/", "amqp://ann:***@mq/"),
        ("worker of amqps://ann:s3cret@mq", "worker of amqps://ann:***@mq"),
        ("reset-password:mail", "reset-password:mail"),
    ],
)
def test_the_log_hides_the_password_of_a_url_in_a_connection_name(node, name, logged):
    peer = _greeted(node)
    peer.log_in(properties={"connection_name": name})
    peer.tune_ok()
    peer.open()
    assert f", name '{logged}'" in node.log_lines[-1]


def test_a_client_is_paused_while_its_password_is_checked(node: MemoryNode) -> None:
    peer = _greeted(node)
    node.paused = True
    peer.log_in()
    node.hand_over()
    client = node.core_client(peer)
    assert client.must_pause()
    node.paused = False
    peer.tune_ok()
    assert not client.must_pause()
    peer.open()


def test_methods_pipelined_behind_a_wrong_password_are_not_executed(node: MemoryNode) -> None:
    peer = _greeted(node)
    node.paused = True
    peer.log_in(password="wrong")
    peer.send(0, Connection.TuneOk(2047, 131072, 0))
    peer.send(0, Connection.Open("/"))
    node.paused = False
    assert peer.expect(Connection.Close).reply_code == 403
    assert node.broker.open_connections == 0
    node.advance(3.1)
    peer.expect_dropped()


def test_a_disconnect_during_the_password_check_leaves_no_client(node: MemoryNode) -> None:
    peer = _greeted(node)
    node.paused = True
    peer.log_in()
    node.hand_over()
    checks = node.node.take_password_checks(1)
    peer.drop()
    for check in checks:
        node.node.password_checked(check, True, node.now)
    node.paused = False
    node.run()
    assert registry_of(node.broker).clients == {}


@pytest.mark.parametrize("password", ["alice-pw", "wrong"])
def test_a_correct_password_is_cached_although_its_client_has_left(
    node: MemoryNode, password: str
) -> None:
    peer = _greeted(node)
    node.paused = True
    peer.log_in("alice", password)
    node.hand_over()
    (check,) = node.node.take_password_checks(1)
    node.core_client(peer).finish()
    node.node.password_checked(check, verify(check.stored_hash, check.password), node.now)
    is_cached = node.broker.users.matches_cached_password("alice", password.encode())
    assert is_cached == (password != "wrong")
    node.paused = False


def test_a_client_closed_during_the_password_check_is_not_logged_in(
    node: MemoryNode,
) -> None:
    peer = _greeted(node)
    node.paused = True
    peer.log_in()
    node.hand_over()
    (check,) = node.node.take_password_checks(1)
    client = node.core_client(peer)
    client.force_close("the reason")
    node.node.password_checked(check, True, node.now)
    assert client.user.name == ""
    node.paused = False
    node.run()
    assert peer.transport.receive(0) == b""


def test_a_repeated_login_skips_the_password_hash_check(node: MemoryNode) -> None:
    node.connect().close()
    peer = _greeted(node)
    node.paused = True
    peer.log_in()
    node.hand_over()
    assert node.node.take_password_checks(1) == []
    node.paused = False
    peer.tune_ok()
    peer.open()


def test_a_user_deleted_during_the_password_check_is_refused(node: MemoryNode) -> None:
    peer = _greeted(node)
    node.paused = True
    peer.log_in("alice", "alice-pw")
    node.hand_over()
    node.broker.users.remove("alice")
    node.paused = False
    assert peer.expect(Connection.Close).reply_code == 403
    assert any("user 'alice' - the user was deleted" in line for line in node.log_lines)


@pytest.mark.parametrize("limit", ["node", "vhost"])
def test_connection_limits_count_only_open_connections(node: MemoryNode, limit: str) -> None:
    first = node.connect()
    node.vhost().max_connections = 2 if limit == "vhost" else NO_LIMIT
    second = node.connect()
    third = _greeted(node)
    third.log_in()
    third.tune_ok()
    if limit == "vhost":
        third.send(0, Connection.Open("/"))
        third.expect_connection_close(
            530,
            "NOT_ALLOWED - access to vhost '/' refused for user 'guest': "
            "connection limit (2) is reached",
        )
    first.drop()
    second.close()
    assert (node.broker.open_connections, node.vhost().connections) == (0, 0)
    node.connect()


def test_a_vhost_connection_limit_ignores_other_vhosts(node: MemoryNode) -> None:
    node.connect()
    node.vhost("other").max_connections = 1
    node.connect("stranger", "other")
    assert (node.vhost().connections, node.vhost("other").connections) == (1, 1)


@pytest.mark.parametrize(
    "method",
    [
        Connection.Open("/"),
        Connection.TuneOk(2047, 131072, 0),
        Connection.CloseOk(),
        Connection.SecureOk("x"),
    ],
    ids=lambda method: str(method.name),
)
def test_an_out_of_order_handshake_method_is_refused(
    node: MemoryNode, method: Connection.Open
) -> None:
    """An open connection is closed with 504. During the handshake, the socket is just dropped."""
    running = node.connect()
    running.send(0, method)
    running.expect_connection_close(
        504, "CHANNEL_ERROR - unexpected method in connection state running"
    )
    starting = _greeted(node)
    starting.send(0, method)
    node.advance(3.1)
    starting.expect_dropped()


WITH_EXTERNAL = ("EXTERNAL", "PLAIN")


def _with_tls(
    node: MemoryNode,
    user: str,
    *,
    verified: bool = True,
    address: str = "127.0.0.1",
    valid_s: float = 3600.0,
) -> Peer:
    """Return a greeted peer with a certificate for `user`, on a listener that offers EXTERNAL."""
    tls = TlsPeer("TLSv1.3", "TLS_AES_256_GCM_SHA384", verified, user, 0.5, valid_s)
    peer = Peer(node.transport(address, WITH_EXTERNAL, tls))
    peer.greet()
    return peer


def test_external_logs_in_the_user_named_by_the_certificate(node: MemoryNode) -> None:
    peer = _with_tls(node, "alice")
    assert peer.start is not None
    assert peer.start.mechanisms == "EXTERNAL PLAIN"
    peer.start_ok("EXTERNAL", "")
    peer.tune_ok()
    peer.open()
    (client,) = registry_of(node.broker).clients.values()
    assert client.user.name == "alice"


@pytest.mark.parametrize(
    ("user", "address"), [("", "127.0.0.1"), ("nobody", "127.0.0.1"), ("guest", "192.0.2.1")]
)
def test_certificate_without_matching_user_is_rejected(
    node: MemoryNode, user: str, address: str
) -> None:
    peer = _with_tls(node, user, address=address)
    peer.start_ok("EXTERNAL", "guest")
    assert peer.expect(Connection.Close).reply_code == 403
    node.advance(3.1)
    peer.expect_dropped()


def test_external_without_a_verified_certificate_is_an_unknown_mechanism(node: MemoryNode) -> None:
    plain = Peer(node.transport("127.0.0.1", WITH_EXTERNAL))
    plain.greet()
    for peer in (plain, _with_tls(node, "alice", verified=False)):
        assert peer.start is not None
        assert peer.start.mechanisms == "PLAIN"
        peer.start_ok("EXTERNAL", "alice")
        node.advance(3.1)
        peer.expect_dropped()


def test_the_tls_handshake_counts_towards_the_handshake_timeout(node: MemoryNode) -> None:
    peer = _with_tls(node, "alice")
    node.advance(9.4)
    assert len(registry_of(node.broker).clients) == 1
    node.advance(0.2)
    peer.expect_dropped()


def test_a_connection_is_closed_when_its_login_certificate_expires(node: MemoryNode) -> None:
    peer = _with_tls(node, "alice", valid_s=100.0)
    peer.start_ok("EXTERNAL", "")
    peer.tune_ok()
    peer.open()
    other = _with_tls(node, "alice", valid_s=100.0)
    other.log_in("alice", "alice-pw")
    other.tune_ok()
    other.open()
    node.advance(99.0)
    assert peer.is_alive()
    node.advance(2.0)
    peer.expect_connection_close(320, "CONNECTION_FORCED - credential expired")
    assert other.is_alive()


@pytest.mark.parametrize("user", ["guest", "nobody"])
def test_a_remote_login_of_a_loopback_user_does_not_reveal_a_valid_password(
    node: MemoryNode, user: str
) -> None:
    """The correct password is hashed and refused exactly like a wrong one."""
    node.connect().close()
    for password in ("guest", "wrong"):
        peer = Peer(node.transport("192.0.2.1"))
        peer.greet()
        node.paused = True
        peer.log_in(user, password)
        node.hand_over()
        (check,) = node.node.take_password_checks(1)
        node.node.password_checked(check, verify(check.stored_hash, check.password), node.now)
        node.paused = False
        assert peer.expect(Connection.Close).reply_code == 403
