"""Configured users and virtual hosts are applied to the data directory at every start."""

from random import Random

from amqbroker.auth.passwords import rabbit_hash, verify
from amqbroker.auth.permissions import CONFIGURE, QUEUE, READ
from amqbroker.auth.users import NO_LIMIT, User, UserStore
from amqbroker.config import (
    Config,
    Definitions,
    FirstStart,
    Permission,
    TopicPermission,
    Vhost,
)
from amqbroker.config import User as ConfiguredUser
from amqbroker.config.hashes import is_argon2
from amqbroker.core.broker import Broker
from amqbroker.core.definitions import encoding
from amqbroker.core.definitions.apply_config import (
    apply_changes,
    apply_config,
    bootstrap_cluster,
    guest_has_default_password,
    is_configured_user,
    is_configured_vhost,
)
from amqbroker.core.recovery.restore import restore
from amqbroker.management.access.vhosts import add_vhost
from amqbroker.sessions.registry import SessionRegistry
from amqbroker.store.journal.journal import Journal
from amqbroker.wire.handshake import Offer
from tests.support.transports import MemoryDisk

FIXED_HASH = rabbit_hash(b"fixed", b"salt")


class DataDirectory:
    """A data directory on which brokers with different configurations are started."""

    def __init__(self) -> None:
        self._disk = MemoryDisk()

    def start(self, config: Config) -> Broker:
        """Recover a broker from the directory, and apply the configuration."""
        journal, recovered = self._disk.open()
        offer = Offer({}, ["PLAIN"], 0, 0, 0)
        broker = Broker(config, offer, UserStore([], []), journal, Random(1), SessionRegistry())
        restore(broker, recovered)
        apply_config(broker)
        self.write(journal)
        return broker

    def write(self, journal: Journal) -> None:
        """Flush the journal to the directory."""
        batch = journal.take_batch()
        if batch is not None:
            self._disk.write(batch)
            journal.synced(batch.position)


def get_user(broker: Broker, name: str) -> User:
    user = broker.users.get(name)
    assert user is not None
    return user


def test_the_first_start_creates_guest_and_the_default_vhost() -> None:
    broker = DataDirectory().start(Config())
    guest = get_user(broker, "guest")
    assert guest.tags == ("administrator",)
    assert verify(guest.password_hash, b"guest")
    assert guest.has_permission(CONFIGURE, QUEUE, "any", "/")
    assert list(broker.vhosts) == ["/"]


def test_the_first_user_and_vhost_are_configurable() -> None:
    directory = DataDirectory()
    directory.start(Config(first_start=FirstStart("ann", "secret", "orders")))
    broker = directory.start(Config(first_start=FirstStart("bob", "other", "v")))
    assert (list(broker.users.users), list(broker.vhosts)) == (["ann"], ["orders"])
    ann = get_user(broker, "ann")
    assert ann.tags == ("administrator",)
    assert is_argon2(ann.password_hash or "")
    assert verify(ann.password_hash, b"secret")
    assert ann.has_permission(CONFIGURE, QUEUE, "any", "orders")


def test_the_first_user_can_have_fewer_rights() -> None:
    first = FirstStart(tags=("monitoring",), permissions=Permission(configure="^own"))
    guest = get_user(DataDirectory().start(Config(first_start=first)), "guest")
    assert guest.tags == ("monitoring",)
    assert guest.has_permission(CONFIGURE, QUEUE, "own", "/")
    assert not guest.has_permission(CONFIGURE, QUEUE, "other", "/")


def test_a_new_virtual_host_gets_the_configured_queue_type() -> None:
    broker = DataDirectory().start(Config(default_queue_type="quorum"))
    add_vhost(broker, "added")
    add_vhost(broker, "explicit", default_queue_type="classic")
    types = {name: vhost.default_queue_type for name, vhost in broker.vhosts.items()}
    assert types == {"/": "quorum", "added": "quorum", "explicit": "classic"}


def test_a_well_known_default_password_causes_a_warning() -> None:
    broker = DataDirectory().start(Config(first_start=FirstStart("ann")))
    assert [line.text for line in broker.context.log_lines] == [
        "user 'ann' has the password 'guest', a well-known default: change it (amqbroker ctl "
        "change_password ann)"
    ]


