"""Changes to users apply immediately, affect open connections, and survive restarts."""

from collections.abc import Callable

import pytest
from pamqp.commands import Basic, Connection
from pamqp.commands import Channel as ChannelMethods

from amqbroker.auth.passwords import hash_password
from amqbroker.core.broker import Broker
from amqbroker.management.access import users, vhosts
from amqbroker.management.errors import (
    BAD_ARGUMENT,
    NO_SUCH_USER,
    NOT_FOUND,
    REFUSED,
    ManagementError,
)
from tests.support.default_node import DefaultNode, hash_of
from tests.support.node import MemoryNode
from tests.support.peer import Peer


def may_log_in(node: MemoryNode, user: str, password: str) -> bool:
    """Return whether the broker accepts this user name and password."""
    peer = Peer(node.transport())
    peer.greet()
    peer.log_in(user, password)
    answer = peer.next_item(0)
    if isinstance(answer, Connection.Close):
        assert answer.reply_code == 403
        return False
    assert isinstance(answer, Connection.Tune)
    peer.drop()
    return True


def refused(action: Callable[[], object], code: str, text: str) -> None:
    """Assert that an action fails with this code and text."""
    with pytest.raises(ManagementError) as caught:
        action()
    assert (caught.value.code, caught.value.text) == (code, text)


# Adding and deleting users.


def test_a_new_user_can_authenticate_but_cannot_open_a_vhost(node: DefaultNode) -> None:
    users.add_user(node.broker, "ann", hash_of("secret"), ["monitoring"])
    assert may_log_in(node, "ann", "secret")
    assert not may_log_in(node, "ann", "Secret")
    peer = Peer(node.transport())
    peer.greet()
    peer.log_in("ann", "secret")
    peer.tune_ok()
    peer.send(0, Connection.Open("/"))
    peer.expect_connection_close(530, "NOT_ALLOWED - access to vhost '/' refused for user 'ann'")
    assert users.list_users(node.broker) == [
        {"user": "ann", "tags": ["monitoring"]},
        {"user": "guest", "tags": ["administrator"]},
    ]


def test_adding_an_existing_user_is_refused(node: DefaultNode) -> None:
    node.add("ann")
    refused(lambda: users.add_user(node.broker, "ann", None), REFUSED, 'User "ann" already exists')
    assert may_log_in(node, "ann", "ann-pw")


def test_an_invalid_password_hash_is_refused(node: DefaultNode) -> None:
    broker = node.broker
    node.add("ann")
    with pytest.raises(ManagementError, match="invalid password hash"):
        users.add_user(broker, "bob", "secret")
    with pytest.raises(ManagementError, match="invalid password hash"):
        users.change_password(broker, "ann", "secret")
    assert broker.users.get("bob") is None
    assert may_log_in(node, "ann", "ann-pw")


def test_a_deleted_user_loses_its_connections(node: DefaultNode) -> None:
    node.add("ann")
    peer, other = node.connect("ann"), node.connect()
    greeted = Peer(node.transport())
    greeted.greet()
    greeted.log_in("ann", "ann-pw")
    greeted.expect(Connection.Tune)
    users.delete_user(node.broker, "ann")
    node.run()
    peer.expect_connection_close(320, "CONNECTION_FORCED - user 'ann' is deleted")
    greeted.expect_dropped()
    assert other.is_alive()
    assert not may_log_in(node, "ann", "ann-pw")
    assert [row["user"] for row in users.list_users(node.broker)] == ["guest"]


def test_recreated_user_is_a_different_user(node: DefaultNode) -> None:
    """The new user inherits no permissions, limits or connection count."""
    node.add("ann")
    old = node.connect("ann")
    users.set_user_limits(node.broker, "ann", {"max-connections": 1})
    users.delete_user(node.broker, "ann")
    users.add_user(node.broker, "ann", hash_of("ann-pw"))
    assert users.list_user_permissions(node.broker, "ann") == []
    assert users.list_user_limits(node.broker) == []
    users.set_user_limits(node.broker, "ann", {"max-connections": 1})
    users.set_permissions(node.broker, "/", "ann", "", "", "")
    node.connect("ann")
    node.run()
    old.expect(Connection.Close)
    user = node.broker.users.get("ann")
    assert user is not None
    assert user.connections == 1


def test_a_deleted_guest_stays_deleted(node: DefaultNode) -> None:
    node.add("ann")
    users.delete_user(node.broker, "guest")
    node.crash()
    assert [row["user"] for row in users.list_users(node.broker)] == ["ann"]
    users.delete_user(node.broker, "ann")
    node.crash()
    assert users.list_users(node.broker) == []
    node.run()
    assert any("no users exist" in line for line in node.log_lines)


