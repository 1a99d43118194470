"""Authentication of HTTP requests, and the rights of RabbitMQ's user tags.

Passwords are checked as for AMQP, but a few at a time and in a line of their own, so that nobody
who guesses here keeps clients waiting there.

Source: RabbitMQ's `rabbit_mgmt_util` (`is_authorized`) and its plug-in's page on permissions.
"""

from __future__ import annotations

import binascii
import logging
from base64 import b64decode
from typing import Final, final

import anyio

from amqbroker.api.http import ApiError, not_authorised
from amqbroker.auth.sasl import Credentials
from amqbroker.auth.users import ADMINISTRATOR, User
from amqbroker.core.broker import Broker
from amqbroker.server.authentication import authenticate

MANAGEMENT: Final = "management"
POLICYMAKER: Final = "policymaker"
MONITORING: Final = "monitoring"
TAGS: Final = (MANAGEMENT, POLICYMAKER, MONITORING, ADMINISTRATOR)

# Passwords that may wait to be checked.
CHECKS_MAX: Final = 100
REALM: Final = 'Basic realm="amqbroker"'
# The page asks for the password itself, and sends this header: browsers would ask as well.
FROM_PAGE: Final = "x-requested-with"

logger = logging.getLogger("amqbroker")


@final
class Logins:
    """The logins of HTTP clients at one broker."""

    def __init__(self, broker: Broker) -> None:
        self._broker = broker
        self._limiter = anyio.CapacityLimiter(1)
        self._checks_in_flight = 0

    async def user(self, header: str, host: str, *, is_page: bool) -> User:
        """Find the user that an Authorization header names. Raises 401, and 503 if too many ask."""
        ask = {} if is_page else {"WWW_Authenticate": REALM}
        refused = ApiError(401, "not_authorised", "Login failed", **ask)
        kind, _, text = header.partition(" ")
        try:
            name, colon, password = b64decode(text, validate=True).partition(b":")
        except (binascii.Error, ValueError):
            raise refused from None
        if kind.lower() != "basic" or not colon:
            raise refused
        user_name = name.decode("utf-8", "surrogateescape")
        users = self._broker.users
        churn = self._broker.churn
        if not users.may_come_from(user_name, host):
            churn.count_login("http", True)
            raise ApiError(401, "not_authorised", "User can only log in via localhost", **ask)
        user = await self._authenticate(Credentials(user_name, password))
        churn.count_login("http", user is None)
        if user is None:
            logger.warning("HTTP API: login refused for user '%s' at %s", user_name, host)
            raise refused
        if not any(tag in user.tags for tag in TAGS):
            raise not_authorised("Not management user")
        return user

    async def _authenticate(self, credentials: Credentials) -> User | None:
        authenticators = self._broker.authenticators
        if self._checks_in_flight > CHECKS_MAX and authenticators.cached_user(credentials) is None:
            raise ApiError(503, "busy", "too many logins at a time: try again")
        self._checks_in_flight += 1
        try:
            return await authenticate(authenticators, credentials, self._limiter)
        finally:
            self._checks_in_flight -= 1


def has(user: User, *tags: str) -> bool:
    """Whether the user has one of these tags, or may do everything."""
    return ADMINISTRATOR in user.tags or any(tag in user.tags for tag in tags)


def may_see(user: User, vhost: str) -> bool:
    """Whether the user may see that there is this virtual host, and its totals."""
    return has(user, MONITORING) or user.may_enter(vhost)


def may_look_into(user: User, vhost: str) -> bool:
    """Whether the user may see what is in a virtual host."""
    return has(user) or user.may_enter(vhost)


def check_vhost(user: User, vhost: str, *, changes: bool) -> None:
    """Raise 401 unless the user may look into a virtual host, or change what is in it."""
    if not (user.may_enter(vhost) if changes else may_look_into(user, vhost)):
        raise not_authorised("User not authorised to access virtual host")


def check_name(user: User, permission: str, kind: str, name: str, vhost: str) -> None:
    """Raise 401 unless the user has this permission on a queue or an exchange."""
    if not user.may(permission, kind, name, vhost):
        raise not_authorised(
            f"{permission} access to {kind} '{name}' in vhost '{vhost}' refused for user "
            f"'{user.name}'"
        )