def test_a_deleted_guest_and_default_vhost_are_not_recreated() -> None:
    directory = DataDirectory()
    broker = directory.start(Config())
    broker.journal.undefine(encoding.user_key("guest"))
    broker.journal.undefine(encoding.vhost_key("/"))
    directory.write(broker.journal)
    broker = directory.start(Config())
    assert (broker.users.users, broker.vhosts) == ({}, {})


def test_a_first_start_with_configured_users_creates_no_guest() -> None:
    directory = DataDirectory()
    named = Config(users=(ConfiguredUser("a", password="secret"),), vhosts=(Vhost("v"),))
    broker = directory.start(named)
    assert (list(broker.users.users), list(broker.vhosts)) == (["a"], ["v"])
    broker = directory.start(Config())
    assert (list(broker.users.users), list(broker.vhosts)) == ([], ["v"])


def test_a_definitions_file_suppresses_the_default_user_and_vhost() -> None:
    directory = DataDirectory()
    imports = Config(definitions=Definitions(file="definitions.json"))
    for config in (imports, Config()):
        broker = directory.start(config)
        assert (broker.users.users, broker.vhosts) == ({}, {})


def test_configured_users_get_their_passwords_permissions_and_limits() -> None:
    config = Config(
        users=(
            ConfiguredUser(
                "a",
                password="secret",
                tags=("t",),
                permissions={"/": Permission("c", "w", "r")},
                topic_permissions={"/": {"amq.topic": TopicPermission("^{username}$", "r")}},
                max_connections=2,
                max_publish_rate=7,
            ),
            ConfiguredUser("b", password_hash=FIXED_HASH, max_channels=3),
        )
    )
    broker = DataDirectory().start(config)
    first, second = get_user(broker, "a"), get_user(broker, "b")
    assert first.password_hash is not None
    assert "secret" not in first.password_hash
    assert verify(first.password_hash, b"secret")
    assert not verify(first.password_hash, b"Secret")
    assert first.has_permission(CONFIGURE, QUEUE, "c", "/")
    assert not first.has_permission(READ, QUEUE, "w", "/")
    topic = first.topic_permissions["/"]["amq.topic"]
    assert topic.allow("write", "a")
    assert not topic.allow("write", "aa")
    assert (first.max_connections, first.max_channels) == (2, NO_LIMIT)
    assert first.publish_limit.messages.per_second == 7
    assert (second.password_hash, second.tags) == (FIXED_HASH, ())
    assert (second.max_connections, second.max_channels) == (NO_LIMIT, 3)
    assert is_configured_user(broker, "a")
    assert not is_configured_user(broker, "guest")


def test_removal_from_the_config_deletes_a_user_but_keeps_a_vhost() -> None:
    directory = DataDirectory()
    user = ConfiguredUser("a", password="secret", permissions={"v": Permission(".*", ".*", ".*")})
    directory.start(Config(users=(user,), vhosts=(Vhost("v", max_queues=3),)))
    broker = directory.start(Config(users=(ConfiguredUser("b", password="x"),)))
    assert list(broker.users.users) == ["b"]
    assert broker.vhosts["v"].max_queues == 3
    assert not is_configured_vhost(broker, "v")


def test_a_configured_user_replaces_a_stored_user_of_the_same_name() -> None:
    directory = DataDirectory()
    directory.start(Config())
    named = Config(users=(ConfiguredUser("guest", password="another"),))
    broker = directory.start(named)
    assert verify(get_user(broker, "guest").password_hash, b"another")
    assert not get_user(broker, "guest").may_access_vhost("/")
    assert any(
        "replaces the user 'guest' in the data directory" in x.text
        for x in broker.context.log_lines
    )
    assert not any("replaced" in line.text for line in directory.start(named).context.log_lines)
    assert directory.start(Config()).users.users == {}


def test_stored_vhosts_are_updated_to_match_the_config() -> None:
    directory = DataDirectory()
    first = Vhost("v", description="one", tags=("t",), max_queues=3, max_publish_byte_rate=9)
    directory.start(Config(vhosts=(first,)))
    second = Vhost("v", description="two", default_queue_type="quorum", max_connections=4)
    vhost = directory.start(Config(vhosts=(second,))).vhosts["v"]
    assert (vhost.description, vhost.tags, vhost.default_queue_type) == ("two", (), "quorum")
    assert (vhost.max_connections, vhost.max_queues) == (4, NO_LIMIT)
    assert not vhost.publish_limit.is_limited()


