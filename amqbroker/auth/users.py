"""Users with their password hashes, tags and permissions, and the store of internal users.

Verifying a password is slow, so successful logins are cached. After a verification,
`cache_password` keeps a fast digest of the password in memory, and `matches_cached_password`
compares later attempts with that digest. When a thousand clients reconnect after a network failure,
each login then takes microseconds. Changing the password discards the digest.

Source: RabbitMQ's `rabbit_access_control` and `rabbit_auth_backend_internal`.
"""

import hashlib
import hmac
import json
from collections.abc import Iterable
from functools import lru_cache
from ipaddress import ip_address
from typing import Final, final

from amqbroker.auth.grants import Grants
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
# The name of the back end and of the user under which the links of administrators run.
LINK_USER: Final = "amq.link"
NO_LIMIT: Final = -1
# The `User.source` of users that the broker stores itself.
INTERNAL: Final = "internal"
# Separates the back end's name from the rest of `User.qualified_name()`.
SOURCE_SEPARATOR: Final = "\x00"


@final
class User:
    """A user's identity, permissions and limits.

    `password_hash` has one of the formats in `passwords`; None disables password logins.
    `permissions` is keyed by virtual host, and a missing entry denies access. `topic_permissions`
    is keyed by virtual host and exchange, and a missing entry means no restriction.

    Open connections refer to this object, so changes take effect immediately. `connections` and
    `channels` count the user's open connections and channels on this node.

    An external user (see `external_user`) is not stored and has no limits. Each login creates its
    own object, whose `grants` replace both kinds of permissions.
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
        self.grants: Grants | None = None
        # The wall-clock time at which an external user's credential expires; 0 if it never does.
        self.expires_at_ms = 0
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

        For an internal user, this is just the user name. No node stores external users, so their
        qualified name describes them completely: the back end's name, a separator, and a JSON array
        of the user name, the tags and the encoded grants. A node that lacks the back end, or runs
        an older release, finds no user of that name. `Authenticators.find_user` is the inverse.
        """
        if self.grants is None:
            return self.name
        description = json.dumps([self.name, list(self.tags), self.grants.encode()])
        return self.source + SOURCE_SEPARATOR + description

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
        if self.grants is not None:
            return self.grants.may_access_vhost(vhost)
        return vhost in self.permissions

    def has_permission(self, permission: str, kind: str, name: str, vhost: str) -> bool:
        """Return whether the user has CONFIGURE, WRITE or READ access to a queue or an exchange."""
        resource = permission_resource_name(kind, name)
        if self.grants is not None:
            return self.grants.has_permission(permission, kind, resource, vhost)
        permissions = self.permissions.get(vhost)
        return permissions is not None and permissions.allow(permission, resource)

    def check(self, permission: str, kind: str, name: str, vhost: str) -> None:
        """Raise 403 unless the user has this permission on the queue or exchange."""
        if not self.has_permission(permission, kind, name, vhost):
            raise permission_error(permission, kind, name, vhost, self.name)

    def has_topic_restrictions(self) -> bool:
        """Return whether `check_topic` can refuse any key."""
        return self.grants is not None or len(self.topic_permissions) > 0

    def check_topic(self, permission: str, exchange: str, key: str, vhost: str) -> None:
        """Raise 403 unless the user may WRITE this routing key or READ this binding key."""
        if not self._has_topic_permission(permission, exchange, key, vhost):
            raise topic_permission_error(permission, key, exchange, vhost, self.name)

    def _has_topic_permission(self, permission: str, exchange: str, key: str, vhost: str) -> bool:
        if self.grants is not None:
            return self.grants.has_topic_permission(permission, exchange, key, vhost)
        exchanges = self.topic_permissions.get(vhost)
        allowed = None if exchanges is None else exchanges.get(exchange)
        return allowed is None or allowed.allow(permission, key)

    def matches_cached_password(self, password: bytes) -> bool:
        """Return whether the password matches the cached digest of an earlier login."""
        return self._password_digest != b"" and hmac.compare_digest(
            self._password_digest, self._digest_of(password)
        )

    def cache_password(self, password: bytes) -> None:
        """Cache a digest of a password that has been verified."""
        self._password_digest = self._digest_of(password)

    def _digest_of(self, password: bytes) -> bytes:
        # BLAKE2 with a secret prefix serves as an HMAC, which takes OpenSSL long to set up.
        return hashlib.blake2b((self.password_hash or "").encode() + b"\0" + password).digest()


def external_user(name: str, tags: tuple[str, ...], grants: Grants) -> User:
    """Create a user whose permissions are decided by `grants`. `Authenticators` sets its source."""
    user = User(name, None, tags, {})
    user.grants = grants
    return user


def parse_qualified_name(qualified_name: str) -> tuple[str, str, tuple[str, ...], str]:
    """Return the source, name, tags and encoded grants in a `User.qualified_name()`.

    Any string that does not describe an external user is the name of an internal user.
    """
    source, separator, description = qualified_name.partition(SOURCE_SEPARATOR)
    if separator and source != INTERNAL:
        try:
            name, tags, grants = json.loads(description)
            return source, str(name), tuple(str(tag) for tag in tags), str(grants)
        except ValueError, TypeError, RecursionError:
            pass
    return INTERNAL, qualified_name, (), ""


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
