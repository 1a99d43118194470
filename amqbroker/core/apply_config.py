"""Applies the virtual hosts and users of the configuration at every start.

Virtual hosts live in the data folder. Those that the configuration names are brought to what it
says; one that it no longer names stays, for its queues are data.

Users that the configuration names live in it and nowhere else: they are what it says at every
start, and go when it no longer names them. All others live in the data folder. A user of the data
folder whom the configuration has come to name is the configuration's from then on.

Where the configuration names no virtual host, or no user, the first start of a data folder makes
those of `first_start`; what is deleted afterwards stays deleted. Where it names definitions, these
say which there are, and the first start makes neither.

Source: RabbitMQ's `rabbit_mnesia:insert_default_data` and its definitions that are imported at
boot.
"""

from __future__ import annotations

from typing import Final

from amqbroker import log
from amqbroker.auth.passwords import SALT_SIZE, hash_password, rabbit_hash, verify
from amqbroker.auth.permissions import EVERYTHING, Permissions, TopicPermission
from amqbroker.auth.publish_limits import PublishLimit
from amqbroker.auth.users import ADMINISTRATOR, NO_LIMIT, User
from amqbroker.config import Config, FirstStart, Vhost
from amqbroker.config import User as ConfiguredUser
from amqbroker.config.hashes import RABBIT_SALT_SIZE
from amqbroker.core import definitions
from amqbroker.core.broker import Broker
from amqbroker.core.vhost import VirtualHost

GUEST: Final = "guest"


def apply_config(broker: Broker) -> None:
    """Bring a broker that was restored, or is new, to what the configuration says."""
    config = broker.config
    for named in config.vhosts:
        _apply_vhost(broker, named)
    for user in config.users:
        _apply_user(broker, user)
    imports = bool(config.definitions.file)
    if not broker.defaults_made:
        if not config.vhosts and not imports:
            _apply_vhost(broker, Vhost(config.first_start.vhost))
        if not config.users and not imports:
            _make_first_user(broker, config.first_start)
        broker.journal.define(definitions.node_key(definitions.DEFAULTS_MADE), EMPTY)
        broker.defaults_made = True
    if not imports:
        warn_of_nobody(broker)


def warn_of_nobody(broker: Broker) -> None:
    """Say so if there is no user."""
    if not broker.users.users:
        text = "there is no user: nobody can log in until you add one (amqbroker ctl add_user)"
        broker.log(log.WARNING, text)


def apply_changes(broker: Broker, before: Config) -> int:
    """While a broker runs, bring it from one configuration to the one that it has now; the journal
    position to wait for.

    Only what the two say differently is touched: an administrator's changes to other users stay
    until the next start. A user that is no longer named goes, with the user's connections.
    """
    position = 0
    vhosts = {vhost.name: vhost for vhost in before.vhosts}
    for vhost in broker.config.vhosts:
        if vhosts.get(vhost.name) != vhost:
            position = max(position, _apply_vhost(broker, vhost))
    users = {user.name: user for user in before.users}
    for user in broker.config.users:
        if users.pop(user.name, None) != user:
            is_new = user.name not in [each.name for each in before.users]
            position = max(position, _change_user(broker, user, is_new))
    for name in users:
        _forget_user(broker, name)
    for known in broker.vhosts.values():
        known.permissions_changed()
    return position


EMPTY: Final = definitions.encode({})


def is_configured_user(broker: Broker, name: str) -> bool:
    """Whether the configuration names this user, and so has the last word on it. In a cluster it
    has none."""
    return broker.others is None and name in [user.name for user in broker.config.users]


def is_configured_vhost(broker: Broker, name: str) -> bool:
    """Whether the configuration names this virtual host, and so has the last word on it."""
    return broker.others is None and name in [vhost.name for vhost in broker.config.vhosts]


def guest_is_known(broker: Broker) -> bool:
    """Whether `guest` has the password that everybody knows. May be slow, once."""
    guest = broker.users.get(GUEST)
    return guest is not None and verify(guest.password_hash, GUEST.encode())


def found_cluster(broker: Broker, home: str) -> None:
    """This broker is the first of a cluster: what it has and what its configuration says becomes
    everybody's, and it leads its queues."""
    apply_config(broker)
    for user in broker.config.users:
        found = broker.users.get(user.name)
        if found is not None:
            broker.journal.define(definitions.user_key(user.name), definitions.user_value(found))
    for vhost in broker.vhosts.values():
        for queue in [*vhost.queues.values(), *vhost.waiting.values()]:
            queue.leader = home
            if queue.durable:
                key = definitions.queue_key(vhost.name, queue.name)
                broker.journal.define(key, definitions.queue_value(queue))


