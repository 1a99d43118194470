"""Users with their password hashes, tags and permissions, and the store of internal users.

Verifying a password is slow, so successful logins are cached. After a verification,
`cache_password` keeps a fast digest of the password in memory, and `matches_cached_password`
compares later attempts with that digest. When a thousand clients reconnect after a network failure,
each login then takes microseconds. Changing the password discards the digest.

Source: RabbitMQ's `rabbit_access_control` and `rabbit_auth_backend_internal`.
"""

from __future__ import annotations

import hashlib
import hmac
from collections.abc import Iterable
from functools import lru_cache
from ipaddress import ip_address
from typing import Final, final

from amqbroker.auth.permissions import (
    Permissions,
    TopicPermission,
    permission_error,
    permission_resource_name,
    topic_permission_error,
)
from amqbroker.auth.publish_limits import PublishLimit
from amqbroker.config.hashes import check_hash

ADMINISTRATOR: Final = "administrator"
# The tag that allows publishing with another user's name in `user_id`.
IMPERSONATOR: Final = "impersonator"
NO_LIMIT: Final = -1
# The `User.source` of users that the broker stores itself.
INTERNAL: Final = "internal"
# Separates the back end's name from the user name in `User.qualified_name()`.
SOURCE_SEPARATOR: Final = "\x00"


@final
class User:
    """A user's identity, permissions and limits.

    `password_hash` has one of the formats in `passwords`; None disables password logins.
    `permissions` is keyed by virtual host, and a missing entry denies access. `topic_permissions`
    is keyed by virtual host and exchange, and a missing entry means no restriction.

    Open connections refer to this object, so changes take effect immediately. `connections` and
    `channels` count the user's open connections and channels on this node.
    """

    def __init__(
        self,
        name: str,
        password_hash: str | None,
        tags: tuple[str, ...],
        permissions: dict[str, Permissions],
    ) -> None:
        if password_hash is not None:
            check_hash(password_hash)
        self.name = name
        # The name of the back end that authenticates this user.
        self.source = INTERNAL
        self.password_hash = password_hash
        self.tags = tags
        self.permissions = permissions
        self.topic_permissions: dict[str, dict[str, TopicPermission]] = {}
        self.max_connections = NO_LIMIT
        self.max_channels = NO_LIMIT
        self.publish_limit = PublishLimit()
        self.connections = 0
        self.channels = 0
        # The user's connections and channels on the other nodes of the cluster.
        self.remote_connections = 0
        self.remote_channels = 0
        self._password_digest = b""

    def qualified_name(self) -> str:
        """Return the name that identifies this user to commands and to other nodes.

        For an internal user, this is just the user name. For an external user, the back end's name
        is prepended, so that a node without that back end cannot confuse the user with an internal
        user of the same name.
        """
        if self.source == INTERNAL:
            return self.name
        return self.source + SOURCE_SEPARATOR + self.name

    def set_password_hash(self, stored: str | None) -> None:
        """Replace the password hash, or clear it with None. Raises ValueError if it is invalid."""
        if stored is not None:
            check_hash(stored)
        self.password_hash = stored
        self._password_digest = b""

    def update_from(self, other: User) -> None:
        """Copy the settings of `other` into this user, so that open connections see the change."""
        if other.password_hash != self.password_hash:
            self.set_password_hash(other.password_hash)
        self.tags = other.tags
        self.permissions = other.permissions
        self.topic_permissions = other.topic_permissions
        self.max_connections = other.max_connections
        self.max_channels = other.max_channels
        self.publish_limit = other.publish_limit

    def may_access_vhost(self, vhost: str) -> bool:
        """Return whether the user may open the virtual host."""
        return vhost in self.permissions

    def has_permission(self, permission: str, kind: str, name: str, vhost: str) -> bool:
        """Return whether the user has CONFIGURE, WRITE or READ access to a queue or an exchange."""
        permissions = self.permissions.get(vhost)
        return permissions is not None and permissions.allow(
            permission, permission_resource_name(kind, name)
        )

    def check(self, permission: str, kind: str, name: str, vhost: str) -> None:
        """Raise 403 unless the user has this permission on the queue or exchange."""
        if not self.has_permission(permission, kind, name, vhost):
            raise permission_error(permission, kind, name, vhost, self.name)

    def check_topic(self, permission: str, exchange: str, key: str, vhost: str) -> None:
        """Raise 403 unless the user may WRITE this routing key or READ this binding key."""
        exchanges = self.topic_permissions.get(vhost)
        if exchanges is None:
            return
        allowed = exchanges.get(exchange)
        if allowed is not None and not allowed.allow(permission, key):
            raise topic_permission_error(permission, key, exchange, vhost, self.name)

    def matches_cached_password(self, password: bytes) -> bool:
        """Return whether the password matches the cached digest of an earlier login."""
        return self._password_digest != b"" and hmac.compare_digest(
            self._password_digest, self._digest_of(password)
        )

    def cache_password(self, password: bytes) -> None:
        """Cache a digest of a password that has been verified."""
        self._password_digest = self._digest_of(password)

    def _digest_of(self, password: bytes) -> bytes:
        salt = (self.password_hash or "").encode()
        return hmac.digest(salt, password, hashlib.sha256)


@final
class UserStore:
    """The internal users by name, in insertion order."""

    def __init__(self, users: Iterable[User], loopback_users: Iterable[str]) -> None:
        self.users: dict[str, User] = {user.name: user for user in users}
        self.loopback_users: dict[str, bool] = dict.fromkeys(loopback_users, True)

    def get(self, name: str) -> User | None:
        """Return the user with this name, or None."""
        return self.users.get(name)

    def put(self, user: User) -> None:
        """Add a user, replacing any user with the same name."""
        self.users[user.name] = user

    def remove(self, name: str) -> None:
        """Remove a user. An unknown name is ignored."""
        self.users.pop(name, None)

    def password_hash(self, name: str) -> str | None:
        """Return the user's password hash, or None if the user is unknown or has no password."""
        user = self.users.get(name)
        return None if user is None else user.password_hash

    def matches_cached_password(self, name: str, password: bytes) -> bool:
        """Return whether the user has already logged in with this password."""
        user = self.users.get(name)
        return user is not None and user.matches_cached_password(password)

    def cache_password(self, name: str, verified_hash: str, password: bytes) -> None:
        """Cache a verified password, unless the user's hash changed during the verification."""
        user = self.users.get(name)
        if user is not None and user.password_hash == verified_hash:
            user.cache_password(password)

    def may_connect_from(self, name: str, host: str) -> bool:
        """Return whether the user may log in from `host`. Some users are restricted to loopback."""
        return name not in self.loopback_users or is_loopback(host)


@lru_cache(maxsize=1024)
def is_loopback(host: str) -> bool:
    """Return whether a peer address is local. A Unix socket peer has an empty address."""
    if not host:
        return True
    try:
        address = ip_address(host.partition("%")[0])
    except ValueError:
        return False
    mapped = getattr(address, "ipv4_mapped", None)
    return bool((mapped or address).is_loopback)