# Passwords.


def test_a_password_change_applies_to_the_next_login(node: DefaultNode) -> None:
    node.add("ann")
    peer = node.connect("ann")
    users.change_password(node.broker, "ann", hash_of("new"))
    assert not may_log_in(node, "ann", "ann-pw")
    assert may_log_in(node, "ann", "new")
    assert peer.is_alive()
    users.clear_password(node.broker, "ann")
    for password in ("new", "ann-pw", ""):
        assert not may_log_in(node, "ann", password)


def test_an_argon2id_hash_is_stored_and_survives_a_crash(node: DefaultNode) -> None:
    stored = hash_password(b"secret", bytes(16))
    users.add_user(node.broker, "ann", stored)
    assert node.broker.users.password_hash("ann") == stored
    assert node.broker.users.password_hash("bob") is None
    node.crash()
    assert may_log_in(node, "ann", "secret")


# Changes to tags and permissions apply to open connections.


def test_a_new_tag_applies_to_open_connections(node: DefaultNode) -> None:
    node.add("ann")
    ch = node.connect("ann").open_channel()
    somebody = Basic.Properties(user_id="somebody")
    ch.publish(b"1", properties=somebody)
    ch.expect_channel_close(406)
    ch.open()
    users.set_user_tags(node.broker, "ann", ["impersonator"])
    ch.publish(b"1", properties=somebody)
    ch.expect_nothing()


def test_a_revoked_permission_stops_the_next_publish_on_a_cached_route(node: DefaultNode) -> None:
    node.add("ann")
    ch = node.connect("ann").open_channel()
    ch.declare_queue("q")
    for _ in range(3):
        ch.publish(b"m", key="q")
    ch.wait_ready("q", 3)
    users.set_permissions(node.broker, "/", "ann", ".*", "^other$", ".*")
    ch.publish(b"m", key="q")
    ch.expect_channel_close(
        403,
        "ACCESS_REFUSED - write access to exchange 'amq.default' in vhost '/' refused for user "
        "'ann'",
    )
    ch.open()
    users.set_permissions(node.broker, "/", "ann", ".*", ".*", ".*")
    ch.publish(b"m", key="q")
    ch.wait_ready("q", 4)


def test_clearing_permissions_denies_publishes_and_new_connections(node: DefaultNode) -> None:
    node.add("ann")
    ch = node.connect("ann").open_channel()
    ch.declare_queue("q")
    users.clear_permissions(node.broker, "/", "ann")
    ch.publish(b"m", key="q")
    ch.expect_channel_close(403)
    peer = Peer(node.transport())
    peer.greet()
    peer.log_in("ann", "ann-pw")
    peer.tune_ok()
    peer.send(0, Connection.Open("/"))
    peer.expect_connection_close(530)


def test_permissions_are_listed_by_vhost_and_by_user(node: DefaultNode) -> None:
    node.add("ann", allowed="^a")
    vhosts.add_vhost(node.broker, "v")
    users.set_permissions(node.broker, "v", "ann", "c", "w", "r")
    everything = {"configure": ".*", "write": ".*", "read": ".*"}
    assert list(users.list_permissions(node.broker, "/")) == [
        {"user": "ann", "vhost": "/", "configure": "^a", "write": "^a", "read": "^a"},
        {"vhost": "/", "user": "guest", **everything},
    ]
    assert users.list_user_permissions(node.broker, "ann") == [
        {"vhost": "/", "configure": "^a", "write": "^a", "read": "^a"},
        {"vhost": "v", "configure": "c", "write": "w", "read": "r"},
    ]
    users.clear_permissions(node.broker, "/", "ann")
    users.clear_permissions(node.broker, "/", "ann")
    assert [row["user"] for row in users.list_permissions(node.broker, "/")] == ["guest"]


def test_topic_permissions_apply_to_open_connections(node: DefaultNode) -> None:
    node.add("ann")
    ch = node.connect("ann").open_channel()
    ch.publish(b"m", exchange="amq.topic", key="a.b")
    ch.expect_nothing()
    users.set_topic_permissions(node.broker, "/", "ann", "amq.topic", "^x", "^y")
    ch.publish(b"m", exchange="amq.topic", key="a.b")
    ch.expect_channel_close(403)
    ch.open()
    users.clear_topic_permissions(node.broker, "/", "ann", "amq.topic")
    ch.publish(b"m", exchange="amq.topic", key="a.b")
    ch.expect_nothing()


