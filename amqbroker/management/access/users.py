"""Manages users, their permissions and their limits at run time.

Names, values and error messages follow `rabbitmqctl`. Changes take effect on open connections
immediately and are stored in the data directory. Changes to a configured user are not stored: they
last until the next start, and the administrator is warned about that.

Callers pass password hashes, because hashing is slow: they run `auth.passwords.hash_password` in a
thread. Only internal users can be administered; auth/backends.py handles logins.

Source: RabbitMQ's `rabbit_auth_backend_internal` and `rabbitmq_cli`.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Final

from amqbroker.auth.permissions import Permissions, TopicPermission
from amqbroker.auth.users import NO_LIMIT, User, parse_qualified_name
from amqbroker.config.hashes import is_pbkdf2, stored_hash
from amqbroker.core.broker import Broker
from amqbroker.core.definitions import encoding
from amqbroker.core.definitions.apply_config import is_configured_user
from amqbroker.core.definitions.user_changes import install_user, uninstall_user
from amqbroker.core.older_nodes import unsupported_reason
from amqbroker.exchanges.base import Table
from amqbroker.management.access.limits import (
    ALL,
    active_limits,
    check_limits_supported,
    checked_limits,
    publish_rates,
)
from amqbroker.management.errors import BAD_ARGUMENT, NO_SUCH_USER, REFUSED, ManagementError
from amqbroker.management.lookup import check_name, check_tags, find_vhost
from amqbroker.releases import PBKDF2_RELEASE, PUBLISH_LIMITS
from amqbroker.runtime import log

MAX_CONNECTIONS: Final = "max-connections"
MAX_CHANNELS: Final = "max-channels"
LIMITS: Final = (MAX_CONNECTIONS, MAX_CHANNELS, *PUBLISH_LIMITS)


def config_warning(broker: Broker, name: str) -> str:
    """Return a warning if the next start will reset this user from the configuration, else ""."""
    if not is_configured_user(broker, name):
        return ""
    return (
        f"user '{name}' is set in the configuration, which overrides this at the next start: "
        "change it there too"
    )


def find_user(broker: Broker, qualified_name: str) -> User:
    """Return a user from any authentication backend, or raise `ManagementError`."""
    _, name, _, _ = parse_qualified_name(qualified_name)
    return _require_user(broker.authenticators.find_user(qualified_name), name)


def _internal_user(broker: Broker, name: str) -> User:
    """Return a user from the broker's own user database, or raise `ManagementError`."""
    return _require_user(broker.users.get(name), name)


def _require_user(user: User | None, name: str) -> User:
    if user is None:
        raise ManagementError(NO_SUCH_USER, f'User "{name}" does not exist')
    return user


def check_user(
    broker: Broker, name: str, tags: Sequence[str], limits: Mapping[str, object]
) -> None:
    """Raise `ManagementError` if a user cannot have this name, these tags or these limits."""
    check_name("a user", name)
    check_tags(tags)
    check_limits_supported(broker, active_limits(checked_limits("user-limits", limits, LIMITS)))


def check_hash_supported(broker: Broker, stored: str | None) -> None:
    """Raise `ManagementError` for a password hash that some cluster node may not support."""
    if is_pbkdf2(stored or "") and (reason := unsupported_reason(broker.cluster, PBKDF2_RELEASE)):
        raise ManagementError(REFUSED, f"a PBKDF2 password hash: {reason}")


def replacing_limits(user: User | None, limits: Mapping[str, object]) -> dict[str, object]:
    """Return the changes after which a user has exactly these limits, for `set_user_limits`."""
    current = {} if user is None else limits_of(user)
    return {} if limits == current else dict.fromkeys(current, NO_LIMIT) | dict(limits)


def add_user(broker: Broker, name: str, password_hash: str | None, tags: Sequence[str] = ()) -> int:
    """Create a user without permissions. Without a hash, only certificate login is possible."""
    check_user(broker, name, tags, {})
    check_hash_supported(broker, password_hash)
    if broker.users.get(name) is not None:
        raise ManagementError(REFUSED, f'User "{name}" already exists')
    try:
        user = User(name, password_hash and stored_hash(password_hash), tuple(tags), {})
    except ValueError as error:
        raise ManagementError(BAD_ARGUMENT, str(error)) from None
    install_user(broker, user)
    broker.events.emit("user.created", {"name": name, "tags": list(tags)})
    return _record_change(broker, user, "was added")


def delete_user(broker: Broker, name: str) -> int:
    """Delete a user and close the user's connections."""
    uninstall_user(broker, _internal_user(broker, name).name, "is deleted")
    _log_change(broker, name, "was deleted")
    broker.events.emit("user.deleted", {"name": name})
    if is_configured_user(broker, name):
        return 0
    return int(broker.journal.undefine(encoding.user_key(name)))


