"""A user's permissions in one virtual host: three regular expressions over resource names.

`configure` is required to declare and delete. `write` is required to publish, and on the
destination of a binding. `read` is required to consume, get and purge, and on the source of a
binding. Patterns are not anchored, so `^amq` matches a prefix and `amq` a substring. The empty
pattern matches nothing. The default exchange is checked as `amq.default`.

Topic permissions are an additional restriction. If a user has them for a topic exchange, `write` is
matched against routing keys and `read` against binding keys. In these patterns, `{username}` and
`{vhost}` expand to the escaped names. RabbitMQ's `{client_id}` applies only to MQTT and is not
expanded.

Source: RabbitMQ's `rabbit_auth_backend_internal` and `rabbit_access_control`.
"""

import re
from typing import Final, final

from amqbroker.errors import ChannelException, access_refused
from amqbroker.text.patterns import Pattern, PatternError

CONFIGURE: Final = "configure"
WRITE: Final = "write"
READ: Final = "read"

QUEUE: Final = "queue"
EXCHANGE: Final = "exchange"

DEFAULT_EXCHANGE: Final = "amq.default"
EVERYTHING: Final = ".*"


@final
class NamePattern:
    """A compiled permission pattern. Raises ValueError for an invalid regular expression."""

    def __init__(self, text: str, variables: dict[str, str] | None = None) -> None:
        """Compile `text` after replacing each `{name}` with its value in `variables`."""
        self.text = text
        self._matches_everything = text == EVERYTHING
        self._pattern: Pattern | None = None
        if not text or self._matches_everything:
            return
        expanded = text
        if variables is not None:
            for name, value in variables.items():
                expanded = expanded.replace("{" + name + "}", re.escape(value))
        try:
            self._pattern = Pattern(expanded)
        except PatternError as error:
            raise ValueError(f"bad permission pattern {text!r}: {error}") from None

    def matches(self, name: str) -> bool:
        """Return whether the pattern matches anywhere in the name."""
        if self._pattern is None:
            return self._matches_everything
        return self._pattern.matches(name)


@final
class Permissions:
    """A user's configure, write and read permissions in one virtual host."""

    def __init__(self, configure: str, write: str, read: str) -> None:
        self.configure = NamePattern(configure)
        self.write = NamePattern(write)
        self.read = NamePattern(read)

    def allow(self, permission: str, name: str) -> bool:
        """Return whether CONFIGURE, WRITE or READ access to the named resource is allowed."""
        if permission == WRITE:
            return self.write.matches(name)
        if permission == READ:
            return self.read.matches(name)
        assert permission == CONFIGURE, f"no such permission: {permission}"
        return self.configure.matches(name)


@final
class TopicPermission:
    """A user's permissions on the routing and binding keys of one topic exchange."""

    def __init__(self, write: str, read: str, user: str, vhost: str) -> None:
        variables = {"username": user, "vhost": vhost}
        self.write = NamePattern(write, variables)
        self.read = NamePattern(read, variables)

    def allow(self, permission: str, key: str) -> bool:
        """Return whether WRITE is allowed for a routing key, or READ for a binding key."""
        if permission == WRITE:
            return self.write.matches(key)
        assert permission == READ, f"no such topic permission: {permission}"
        return self.read.matches(key)


def permission_resource_name(kind: str, name: str) -> str:
    """Return the resource name that permission patterns are matched against.

    This is `name` itself, except that the default exchange is matched as `amq.default`.
    """
    return DEFAULT_EXCHANGE if kind == EXCHANGE and not name else name


def permission_error(
    permission: str, kind: str, name: str, vhost: str, user: str
) -> ChannelException:
    """Return the 403 error for refused access to a queue or an exchange."""
    return access_refused(
        f"{permission} access to {kind} '{permission_resource_name(kind, name)}' "
        f"in vhost '{vhost}' "
        f"refused for user '{user}'"
    )


def topic_permission_error(
    permission: str, key: str, exchange: str, vhost: str, user: str
) -> ChannelException:
    """Return the 403 error for a refused routing key or binding key."""
    return access_refused(
        f"{permission} access to topic '{key}' in exchange '{exchange}' in vhost '{vhost}' "
        f"refused for user '{user}'"
    )