def test_a_start_with_an_unchanged_config_writes_nothing() -> None:
    directory = DataDirectory()
    config = Config(users=(ConfiguredUser("a", password="x"),), vhosts=(Vhost("v"),))
    directory.start(config)
    broker = directory.start(config)
    assert broker.journal.is_idle()
    assert broker.journal.take_batch() is None


def test_a_start_without_any_user_logs_a_warning() -> None:
    directory = DataDirectory()
    broker = directory.start(Config())
    broker.journal.undefine(encoding.user_key("guest"))
    directory.write(broker.journal)
    assert [line.text for line in directory.start(Config()).context.log_lines] == [
        "no users exist: add one to allow logins (amqbroker ctl add_user)"
    ]


def reconfigured(broker: Broker, config: Config) -> int:
    """Reload with another configuration, and return the journal position to wait for."""
    before, broker.config = broker.config, config
    return apply_changes(broker, before)


def test_a_reload_applies_only_the_changed_users_and_vhosts() -> None:
    directory = DataDirectory()
    ann = ConfiguredUser("ann", password="one", permissions={"/": Permission(".*")})
    bob = ConfiguredUser("bob", password="bob")
    broker = directory.start(Config(vhosts=(Vhost("/"),), users=(ann, bob)))
    user = broker.users.get("ann")
    unchanged = broker.users.get("bob")
    assert user is not None
    assert unchanged is not None
    unchanged.tags = ("by hand",)
    after = ConfiguredUser("ann", password="two", tags=("monitoring",), max_channels=3)
    vhosts = (Vhost("/", max_queues=5), Vhost("v"))
    cid = ConfiguredUser("cid", password="cid")
    assert reconfigured(broker, Config(vhosts=vhosts, users=(after, bob, cid))) > 0
    assert broker.users.get("ann") is user
    assert verify(user.password_hash, b"two")
    assert (user.tags, user.permissions, user.max_channels) == (("monitoring",), {}, 3)
    assert unchanged.tags == ("by hand",)
    assert broker.users.get("cid") is not None
    assert broker.vhosts["/"].max_queues == 5
    assert "v" in broker.vhosts


def test_a_reload_deletes_an_unlisted_user_but_keeps_an_unlisted_vhost() -> None:
    ann = ConfiguredUser("ann", password="one")
    broker = DataDirectory().start(Config(vhosts=(Vhost("/"), Vhost("v")), users=(ann,)))
    reconfigured(broker, Config(vhosts=(Vhost("/"),)))
    assert broker.users.get("ann") is None
    assert "v" in broker.vhosts


def test_a_reload_turns_a_stored_user_into_a_configured_user() -> None:
    directory = DataDirectory()
    broker = directory.start(Config())
    guest = broker.users.get("guest")
    named = ConfiguredUser("guest", password="other")
    assert reconfigured(broker, Config(users=(named,))) > 0
    assert broker.users.get("guest") is guest
    assert guest is not None
    assert verify(guest.password_hash, b"other")
    directory.write(broker.journal)
    assert directory.start(Config()).users.get("guest") is None


def test_the_default_guest_password_is_detected() -> None:
    directory = DataDirectory()
    broker = directory.start(Config())
    assert guest_has_default_password(broker)
    get_user(broker, "guest").set_password_hash(FIXED_HASH)
    assert not guest_has_default_password(broker)
    get_user(broker, "guest").set_password_hash(None)
    assert not guest_has_default_password(broker)
    broker.users.remove("guest")
    assert not guest_has_default_password(broker)


def test_a_new_cluster_keeps_configured_hashes_and_users_without_a_password() -> None:
    users = (ConfiguredUser(name="ann", password_hash=FIXED_HASH), ConfiguredUser(name="bob"))
    broker = DataDirectory().start(Config(users=users))
    bootstrap_cluster(broker, "node", "cluster")
    assert [broker.users.get(name).password_hash for name in ("ann", "bob")] == [FIXED_HASH, None]
