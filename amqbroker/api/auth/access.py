"""Authentication of HTTP requests, and authorization by RabbitMQ's user tags.

Passwords are checked as for AMQP, but one at a time and in a separate queue, so that password
guessing over HTTP cannot delay AMQP logins.

Sources: `is_authorized` in RabbitMQ's `rabbit_mgmt_util`, and the management plugin's documentation
on permissions.
"""

import binascii
import logging
from base64 import b64decode
from collections import Counter
from typing import Final, final

import anyio

from amqbroker.api.http import ApiError, not_authorised
from amqbroker.auth.sasl import Credentials
from amqbroker.auth.users import ADMINISTRATOR, User
from amqbroker.core.broker import Broker
from amqbroker.core.events import audit
from amqbroker.core.requesters import login_refusal
from amqbroker.server.auth.checks import authenticate

MANAGEMENT: Final = audit.MANAGEMENT
POLICYMAKER: Final = audit.POLICYMAKER
MONITORING: Final = audit.MONITORING
TAGS: Final = (MANAGEMENT, POLICYMAKER, MONITORING, ADMINISTRATOR)

# The maximum number of pending password checks per back end.
PENDING_CHECKS_MAX: Final = 100
# Some clients, such as Nagios's checks, send their password only to a realm of this name.
REALM: Final = 'Basic realm="RabbitMQ Management"'
# The request header that identifies the web UI. The UI has its own login form, so 401 responses to
# the UI omit WWW-Authenticate, which would open the browser's password dialog.
WEB_UI_HEADER: Final = "x-requested-with"

logger = logging.getLogger("amqbroker")


@final
class HttpAuthenticator:
    """Authenticates HTTP requests and limits the number of pending password checks."""

    def __init__(self, broker: Broker) -> None:
        self._broker = broker
        self._limiter = anyio.CapacityLimiter(1)
        self._checks_in_flight: Counter[str] = Counter()

    async def authenticate(self, header: str, host: str, *, is_web_ui: bool) -> User:
        """Authenticate an Authorization header and return the user.

        Raises 401 on failure, or 503 if too many checks are pending.
        """
        has_basic_auth = self._broker.config.management.basic_auth
        challenge = {} if is_web_ui else {"WWW_Authenticate": REALM if has_basic_auth else "Bearer"}
        if not has_basic_auth and header.partition(" ")[0].lower() != "bearer":
            reason = "Login failed: only OAuth 2 bearer tokens are accepted"
            raise ApiError(401, "not_authorised", reason, **challenge)
        credentials = self._read_credentials(header)
        if credentials is None:
            raise ApiError(401, "not_authorised", "Login failed", **challenge)
        credentials.host = host
        user_name = credentials.user
        users = self._broker.users
        churn = self._broker.churn
        user = None
        if users.may_connect_from(user_name, host):
            user = await self._authenticate(credentials)
        # The name in a token is known only after its check.
        if not users.may_connect_from(user_name if user is None else user.name, host):
            churn.count_login("http", True)
            raise ApiError(401, "not_authorised", "User can only log in via localhost", **challenge)
        churn.count_login("http", user is None)
        if user is None:
            logger.warning("HTTP API: login refused for user '%s' at %s", user_name, host)
            raise ApiError(401, "not_authorised", "Login failed", **challenge)
        _check_management_tag(user)
        return user

    def _read_credentials(self, header: str) -> Credentials | None:
        """Parse a Basic or Bearer header, or return None. A token makes the name irrelevant."""
        scheme, _, text = header.partition(" ")
        is_token_login = self._broker.authenticators.is_token_login
        if scheme.lower() == "bearer":
            token = Credentials("", text.strip().encode("ascii", "replace"))
            return token if is_token_login(token) else None
        try:
            name, colon, password = b64decode(text, validate=True).partition(b":")
        except binascii.Error, ValueError:
            return None
        if scheme.lower() != "basic" or not colon:
            return None
        credentials = Credentials(name.decode("utf-8", "surrogateescape"), password)
        if is_token_login(credentials):
            credentials.user = ""
        return credentials

    async def _authenticate(self, credentials: Credentials) -> User | None:
        authenticators = self._broker.authenticators
        if (user := authenticators.cached_user(credentials)) is not None:
            return user
        source = authenticators.backend_name_for(credentials)
        if self._checks_in_flight[source] > PENDING_CHECKS_MAX:
            raise ApiError(503, "busy", "too many concurrent logins: try again")
        self._checks_in_flight[source] += 1
        try:
            return await authenticate(authenticators, credentials, self._limiter)
        finally:
            self._checks_in_flight[source] -= 1


def check_login(broker: Broker, user: User) -> None:
    """Raise 401 if the login of a request has ended while the request was waiting."""
    refusal = login_refusal(broker, user, user.expires_at_ms)
    if refusal:
        raise not_authorised(refusal)
    _check_management_tag(user)


def _check_management_tag(user: User) -> None:
    if not has_tag(user, *TAGS):
        raise not_authorised("Not management user")


def has_tag(user: User, *tags: str) -> bool:
    """Return whether the user is an administrator or has one of these tags."""
    return ADMINISTRATOR in user.tags or any(tag in user.tags for tag in tags)


def may_see(user: User, vhost: str) -> bool:
    """Return whether the user may see the virtual host's name and totals."""
    return has_tag(user, MONITORING) or user.may_access_vhost(vhost)


def may_view_contents(user: User, vhost: str) -> bool:
    """Return whether the user may see the objects in a virtual host."""
    return has_tag(user) or user.may_access_vhost(vhost)


def check_vhost(user: User, vhost: str, *, changes: bool) -> None:
    """Raise 401 unless the user may access the virtual host's objects.

    `changes` is true if the request modifies objects, and false if it only views them.
    """
    if not (user.may_access_vhost(vhost) if changes else may_view_contents(user, vhost)):
        raise not_authorised("User not authorised to access virtual host")


def check_permission(user: User, permission: str, kind: str, name: str, vhost: str) -> None:
    """Raise 401 unless the user has this permission on a queue or an exchange."""
    if not user.has_permission(permission, kind, name, vhost):
        raise not_authorised(
            f"{permission} access to {kind} '{name}' in vhost '{vhost}' refused for user "
            f"'{user.name}'"
        )
