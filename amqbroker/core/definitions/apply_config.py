"""Applies the configured virtual hosts and users at every start.

Virtual hosts are stored in the data directory. Those in the configuration are updated to match it.
A virtual host that is removed from the configuration is kept, because its queues hold data.

Configured users exist only in the configuration: they are reset at every start and disappear when
they are removed from it. All other users are stored in the data directory. If a stored user is
added to the configuration, the configured user replaces it.

If the configuration has no virtual hosts or no users, the first start on a data directory creates
the defaults from `first_start`. They are not recreated if they are deleted later. If the
configuration names a definitions file, no defaults are created.

A cluster does this only when it is created. Later, management/access/file_edits.py applies.

Source: RabbitMQ's `rabbit_mnesia:insert_default_data` and its import of definitions at boot.
"""

from hashlib import sha256
from typing import Final

from amqbroker.auth.passwords import SALT_SIZE, hash_password, rabbit_hash, verify
from amqbroker.auth.permissions import Permissions, TopicPermission
from amqbroker.auth.publish_limits import PublishLimit
from amqbroker.auth.users import NO_LIMIT, User
from amqbroker.config import Config, FirstStart, Vhost
from amqbroker.config import User as ConfiguredUser
from amqbroker.config.hashes import RABBIT_SALT_SIZE
from amqbroker.core.broker import Broker
from amqbroker.core.definitions import encoding
from amqbroker.core.definitions.user_changes import install_user, uninstall_user
from amqbroker.core.vhost import VirtualHost
from amqbroker.runtime import log
from amqbroker.store.journal.local_records import local_key

GUEST: Final = "guest"


def apply_config(broker: Broker) -> None:
    """Apply the configuration to a new or restored broker."""
    config = broker.config
    for configured in config.vhosts:
        _apply_vhost(broker, configured)
    for user in config.users:
        _apply_user(broker, user)
    imports = bool(config.definitions.file)
    if not broker.defaults_created:
        if not config.vhosts and not imports:
            first = Vhost(config.first_start.vhost, default_queue_type=config.default_queue_type)
            _apply_vhost(broker, first)
        if not config.users and not imports:
            _create_first_user(broker, config.first_start)
        broker.journal.define(local_key(encoding.DEFAULTS_CREATED), EMPTY_TABLE)
        broker.defaults_created = True
    if not imports:
        warn_if_no_users(broker)


def override_imported_users(broker: Broker) -> None:
    """Restore what the configuration states about its users, after a definitions file's import.

    The file supplies the rest, such as the permissions in other virtual hosts.
    """
    for configured in broker.config.users:
        user = broker.users.get(configured.name)
        assert user is not None, configured.name
        stated = _build_user(broker, configured)
        if stated.password_hash is not None:
            user.set_password_hash(stated.password_hash)
        user.tags = stated.tags or user.tags
        user.permissions.update(stated.permissions)
        for vhost, topics in stated.topic_permissions.items():
            user.topic_permissions.setdefault(vhost, {}).update(topics)
        user.max_connections = configured.max_connections or user.max_connections
        user.max_channels = configured.max_channels or user.max_channels
        if configured.max_publish_rate or configured.max_publish_byte_rate:
            user.publish_limit = stated.publish_limit


def warn_if_no_users(broker: Broker) -> None:
    """Log a warning if no user exists."""
    if not broker.users.users and broker.config.auth.internal_users:
        text = "no users exist: add one to allow logins (amqbroker ctl add_user)"
        broker.log(log.WARNING, text)


def apply_changes(broker: Broker, before: Config) -> int:
    """Apply a reloaded configuration, and return the journal position to wait for.

    Only the differences from `before` are applied, so an administrator's changes to other users
    last until the next start. A user who was removed from the configuration is deleted and
    disconnected.
    """
    position = 0
    vhosts = {vhost.name: vhost for vhost in before.vhosts}
    for vhost in broker.config.vhosts:
        if vhosts.get(vhost.name) != vhost:
            position = max(position, _apply_vhost(broker, vhost))
    users = {user.name: user for user in before.users}
    for user in broker.config.users:
        if users.pop(user.name, None) != user:
            is_new = user.name not in [previous.name for previous in before.users]
            position = max(position, _change_user(broker, user, is_new))
    for name in users:
        uninstall_user(broker, name, "is no longer in the configuration")
    for existing in broker.vhosts.values():
        existing.permissions_changed()
    return position


EMPTY_TABLE: Final = encoding.encode({})


def is_configured_user(broker: Broker, name: str) -> bool:
    """Return whether the user is defined by the configuration; always False in a cluster."""
    return broker.cluster is None and name in [user.name for user in broker.config.users]


def is_configured_vhost(broker: Broker, name: str) -> bool:
    """Return whether the virtual host is defined by the configuration; always False in a
    cluster.
    """
    return broker.cluster is None and name in [vhost.name for vhost in broker.config.vhosts]


def guest_has_default_password(broker: Broker) -> bool:
    """Return whether `guest` still has the default password. The first call may be slow."""
    guest = broker.users.get(GUEST)
    return guest is not None and verify(guest.password_hash, GUEST.encode())


def cluster_salt(cluster_id: str, user: str) -> bytes:
    """Return the salt of a file's password. All nodes derive it, to compare hashes."""
    return sha256(cluster_id.encode() + encoding.user_key(user)).digest()[:SALT_SIZE]