def change_password(broker: Broker, name: str, password_hash: str) -> int:
    """Change a user's password. Existing connections stay open."""
    user = _internal_user(broker, name)
    check_hash_supported(broker, password_hash)
    try:
        user.set_password_hash(stored_hash(password_hash))
    except ValueError as error:
        raise ManagementError(BAD_ARGUMENT, str(error)) from None
    broker.events.emit("user.password.changed", {"name": name})
    return _record_change(broker, user, "has a new password")


def clear_password(broker: Broker, name: str) -> int:
    """Remove a user's password, which disables password login."""
    user = _internal_user(broker, name)
    user.set_password_hash(None)
    broker.events.emit("user.password.cleared", {"name": name})
    return _record_change(broker, user, "no longer has a password")


def set_user_tags(broker: Broker, name: str, tags: Sequence[str]) -> int:
    """Replace the tags of a user."""
    user = _internal_user(broker, name)
    check_tags(tags)
    user.tags = tuple(tags)
    broker.events.emit("user.tags.set", {"name": name, "tags": list(tags)})
    return _record_change(broker, user, f"now has the tags {list(tags)}")


def list_users(broker: Broker) -> list[dict[str, object]]:
    """Return the name and tags of every user, sorted by name."""
    return list(map(user_row, _sorted_users(broker)))


def user_row(user: User) -> dict[str, object]:
    return {"user": user.name, "tags": list(user.tags)}


# Resource permissions.


def set_permissions(
    broker: Broker, vhost: str, name: str, configure: str, write: str, read: str
) -> int:
    """Set a user's configure, write and read patterns in a virtual host."""
    user = _internal_user(broker, name)
    virtual_host = find_vhost(broker, vhost)
    try:
        user.permissions[vhost] = Permissions(configure, write, read)
    except ValueError as error:
        raise ManagementError(BAD_ARGUMENT, str(error)) from None
    virtual_host.permissions_changed()
    event: Table = {
        "user": name,
        "vhost": vhost,
        "configure": configure,
        "write": write,
        "read": read,
    }
    broker.events.emit("permission.created", event)
    return _record_change(
        broker, user, f"now has permissions in vhost '{vhost}': '{configure}' '{write}' '{read}'"
    )


def clear_permissions(broker: Broker, vhost: str, name: str) -> int:
    """Revoke a user's access to a virtual host. Open connections remain, but lose all rights."""
    user = _internal_user(broker, name)
    find_vhost(broker, vhost).permissions_changed()
    user.permissions.pop(vhost, None)
    broker.events.emit("permission.deleted", {"user": name, "vhost": vhost})
    return _record_change(broker, user, f"no longer has permissions in vhost '{vhost}'")


def list_permissions(broker: Broker, *vhosts: str) -> Iterator[dict[str, object]]:
    """Iterate over the permissions in some virtual hosts, each sorted by user."""
    return (
        {"user": name, **_permission_fields(permissions), "vhost": vhost}
        for vhost, by_user in _by_vhost(broker, vhosts, lambda user: user.permissions).items()
        for name, permissions in sorted(by_user.items())
    )


def list_user_permissions(broker: Broker, name: str) -> list[dict[str, object]]:
    """Return a user's permissions in every accessible virtual host."""
    permissions = _internal_user(broker, name).permissions
    return [
        {"vhost": vhost, **_permission_fields(permissions[vhost])} for vhost in sorted(permissions)
    ]


def _permission_fields(permissions: Permissions) -> dict[str, object]:
    return {
        "configure": permissions.configure.text,
        "write": permissions.write.text,
        "read": permissions.read.text,
    }


# Topic permissions.


def set_topic_permissions(
    broker: Broker, vhost: str, name: str, exchange: str, write: str, read: str
) -> int:
    """Set a user's write and read routing key patterns for an exchange, which need not exist."""
    user = _internal_user(broker, name)
    virtual_host = find_vhost(broker, vhost)
    if exchange:
        check_name("an exchange", exchange)
    try:
        allowed = TopicPermission(write, read, name, vhost)
    except ValueError as error:
        raise ManagementError(BAD_ARGUMENT, str(error)) from None
    user.topic_permissions.setdefault(vhost, {})[exchange] = allowed
    virtual_host.permissions_changed()
    event: Table = {
        "user": name,
        "vhost": vhost,
        "exchange": exchange,
        "write": write,
        "read": read,
    }
    broker.events.emit("topic.permission.created", event)
    return _record_change(
        broker,
        user,
        f"now has topic permissions on exchange '{exchange}' in vhost '{vhost}': "
        f"'{write}' '{read}'",
    )


