"""Logins that must fail, and limits on the resources they consume."""

from typing import Any

import pytest
from argon2 import extract_parameters
from argon2.low_level import Type, hash_secret, verify_secret
from pamqp import frame
from pamqp.commands import Basic, Connection, Queue

from amqbroker.auth import passwords
from amqbroker.auth.certificates import TlsPeer
from amqbroker.auth.passwords import hash_password, rabbit_hash, verify
from amqbroker.core.broker import Broker
from amqbroker.management.access import users
from amqbroker.node import PeerInfo
from amqbroker.sessions.registry import registry_of
from tests.support.cases import long_after
from tests.support.node import MemoryNode
from tests.support.peer import Peer

AFAR = ("192.0.2.1", "2001:db8::1", "::ffff:192.0.2.1", "128.0.0.1", "not an address")
REFUSED = (
    "ACCESS_REFUSED - Login was refused using authentication mechanism PLAIN. For details see the "
    "broker logfile."
)
LOGINS = 1000
START_OK = frame.marshal(
    Connection.StartOk(mechanism="PLAIN", response="\0guest\0wrong", locale="en_US"), 0
)


@pytest.fixture
def node() -> MemoryNode:
    return MemoryNode()


@pytest.fixture
def broker(node: MemoryNode) -> Broker:
    """A broker with one user per hash format, and one without a password."""
    broker = node.broker
    users.add_user(broker, "argon", hash_password(b"argon-pw", bytes(16)))
    users.add_user(broker, "rabbit", rabbit_hash(b"rabbit-pw", b"salt"))
    users.add_user(broker, "nopassword", None)
    return broker


def log_in(node: MemoryNode, user: str, password: str, host: str = "127.0.0.1") -> Peer:
    """Send a login, and return the peer."""
    peer = Peer(node.transport(host))
    peer.greet()
    peer.log_in(user, password)
    return peer


@pytest.mark.parametrize("host", AFAR)
def test_remote_guest_login_is_rejected(node: MemoryNode, host: str) -> None:
    """The password is already cached from a local login."""
    node.connect()
    log_in(node, "guest", "guest", host).expect_connection_close(403, REFUSED)


@pytest.mark.parametrize("host", AFAR)
def test_remote_guest_certificate_login_is_rejected(node: MemoryNode, host: str) -> None:
    tls = TlsPeer("TLSv1.3", "TLS_AES_256_GCM_SHA384", True, "guest", 0.1, 60.0)
    peer = Peer(node.transport(host, ("EXTERNAL",), tls))
    peer.greet()
    peer.start_ok("EXTERNAL", "")
    assert peer.expect(Connection.Close).reply_code == 403


@long_after(
    9,
    ("user", "password"),
    [
        *(("argon", word) for word in ("", "argon", "argon-p", "argon-pw ", "Argon-pw")),
        *(("rabbit", word) for word in ("", "rabbit", "rabbit-pww", "guest")),
        *(("nopassword", word) for word in ("", "None", "nopassword")),
        *(("nobody", word) for word in ("", "nobody", "argon-pw")),
        *((name, "argon-pw") for name in ("", "ARGON", "argon ", " argon", "argon\n")),
    ],
)
def test_a_wrong_name_or_password_is_rejected(
    node: MemoryNode, broker: Broker, user: str, password: str
) -> None:
    log_in(node, user, password).expect_connection_close(403, REFUSED)
    assert broker.open_connections == 0


def test_stored_hash_is_rejected_as_password(node: MemoryNode, broker: Broker) -> None:
    """Reading the data directory must not be enough to log in."""
    for name in ("argon", "rabbit"):
        stored = broker.users.password_hash(name)
        assert stored is not None
        log_in(node, name, stored).expect_connection_close(403, REFUSED)


def test_deleted_user_cannot_log_in(node: MemoryNode, broker: Broker) -> None:
    users.set_permissions(broker, "/", "argon", ".*", ".*", ".*")
    node.connect("argon").close()
    users.delete_user(broker, "argon")
    log_in(node, "argon", "argon-pw").expect_connection_close(403, REFUSED)