def bootstrap_cluster(broker: Broker, node_id: str, cluster_id: str) -> None:
    """Make this broker the first node of a new cluster.

    The broker's stored and configured definitions become the cluster's definitions, and this node
    becomes the leader of all existing queues.
    """
    apply_config(broker)
    for user in broker.config.users:
        stored_user = broker.users.get(user.name)
        if stored_user is not None:
            if user.password is not None and user.password != GUEST:
                salt = cluster_salt(cluster_id, user.name)
                stored_user.set_password_hash(hash_password(user.password.encode(), salt))
            broker.journal.define(encoding.user_key(user.name), encoding.user_value(stored_user))
    for vhost in broker.vhosts.values():
        for queue in [*vhost.queues.values(), *vhost.delay_queues.values()]:
            queue.leader = node_id
            if queue.durable:
                key = encoding.queue_key(vhost.name, queue.name)
                broker.journal.define(key, encoding.queue_value(queue))


def configured_definitions(broker: Broker, config: Config) -> dict[bytes, bytes]:
    """Return the encoded virtual hosts and users of a configuration, without plain passwords."""
    found: dict[bytes, bytes] = {}
    for configured in config.vhosts:
        vhost = VirtualHost(configured.name, None)
        _configure_vhost(broker, vhost, configured)
        found[encoding.vhost_key(vhost.name)] = encoding.vhost_value(vhost)
    for user in config.users:
        built = _build_user(broker, user)
        built.password_hash = user.password_hash
        found[encoding.user_key(user.name)] = encoding.user_value(built)
    return found


def _apply_vhost(broker: Broker, configured: Vhost) -> int:
    vhost = broker.vhosts.get(configured.name)
    before = b"" if vhost is None else encoding.vhost_value(vhost)
    if vhost is None:
        vhost = VirtualHost(configured.name, broker.journal, broker.events)
        broker.vhosts[configured.name] = vhost
    _configure_vhost(broker, vhost, configured)
    after = encoding.vhost_value(vhost)
    if after == before:
        return 0
    return int(broker.journal.define(encoding.vhost_key(configured.name), after))


def _configure_vhost(broker: Broker, vhost: VirtualHost, configured: Vhost) -> None:
    vhost.description = configured.description
    vhost.tags = tuple(configured.tags)
    vhost.default_queue_type = configured.default_queue_type
    vhost.max_connections = configured.max_connections or NO_LIMIT
    vhost.max_queues = configured.max_queues or NO_LIMIT
    _limit_publishes(broker, vhost.publish_limit, configured)


def _apply_user(broker: Broker, configured: ConfiguredUser) -> None:
    if broker.users.get(configured.name) is not None:
        _remove_stored_user(broker, configured.name)
    broker.users.put(_build_user(broker, configured))


def _remove_stored_user(broker: Broker, name: str) -> int:
    broker.log(
        log.WARNING,
        f"user '{name}' in the configuration replaces the user '{name}' in the data directory",
    )
    return int(broker.journal.undefine(encoding.user_key(name)))


def _build_user(broker: Broker, configured: ConfiguredUser) -> User:
    name = configured.name
    password_hash = configured.password_hash
    if configured.password is not None:
        # This hash stays in memory, beside the configuration's plain text, so it may be fast.
        password_hash = rabbit_hash(
            configured.password.encode(), broker.random.randbytes(RABBIT_SALT_SIZE)
        )
    permissions: dict[str, Permissions] = {}
    for vhost, allowed in configured.permissions.items():
        permissions[vhost] = Permissions(allowed.configure, allowed.write, allowed.read)
    user = User(name, password_hash, tuple(configured.tags), permissions)
    for vhost, exchanges in configured.topic_permissions.items():
        topics: dict[str, TopicPermission] = {}
        for exchange, topic in exchanges.items():
            topics[exchange] = TopicPermission(topic.write, topic.read, name, vhost)
        user.topic_permissions[vhost] = topics
    user.max_connections = configured.max_connections or NO_LIMIT
    user.max_channels = configured.max_channels or NO_LIMIT
    _limit_publishes(broker, user.publish_limit, configured)
    return user


def _limit_publishes(
    broker: Broker, limit: PublishLimit, configured: Vhost | ConfiguredUser
) -> None:
    messages, size = configured.max_publish_rate, configured.max_publish_byte_rate
    broker.limit_publishes(limit, messages or NO_LIMIT, size or NO_LIMIT)


def _change_user(broker: Broker, configured: ConfiguredUser, is_new: bool) -> int:
    """Update a user in place, because connections keep a reference to the `User` object."""
    user = broker.users.get(configured.name)
    if user is None:
        install_user(broker, _build_user(broker, configured))
        return 0
    position = _remove_stored_user(broker, configured.name) if is_new else 0
    built = _build_user(broker, configured)
    user.set_password_hash(built.password_hash)
    user.tags = built.tags
    user.permissions = built.permissions
    user.topic_permissions = built.topic_permissions
    user.max_connections = built.max_connections
    user.max_channels = built.max_channels
    user.publish_limit = built.publish_limit
    return position


def _create_first_user(broker: Broker, first: FirstStart) -> None:
    password = first.password.encode()
    if first.password == GUEST:
        password_hash = rabbit_hash(password, broker.random.randbytes(RABBIT_SALT_SIZE))
        if first.user != GUEST:
            text = (
                f"user '{first.user}' has the password '{GUEST}', a well-known default: change it "
                f"(amqbroker ctl change_password {first.user})"
            )
            broker.log(log.WARNING, text)
    else:
        password_hash = hash_password(password, broker.random.randbytes(SALT_SIZE))
    allowed = first.permissions
    permissions = Permissions(allowed.configure, allowed.write, allowed.read)
    user = User(first.user, password_hash, first.tags, {first.vhost: permissions})
    broker.users.put(user)
    broker.journal.define(encoding.user_key(user.name), encoding.user_value(user))
