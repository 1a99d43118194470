"""The permissions of a user of the HTTP back end, and the queries that the back end sends.

Source: RabbitMQ's `rabbit_auth_backend_http`.
"""

from math import inf
from typing import Final, final, override

from amqbroker.auth.decisions import USER, AuthorizationPending, Decision, DecisionCache, Query
from amqbroker.auth.grants import Grants
from amqbroker.auth.sasl import Credentials

# The kinds of query besides USER. Each kind has its own URL.
VHOST: Final = "vhost"
RESOURCE: Final = "resource"
TOPIC: Final = "topic"


def login_query(credentials: Credentials) -> Query:
    """Return the query that verifies a password, or asks about the name in a certificate."""
    if credentials.is_certified:
        return Query(USER, {"username": credentials.user})
    password = credentials.password.decode("utf-8", "surrogateescape")
    return Query(USER, {"username": credentials.user, "password": password})


@final
class HttpGrants(Grants):
    """Permissions that the HTTP service decides. Every check may raise `AuthorizationPending`."""

    def __init__(
        self, cache: DecisionCache, name: str, tags: tuple[str, ...], host: str, checks_topics: bool
    ) -> None:
        self._cache = cache
        self._name = name
        self._tags = " ".join(tags)
        self._host = host
        self._checks_topics = checks_topics
        # The decisions for which an unfinished operation has waited. They take precedence over the
        # cache. Otherwise the operation would be repeated forever if the service is down, or if its
        # first decision always expires before its last one arrives.
        self.held: dict[bytes, Decision] = {}
        self._earliest_expiry = inf

    @override
    def may_access_vhost(self, vhost: str) -> bool:
        fields = {"username": self._name, "vhost": vhost, "ip": self._host, "tags": self._tags}
        return self._is_allowed(Query(VHOST, fields))

    @override
    def has_permission(self, permission: str, kind: str, name: str, vhost: str) -> bool:
        return self._is_allowed(Query(RESOURCE, self._fields(permission, kind, name, vhost)))

    @override
    def has_topic_permission(self, permission: str, exchange: str, key: str, vhost: str) -> bool:
        if not self._checks_topics:
            return True
        fields = self._fields(permission, TOPIC, exchange, vhost)
        fields["routing_key"] = key
        fields["variable_map.username"] = self._name
        fields["variable_map.vhost"] = vhost
        return self._is_allowed(Query(TOPIC, fields))

    def decision_on(self, permission: str, kind: str, name: str, vhost: str) -> Decision:
        """Return the cached or pending decision on a resource, for a caller that does not wait."""
        query = Query(RESOURCE, self._fields(permission, kind, name, vhost))
        return self._cache.request(self._cache.key_of(query), query)

    @override
    def encode(self) -> str:
        return self._host

    def take_earliest_expiry(self) -> float:
        """Return when the first of the decisions used since the last call expires."""
        expiry = self._earliest_expiry
        self._earliest_expiry = inf
        return expiry

    def _fields(self, permission: str, kind: str, name: str, vhost: str) -> dict[str, str]:
        return {
            "username": self._name,
            "vhost": vhost,
            "resource": kind,
            "name": name,
            "permission": permission,
            "tags": self._tags,
        }

    def _is_allowed(self, query: Query) -> bool:
        key = self._cache.key_of(query)
        decision = self.held.get(key) or self._cache.request(key, query)
        if decision.is_pending:
            self.held[key] = decision
            raise AuthorizationPending(decision)
        self._earliest_expiry = min(self._earliest_expiry, decision.expires_at)
        return decision.is_allowed