def differences(broker: Broker) -> list[tuple[bytes, bytes]]:
    """The users and virtual hosts that the configuration has, and the cluster has not or has
    otherwise."""
    changes: list[tuple[bytes, bytes]] = []
    for named in broker.config.vhosts:
        vhost = VirtualHost(named.name, None)
        _make_vhost(broker, vhost, named)
        value = definitions.vhost_value(vhost)
        known = broker.vhosts.get(named.name)
        if known is None or definitions.vhost_value(known) != value:
            changes.append((definitions.vhost_key(named.name), value))
    for user in broker.config.users:
        made = _made_user(broker, user)
        found = broker.users.get(user.name)
        if found is not None and _is_password(user, found):
            # A hash of the same password is another one each time.
            made.password_hash = found.password_hash
        value = definitions.user_value(made)
        if found is None or definitions.user_value(found) != value:
            changes.append((definitions.user_key(user.name), value))
    return changes


def _is_password(named: ConfiguredUser, user: User) -> bool:
    """Whether the user has the password that the configuration says."""
    return named.password is not None and verify(user.password_hash, named.password.encode())


def _apply_vhost(broker: Broker, named: Vhost) -> int:
    vhost = broker.vhosts.get(named.name)
    before = b"" if vhost is None else definitions.vhost_value(vhost)
    if vhost is None:
        vhost = VirtualHost(named.name, broker.journal, broker.events)
        broker.vhosts[named.name] = vhost
    _make_vhost(broker, vhost, named)
    after = definitions.vhost_value(vhost)
    if after == before:
        return 0
    return int(broker.journal.define(definitions.vhost_key(named.name), after))


def _make_vhost(broker: Broker, vhost: VirtualHost, named: Vhost) -> None:
    vhost.description = named.description
    vhost.tags = tuple(named.tags)
    vhost.default_queue_type = named.default_queue_type
    vhost.max_connections = named.max_connections or NO_LIMIT
    vhost.max_queues = named.max_queues or NO_LIMIT
    _limit_publishes(broker, vhost.publish_limit, named)


def _apply_user(broker: Broker, named: ConfiguredUser) -> None:
    if broker.users.get(named.name) is not None:
        _take_from_folder(broker, named.name)
    broker.users.put(_made_user(broker, named))


def _take_from_folder(broker: Broker, name: str) -> int:
    broker.log(
        log.WARNING,
        f"user '{name}' of the configuration replaces the user '{name}' of the data folder",
    )
    return int(broker.journal.undefine(definitions.user_key(name)))


def _made_user(broker: Broker, named: ConfiguredUser) -> User:
    name = named.name
    stored = named.password_hash
    if named.password is not None:
        # It stands in the configuration to be read: there is nothing to hide by a slow hash.
        stored = rabbit_hash(named.password.encode(), broker.random.randbytes(RABBIT_SALT_SIZE))
    permissions: dict[str, Permissions] = {}
    for vhost, allowed in named.permissions.items():
        permissions[vhost] = Permissions(allowed.configure, allowed.write, allowed.read)
    user = User(name, stored, tuple(named.tags), permissions)
    for vhost, exchanges in named.topic_permissions.items():
        topics: dict[str, TopicPermission] = {}
        for exchange, topic in exchanges.items():
            topics[exchange] = TopicPermission(topic.write, topic.read, name, vhost)
        user.topic_permissions[vhost] = topics
    user.max_connections = named.max_connections or NO_LIMIT
    user.max_channels = named.max_channels or NO_LIMIT
    _limit_publishes(broker, user.publish_limit, named)
    return user


def _limit_publishes(broker: Broker, limit: PublishLimit, named: Vhost | ConfiguredUser) -> None:
    messages, size = named.max_publish_rate, named.max_publish_byte_rate
    broker.limit_publishes(limit, messages or NO_LIMIT, size or NO_LIMIT)


def _change_user(broker: Broker, named: ConfiguredUser, is_new: bool) -> int:
    """Connections hold on to the user whom they logged in as: that one changes."""
    user = broker.users.get(named.name)
    if user is None:
        broker.users.put(_made_user(broker, named))
        return 0
    position = _take_from_folder(broker, named.name) if is_new else 0
    made = _made_user(broker, named)
    user.set_password_hash(made.password_hash)
    user.tags = made.tags
    user.permissions = made.permissions
    user.topic_permissions = made.topic_permissions
    user.max_connections = made.max_connections
    user.max_channels = made.max_channels
    user.publish_limit = made.publish_limit
    return position


def _forget_user(broker: Broker, name: str) -> None:
    user = broker.users.get(name)
    broker.users.remove(name)
    for client in list(broker.clients.values()):
        if client.user is user:
            client.force_close(f"user '{name}' is no longer in the configuration")


def _make_first_user(broker: Broker, first: FirstStart) -> None:
    password = first.password.encode()
    if first.password == GUEST:
        stored = rabbit_hash(password, broker.random.randbytes(RABBIT_SALT_SIZE))
        if first.user != GUEST:
            text = (
                f"user '{first.user}' has the password '{GUEST}', which everybody knows: change it "
                f"(amqbroker ctl change_password {first.user})"
            )
            broker.log(log.WARNING, text)
    else:
        stored = hash_password(password, broker.random.randbytes(SALT_SIZE))
    everything = Permissions(EVERYTHING, EVERYTHING, EVERYTHING)
    user = User(first.user, stored, (ADMINISTRATOR,), {first.vhost: everything})
    broker.users.put(user)
    broker.journal.define(definitions.user_key(user.name), definitions.user_value(user))
