"""The permissions that the scopes of an OAuth 2 token grant.

Without its prefix, a scope has one of these forms:

    tag:TAG
    PERMISSION:VHOST/NAME        configure, write or read access to queues and exchanges
    PERMISSION:VHOST/NAME/KEY    the same, and access to these routing keys of topic exchanges

Each part is a pattern in which `*` matches any text and everything else is percent-encoded.
`{vhost}` stands for the virtual host that is being accessed. For example, `read:%2F/orders.*/#`
allows reading from `orders.new` in the virtual host `/`, and binding to it with the key `#`. Any
scope for a virtual host allows opening it. Scopes of other forms are ignored.

Source: RabbitMQ's `rabbit_oauth2_scope` and `wildcard`.
"""

import re
from typing import Final, final, override
from urllib.parse import quote, unquote

from amqbroker.auth.grants import Grants
from amqbroker.auth.permissions import CONFIGURE, READ, WRITE

TAG_PREFIX: Final = "tag:"
VHOST_VARIABLE: Final = "{vhost}"
_WHITESPACE: Final = re.compile(r"\s")


@final
class Wildcard:
    """One part of a scope. Matching never backtracks."""

    def __init__(self, pattern: str, vhost: str) -> None:
        # The literal strings between the stars. The name of the virtual host is inserted last, so
        # that a `*` or `%` in that name has no special meaning.
        self._literals = [
            vhost.join([unquote(piece) for piece in literal.split(VHOST_VARIABLE)])
            for literal in pattern.split("*")
        ]

    def matches(self, text: str) -> bool:
        """Return whether the pattern matches all of `text`."""
        literals = self._literals
        if len(literals) == 1:
            return text == literals[0]
        start, end = len(literals[0]), len(text) - len(literals[-1])
        if start > end or not text.startswith(literals[0]) or not text.endswith(literals[-1]):
            return False
        for literal in literals[1:-1]:
            found = text.find(literal, start, end)
            if found < 0:
                return False
            start = found + len(literal)
        return True


@final
class Rule:
    """A scope that applies to a given virtual host."""

    def __init__(self, permission: str, name: Wildcard, key: Wildcard | None) -> None:
        self.permission = permission
        self.name = name
        self.key = key


@final
class ScopeGrants(Grants):
    """The permissions of a token's scopes, which are given without their prefix."""

    def __init__(self, scopes: list[str]) -> None:
        self._scopes = [scope for scope in scopes if _is_permission(scope)]
        self._rules_by_vhost: dict[str, list[Rule]] = {}

    @override
    def may_access_vhost(self, vhost: str) -> bool:
        return bool(self._rules(vhost))

    @override
    def has_permission(self, permission: str, kind: str, name: str, vhost: str) -> bool:
        return any(
            rule.permission == permission and rule.name.matches(name) for rule in self._rules(vhost)
        )

    @override
    def has_topic_permission(self, permission: str, exchange: str, key: str, vhost: str) -> bool:
        return any(
            rule.permission == permission
            and rule.name.matches(exchange)
            and rule.key is not None
            and rule.key.matches(key)
            for rule in self._rules(vhost)
        )

    @override
    def encode(self) -> str:
        # Whitespace separates the scopes, so it is percent-encoded within one.
        return " ".join([_WHITESPACE.sub(_percent_encoded, scope) for scope in self._scopes])

    def _rules(self, vhost: str) -> list[Rule]:
        rules = self._rules_by_vhost.get(vhost)
        if rules is None:
            rules = []
            for scope in self._scopes:
                permission, _, resource = scope.partition(":")
                parts = [Wildcard(part, vhost) for part in resource.split("/")]
                if parts[0].matches(vhost):
                    rules.append(Rule(permission, parts[1], parts[2] if len(parts) > 2 else None))
            self._rules_by_vhost[vhost] = rules
        return rules


def tags_in(scopes: list[str]) -> tuple[str, ...]:
    """Return the user tags that the scopes grant."""
    return tuple(scope.removeprefix(TAG_PREFIX) for scope in scopes if scope.startswith(TAG_PREFIX))


def _percent_encoded(found: re.Match[str]) -> str:
    return quote(found.group())


def _is_permission(scope: str) -> bool:
    permission, _, resource = scope.partition(":")
    return permission in (CONFIGURE, WRITE, READ) and resource.count("/") in (1, 2)
