"""Routing of logins to back ends, and the lookup of external users on other nodes."""

import pytest

from amqbroker.auth.backends import Authenticators
from amqbroker.auth.passwords import rabbit_hash
from amqbroker.auth.sasl import Credentials
from amqbroker.auth.users import INTERNAL, User, UserStore
from amqbroker.management.access import users
from amqbroker.management.errors import ManagementError
from amqbroker.sessions.registry import registry_of
from amqbroker.sessions.remote.proxies import open_proxy
from tests.support.auth.directory import Directory
from tests.support.cluster.access import broker, channel
from tests.support.cluster.memory import MemoryCluster
from tests.support.peer import Peer


@pytest.fixture
def store():
    return UserStore([User("ann", rabbit_hash(b"secret", b"salt"), (), {})], [])


@pytest.fixture
def authenticators(store):
    authenticators = Authenticators(store)
    authenticators.add("directory", Directory("ann", "bob", cached=True))
    return authenticators


@pytest.mark.parametrize(
    ("name", "source"), [("ann", INTERNAL), ("bob", "directory"), ("unknown", INTERNAL)]
)
def test_each_login_goes_to_one_back_end(authenticators, name, source):
    assert authenticators.create_check(Credentials(name, b"x")).source == source


def test_an_external_user_cannot_take_an_internal_name(authenticators):
    assert authenticators.cached_user(Credentials("ann", b"ann")) is None
    assert authenticators.cached_user(Credentials("bob", b"token:ann")) is None


def test_a_login_fails_if_an_internal_user_takes_the_name_during_the_check(authenticators, store):
    credentials = Credentials("bob", b"bob")
    check = authenticators.create_check(credentials)
    check.user = authenticators.cached_user(credentials)
    store.put(User("bob", None, (), {}))
    assert authenticators.complete(credentials, check) is None


def test_a_qualified_name_never_resolves_to_an_internal_user(authenticators, store):
    bob = authenticators.cached_user(Credentials("bob", b"bob"))
    copy = authenticators.find_user(bob.qualified_name())
    assert (copy.source, copy.name, copy.tags) == ("directory", "bob", ("administrator",))
    assert copy.has_permission("read", "queue", "ext", "/")
    assert not copy.has_permission("read", "queue", "other", "/")
    assert authenticators.find_user("bob") is None
    namesake = User("bob", None, (), {})
    store.put(namesake)
    assert namesake.qualified_name() == "bob"
    assert authenticators.find_user("bob") is namesake
    assert authenticators.find_user(bob.qualified_name()) is None
    assert Authenticators(store).find_user(bob.qualified_name()) is None


@pytest.mark.parametrize("description", ["", "bob", "1", '["bob"]', '["bob", 1, ""]', "[" * 9999])
def test_a_malformed_qualified_name_finds_no_user(authenticators, description):
    assert authenticators.find_user("directory\0" + description) is None


def test_an_external_user_cannot_be_administered(node):
    node.broker.authenticators.add("directory", Directory("bob", cached=True))
    bob = node.broker.authenticators.cached_user(Credentials("bob", b"bob"))
    assert users.find_user(node.broker, bob.qualified_name()).name == "bob"
    with pytest.raises(ManagementError, match="does not exist"):
        users.clear_password(node.broker, bob.qualified_name())


def test_an_external_user_reaches_a_queue_on_another_node():
    cluster = MemoryCluster()
    for node in "bc":
        broker(cluster, node).authenticators.add("directory", Directory("bob", cached=True))
    owner = channel(cluster, "b")
    owner.declare_queue("ext")
    owner.fill("ext", b"hello")
    peer = Peer(cluster.nodes["c"].transport())
    peer.handshake("bob", "bob")
    assert peer.open_channel().must_get("ext").body == b"hello"
    (proxy,) = (
        each for each in registry_of(broker(cluster, "b")).clients.values() if each.proxy_for
    )
    assert proxy.user.source == "directory"
    # Node "a" does not have the back end.
    assert (
        open_proxy(broker(cluster, "a"), "c", 1, "", "", proxy.user.qualified_name(), "/") is None
    )


def test_without_internal_logins_no_stored_hash_is_checked(store):
    check = Authenticators(store, False).create_check(Credentials("ann", b"secret"))
    assert check.stored_hash is None
    assert "auth.internal_users is false" in check.refusal