def test_topic_permissions_are_listed_by_vhost_and_by_user(node: DefaultNode) -> None:
    node.add("ann")
    vhosts.add_vhost(node.broker, "v")
    users.set_topic_permissions(node.broker, "/", "ann", "x", "^w", "^r")
    users.set_topic_permissions(node.broker, "/", "ann", "amq.topic", "{username}", "")
    users.set_topic_permissions(node.broker, "v", "ann", "x", "1", "2")
    row = {"exchange": "x", "write": "^w", "read": "^r"}
    topic = {"exchange": "amq.topic", "write": "{username}", "read": ""}
    assert list(users.list_topic_permissions(node.broker, "/")) == [
        {"vhost": "/", "user": "ann", **topic},
        {"vhost": "/", "user": "ann", **row},
    ]
    third = {"vhost": "v", "exchange": "x", "write": "1", "read": "2"}
    assert users.list_user_topic_permissions(node.broker, "ann") == [
        {"vhost": "/", **topic},
        {"vhost": "/", **row},
        third,
    ]
    users.clear_topic_permissions(node.broker, "/", "ann")
    assert users.list_user_topic_permissions(node.broker, "ann") == [third]
    users.clear_topic_permissions(node.broker, "v", "ann", "x")
    assert users.list_user_topic_permissions(node.broker, "ann") == []


# Limits.


def test_the_user_connection_limit_refuses_further_connections(node: DefaultNode) -> None:
    node.add("ann")
    first = node.connect("ann")
    users.set_user_limits(node.broker, "ann", {"max-connections": 1})
    second = Peer(node.transport())
    second.greet()
    second.log_in("ann", "ann-pw")
    second.tune_ok()
    second.send(0, Connection.Open("/"))
    second.expect_connection_close(
        530,
        "NOT_ALLOWED - connection refused for user 'ann': user connection limit (1) is reached",
    )
    node.connect()
    first.close()
    node.connect("ann")


def test_the_user_channel_limit_counts_all_connections(node: DefaultNode) -> None:
    node.add("ann")
    first, second = node.connect("ann"), node.connect("ann")
    users.set_user_limits(node.broker, "ann", {"max-channels": 2})
    closed = first.open_channel()
    second.open_channel()
    closed.close()
    first.open_channel()
    second.send(9, ChannelMethods.Open())
    second.expect_connection_close(
        530,
        "NOT_ALLOWED - number of channels opened for user 'ann' has reached the maximum allowed "
        "user limit of (2)",
    )
    node.connect("ann").open_channel()
    first.drop()
    node.connect("ann").open_channel()


def test_limits_are_listed_and_cleared(node: DefaultNode) -> None:
    node.add("ann")
    broker = node.broker
    assert users.list_user_limits(broker) == []
    assert users.list_user_limits(broker, "ann") == [{"user": "ann", "limits": {}}]
    users.set_user_limits(broker, "ann", {"max-channels": 3})
    users.set_user_limits(broker, "ann", {"max-connections": 0})
    both = {"max-connections": 0, "max-channels": 3}
    assert users.list_user_limits(broker) == [{"user": "ann", "limits": both}]
    users.clear_user_limits(broker, "ann", "max-connections")
    assert users.list_user_limits(broker) == [{"user": "ann", "limits": {"max-channels": 3}}]
    users.clear_user_limits(broker, "ann")
    assert users.list_user_limits(broker) == []
    with pytest.raises(ManagementError, match="Unrecognised terms"):
        users.clear_user_limits(broker, "ann", "max-foo")


# Durability and errors.

CHANGES: dict[str, Callable[[Broker], int]] = {
    "add_user": lambda broker: users.add_user(broker, "new", None, ["t"]),
    "delete_user": lambda broker: users.delete_user(broker, "ann"),
    "change_password": lambda broker: users.change_password(broker, "ann", hash_of("new")),
    "clear_password": lambda broker: users.clear_password(broker, "ann"),
    "set_user_tags": lambda broker: users.set_user_tags(broker, "ann", ["a", "b"]),
    "set_permissions": lambda broker: users.set_permissions(broker, "/", "ann", "1", "2", "3"),
    "clear_permissions": lambda broker: users.clear_permissions(broker, "/", "ann"),
    "set_topic_permissions": lambda broker: users.set_topic_permissions(
        broker, "/", "ann", "x", "{vhost}", "2"
    ),
    "clear_topic_permissions": lambda broker: users.clear_topic_permissions(broker, "/", "ann"),
    "set_user_limits": lambda broker: users.set_user_limits(
        broker, "ann", {"max-connections": 5, "max-channels": 6}
    ),
    "clear_user_limits": lambda broker: users.clear_user_limits(broker, "ann"),
}


def state(broker: Broker) -> dict[str, object]:
    """Return the complete state of all users."""
    return {
        "users": users.list_users(broker),
        "hashes": {name: broker.users.password_hash(name) for name in broker.users.users},
        "permissions": list(users.list_permissions(broker, "/")),
        "topics": list(users.list_topic_permissions(broker, "/")),
        "limits": users.list_user_limits(broker),
    }