@pytest.mark.parametrize("change", ["deleted", "password"])
def test_login_fails_if_user_changes_during_password_check(
    node: MemoryNode, broker: Broker, change: str
) -> None:
    node.paused = True
    peer = Peer(node.transport())
    node.paused = False
    peer.greet()
    node.paused = True
    peer.log_in("argon", "argon-pw")
    node.hand_over()
    (check,) = node.node.take_password_checks(1)
    if change == "deleted":
        users.delete_user(broker, "argon")
    else:
        users.change_password(broker, "argon", rabbit_hash(b"new", b"salt"))
    node.node.password_checked(check, True, node.now)
    node.paused = False
    if change == "deleted":
        peer.expect_connection_close(403, REFUSED)
    # The old password was valid when the check began, but new logins must fail.
    log_in(node, "argon", "argon-pw").expect_connection_close(403, REFUSED)


def test_a_method_sent_before_the_login_drops_the_connection(node: MemoryNode) -> None:
    for method in (
        Connection.TuneOk(2047, 131072, 0),
        Connection.Open("/"),
        Basic.Publish(routing_key="q"),
    ):
        peer = Peer(node.transport())
        peer.greet()
        peer.send(0 if isinstance(method, Connection.TuneOk | Connection.Open) else 1, method)
        # A publish without content is incomplete, so the handshake timeout ends that connection.
        node.advance(10.1)
        peer.expect_dropped()
    assert node.broker.open_connections == 0


def test_methods_pipelined_after_a_wrong_password_are_ignored(node: MemoryNode) -> None:
    peer = Peer(node.transport())
    peer.greet()
    node.paused = True
    peer.log_in("guest", "wrong")
    peer.send(0, Connection.TuneOk(2047, 131072, 0))
    peer.send(0, Connection.Open("/"))
    node.paused = False
    peer.expect_connection_close(403, REFUSED)
    assert node.broker.open_connections == 0


# The cost of logins.


class Work:
    """Records the memory and time cost of every password hash."""

    def __init__(self) -> None:
        self.done: list[tuple[int, int]] = []

    def hash(self, secret: bytes, salt: bytes, **cost: Any) -> bytes:
        self.done.append((cost["memory_cost"], cost["time_cost"]))
        return hash_secret(secret, salt, **cost)

    def verify(self, encoded: bytes, secret: bytes, kind: Type) -> bool:
        cost = extract_parameters(encoded.decode())
        self.done.append((cost.memory_cost, cost.time_cost))
        return verify_secret(encoded, secret, kind)


@pytest.fixture
def work(monkeypatch: pytest.MonkeyPatch) -> Work:
    work = Work()
    monkeypatch.setattr(passwords, "hash_secret", work.hash)
    monkeypatch.setattr(passwords, "verify_secret", work.verify)
    return work


@pytest.mark.parametrize("user", ["argon", "rabbit", "nopassword", "nobody", "guest"])
@pytest.mark.parametrize("host", ["127.0.0.1", "192.0.2.1"])
def test_hashing_cost_does_not_reveal_whether_a_user_exists(
    node: MemoryNode, broker: Broker, user: str, host: str, work: Work
) -> None:
    """Every failure costs one identical hash. The cost is counted, because timing is noisy."""
    work.done.clear()
    log_in(node, user, "wrong", host).expect_connection_close(403, REFUSED)
    assert work.done == [(passwords.MEMORY_KIB, passwords.PASSES)]


@pytest.mark.parametrize("host", ["192.0.2.1", "127.0.0.1"])
def test_login_flood_does_not_starve_other_addresses(node: MemoryNode, host: str) -> None:
    """Open connections are served at once.

    A login from another address waits for only one password check.
    """
    ch = node.channel()
    ch.declare_queue("q")
    other = Peer(node.transport("192.0.2.2"))
    other.greet()
    node.paused = True
    for number in range(10_000, 10_000 + LOGINS):
        node.node.client_connected(number, PeerInfo(host, 1, "127.0.0.1", 5672), node.now)
        node.node.client_received(number, b"AMQP\x00\x00\x09\x01" + START_OK, node.now)
    other.log_in("alice", "alice-pw")
    node.hand_over()
    node.node.end_turn(node.now)
    # A turn does no hash work of its own, and gives out no more than is asked for.
    (first,) = node.node.take_password_checks(1)
    assert first.connection_id >= 10_000
    ch.send(Queue.Purge(queue="q"))
    node.hand_over()
    assert node.take_output(ch.peer) > 0
    (second,) = node.node.take_password_checks(1)
    assert second.password == b"alice-pw"
    node.node.password_checked(second, verify(second.stored_hash, second.password), node.now)
    node.node.end_turn(node.now)
    assert registry_of(node.broker).clients[second.connection_id].user.name == "alice"