def clear_topic_permissions(
    broker: Broker, vhost: str, name: str, exchange: str | None = None
) -> int:
    """Remove a user's topic permissions for one exchange, or for all if `exchange` is None."""
    user = _internal_user(broker, name)
    find_vhost(broker, vhost).permissions_changed()
    exchanges = user.topic_permissions.get(vhost, {})
    if exchange is not None:
        exchanges.pop(exchange, None)
    if exchange is None or not exchanges:
        user.topic_permissions.pop(vhost, None)
    event: Table = {"user": name, "vhost": vhost, "exchange": exchange}
    broker.events.emit("topic.permission.deleted", event)
    where = "any exchange" if exchange is None else f"exchange '{exchange}'"
    return _record_change(
        broker, user, f"no longer has topic permissions on {where} in vhost '{vhost}'"
    )


def list_topic_permissions(broker: Broker, *vhosts: str) -> Iterator[dict[str, object]]:
    """Iterate over the topic permissions in some virtual hosts, each sorted by user."""
    return (
        {"user": name, "exchange": exchange, **_topic_permission_fields(allowed), "vhost": vhost}
        for vhost, by_user in _by_vhost(broker, vhosts, lambda user: user.topic_permissions).items()
        for name, exchanges in sorted(by_user.items())
        for exchange, allowed in sorted(exchanges.items())
    )


def list_user_topic_permissions(broker: Broker, name: str) -> list[dict[str, object]]:
    """Return a user's topic permissions in all virtual hosts."""
    permissions = _internal_user(broker, name).topic_permissions
    return [
        {"vhost": vhost, "exchange": exchange, **_topic_permission_fields(allowed)}
        for vhost in sorted(permissions)
        for exchange, allowed in sorted(permissions[vhost].items())
    ]


def _topic_permission_fields(allowed: TopicPermission) -> dict[str, object]:
    return {"write": allowed.write.text, "read": allowed.read.text}


# Limits.


def set_user_limits(broker: Broker, name: str, limits: Mapping[str, object]) -> int:
    """Set the given limits and leave the others unchanged. A negative value removes a limit."""
    user = _internal_user(broker, name)
    checked = checked_limits("user-limits", limits, LIMITS)
    check_limits_supported(broker, active_limits(checked))
    user.max_connections = checked.get(MAX_CONNECTIONS, user.max_connections)
    user.max_channels = checked.get(MAX_CHANNELS, user.max_channels)
    rates = publish_rates(user.publish_limit) | checked
    broker.limit_publishes(user.publish_limit, *[rates[each] for each in PUBLISH_LIMITS])
    remaining: Table = dict(limits_of(user))
    broker.events.emit(
        "user.limits.set" if remaining else "user.limits.cleared", {"name": name, **remaining}
    )
    return _record_change(broker, user, f"now has the limits {limits_of(user)}")


def clear_user_limits(broker: Broker, name: str, limit: str = ALL) -> int:
    """Remove one of a user's limits, or all of them if `limit` is `all`."""
    user = _internal_user(broker, name)
    cleared = LIMITS if limit == ALL else (limit,)
    return set_user_limits(broker, user.name, dict.fromkeys(cleared, NO_LIMIT))


def list_user_limits(broker: Broker, name: str | None = None) -> list[dict[str, object]]:
    """Return the limits of one user, or of all users who have any."""
    users = _sorted_users(broker) if name is None else [_internal_user(broker, name)]
    rows: list[dict[str, object]] = [
        {"user": user.name, "limits": limits_of(user)} for user in users
    ]
    return [row for row in rows if name is not None or row["limits"]]


def limits_of(user: User) -> dict[str, int]:
    """Return a user's limits, keyed by the names that rabbitmqctl uses."""
    limits = {MAX_CONNECTIONS: user.max_connections, MAX_CHANNELS: user.max_channels}
    return active_limits(limits | publish_rates(user.publish_limit))


# Helpers.


def _by_vhost[T](
    broker: Broker, vhosts: Sequence[str], table_of: Callable[[User], dict[str, T]]
) -> dict[str, dict[str, T]]:
    """Index a table of each user by virtual host and user name, in one pass over the users."""
    found: dict[str, dict[str, T]] = {find_vhost(broker, vhost).name: {} for vhost in vhosts}
    for user in broker.users.users.values():
        table = table_of(user)
        for vhost in table if len(table) < len(found) else found:
            if vhost in table and vhost in found:
                found[vhost][user.name] = table[vhost]
    return found


def _sorted_users(broker: Broker) -> list[User]:
    return [user for _, user in sorted(broker.users.users.items())]


def _record_change(broker: Broker, user: User, change: str) -> int:
    """Log and persist a change to a user, and return the journal position to wait for."""
    _log_change(broker, user.name, change)
    if is_configured_user(broker, user.name):
        return 0
    return int(broker.journal.define(encoding.user_key(user.name), encoding.user_value(user)))


def _log_change(broker: Broker, name: str, change: str) -> None:
    warning = config_warning(broker, name)
    broker.log(log.INFO, f"user '{name}' {change}" + (f"; {warning}" if warning else ""), user=name)