@pytest.mark.parametrize("change", CHANGES.values(), ids=CHANGES)
@pytest.mark.parametrize("clean", [True, False], ids=["clean", "unclean"])
def test_every_user_change_survives_a_restart(
    node: DefaultNode, change: Callable[[Broker], int], clean: bool
) -> None:
    node.add("ann")
    users.set_topic_permissions(node.broker, "/", "ann", "y", "a", "b")
    users.set_user_limits(node.broker, "ann", {"max-channels": 9})
    before = state(node.broker)
    position = change(node.broker)
    assert not node.broker.is_durable(position)
    after = state(node.broker)
    assert after != before
    node.run()
    assert node.broker.is_durable(position)
    node.restart(clean=clean)
    assert state(node.broker) == after


NO_USER = 'User "bob" does not exist'


@pytest.mark.parametrize(
    "action",
    [
        lambda broker: users.delete_user(broker, "bob"),
        lambda broker: users.change_password(broker, "bob", hash_of("new")),
        lambda broker: users.clear_password(broker, "bob"),
        lambda broker: users.set_user_tags(broker, "bob", []),
        lambda broker: users.set_permissions(broker, "/", "bob", "", "", ""),
        lambda broker: users.clear_permissions(broker, "/", "bob"),
        lambda broker: users.list_user_permissions(broker, "bob"),
        lambda broker: users.set_topic_permissions(broker, "/", "bob", "x", "", ""),
        lambda broker: users.clear_topic_permissions(broker, "/", "bob"),
        lambda broker: users.list_user_topic_permissions(broker, "bob"),
        lambda broker: users.set_user_limits(broker, "bob", {}),
        lambda broker: users.clear_user_limits(broker, "bob"),
        lambda broker: users.list_user_limits(broker, "bob"),
    ],
)
def test_actions_on_an_unknown_user_are_refused(
    node: DefaultNode, action: Callable[[Broker], object]
) -> None:
    refused(lambda: action(node.broker), NO_SUCH_USER, NO_USER)


@pytest.mark.parametrize(
    "action",
    [
        lambda broker: users.set_permissions(broker, "nowhere", "guest", "", "", ""),
        lambda broker: users.clear_permissions(broker, "nowhere", "guest"),
        lambda broker: users.list_permissions(broker, "nowhere"),
        lambda broker: users.set_topic_permissions(broker, "nowhere", "guest", "x", "", ""),
        lambda broker: users.clear_topic_permissions(broker, "nowhere", "guest"),
        lambda broker: users.list_topic_permissions(broker, "nowhere"),
    ],
)
def test_permission_actions_on_an_unknown_vhost_are_refused(
    node: DefaultNode, action: Callable[[Broker], object]
) -> None:
    refused(lambda: action(node.broker), NOT_FOUND, "Virtual host 'nowhere' does not exist")


@pytest.mark.parametrize("pattern", ["*", "(", "a{2,1}", "a" + "{99999999999}"])
def test_an_invalid_permission_pattern_is_refused_and_changes_nothing(
    node: DefaultNode, pattern: str
) -> None:
    broker = node.broker
    before = state(broker)
    with pytest.raises(ManagementError, match="bad permission pattern") as caught:
        users.set_permissions(broker, "/", "guest", "", pattern, "")
    assert caught.value.code == BAD_ARGUMENT
    with pytest.raises(ManagementError, match="bad permission pattern"):
        users.set_topic_permissions(broker, "/", "guest", "x", "", pattern)
    assert state(broker) == before


# Users named in the configuration file.


def test_configured_users_are_reset_at_the_next_start() -> None:
    node = MemoryNode()
    broker = node.broker
    assert users.change_password(broker, "alice", hash_of("new")) == 0
    users.set_user_tags(broker, "alice", ["t"])
    users.delete_user(broker, "stranger")
    assert may_log_in(node, "alice", "new")
    assert "configuration, which overrides this at the next start" in users.config_warning(
        broker, "alice"
    )
    assert any(users.config_warning(broker, "alice") in line for line in node.log_lines)
    node.run()
    node.restart(clean=False)
    broker = node.broker
    assert may_log_in(node, "alice", "alice-pw")
    assert not may_log_in(node, "alice", "new")
    assert may_log_in(node, "stranger", "stranger-pw")


def test_users_added_at_run_time_are_not_affected_by_the_configuration() -> None:
    node = MemoryNode()
    users.add_user(node.broker, "ann", hash_of("ann-pw"))
    assert users.config_warning(node.broker, "ann") == ""
    node.run()
    node.restart(clean=False)
    assert may_log_in(node, "ann", "ann-pw")
