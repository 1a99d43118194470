"""Authentication back ends, which turn credentials into a `User`.

Verifying a password is slow (a hash or a network request) and the core must not wait, so a login
has four steps. AMQP, the HTTP API and `authenticate_user` all follow them:

1. `cached_user` returns the user at once if these credentials were verified before.
2. Otherwise `create_check` describes the slow work as a `PasswordCheck`.
3. The I/O layer runs the check (server/auth/checks.py), after `consult_cache` if it had to wait.
4. If the check passed, `complete` returns the user.

Each login goes to exactly one back end. There is no fallback after a refusal, because it would send
a mistyped internal password to an external service.

Another node may have to act for a user: it opens a proxy, or executes a command for the HTTP API.
It receives `User.qualified_name()` and resolves it with `find_user`. The qualified name of an
external user contains the back end's name and the user's permissions, but no secret. An external
user therefore never gets the rights of an internal namesake. A qualified name proves nothing, so it
must never be accepted from a client.
"""

from typing import Final, final, override

from mypy_extensions import mypyc_attr

from amqbroker.auth.grants import Grants
from amqbroker.auth.logins import PasswordCheck, PendingChecks
from amqbroker.auth.sasl import Credentials
from amqbroker.auth.tokens import OAUTH, ProviderEndpoints, is_token
from amqbroker.auth.users import (
    INTERNAL,
    SOURCE_SEPARATOR,
    User,
    UserStore,
    external_user,
    parse_qualified_name,
)

INTERNAL_USERS_OFF: Final = "internal users cannot log in, because auth.internal_users is false"


@mypyc_attr(allow_interpreted_subclasses=True)
class Authenticator:
    """The interface of an authentication back end.

    The core calls these methods, so they must not block or do I/O. Slow work belongs in the
    `PasswordCheck`. An external back end creates a new user for each login, with `external_user`.
    """

    def accepts_logins(self) -> bool:
        """Return False if the back end only identifies users that the broker itself creates."""
        return True

    def handles(self, credentials: Credentials) -> bool:
        """Return whether this back end is responsible for the login."""
        raise NotImplementedError

    def cached_user(self, credentials: Credentials) -> User | None:
        """Return the user if these credentials were verified earlier, and None otherwise."""
        raise NotImplementedError

    def create_check(self, credentials: Credentials, connection_id: int) -> PasswordCheck:
        """Return the check that verifies the credentials, even if the user is unknown."""
        raise NotImplementedError

    def complete(self, credentials: Credentials, check: PasswordCheck) -> User | None:
        """Finish a login whose password check passed, and return the user.

        Return None if the user was deleted while the check ran.
        """
        raise NotImplementedError

    def decode_grants(self, name: str, tags: tuple[str, ...], encoded: str) -> Grants:
        """Rebuild an external user's grants from `Grants.encode()`, or raise ValueError."""
        raise NotImplementedError

    def browser_endpoints(self) -> ProviderEndpoints | None:
        """Return the URLs through which the web UI can log in with this back end, if any."""
        return None

    def reload(self) -> None:
        """Start to fetch again any keys that the back end has downloaded."""


@final
class InternalAuthenticator(Authenticator):
    """The back end for users that the broker stores itself."""

    def __init__(self, users: UserStore) -> None:
        self._users = users

    @override
    def handles(self, credentials: Credentials) -> bool:
        return self._users.get(credentials.user) is not None

    @override
    def cached_user(self, credentials: Credentials) -> User | None:
        if self._users.matches_cached_password(credentials.user, credentials.password):
            return self._users.get(credentials.user)
        return None

    @override
    def create_check(self, credentials: Credentials, connection_id: int) -> PasswordCheck:
        stored = self._users.password_hash(credentials.user)
        return PasswordCheck(connection_id, stored, credentials.password)

    @override
    def complete(self, credentials: Credentials, check: PasswordCheck) -> User | None:
        if check.stored_hash is None:
            return None
        self._users.cache_password(credentials.user, check.stored_hash, credentials.password)
        return self._users.get(credentials.user)


@final
class Authenticators:
    """The back ends of a node. Routes each step of a login to the responsible `Authenticator`."""

    def __init__(self, users: UserStore, has_internal_logins: bool = True) -> None:
        self._users = users
        # The internal users who can log in. All others keep only their links and their settings.
        self._login_users = users if has_internal_logins else UserStore([], [])
        # The back ends by name, in order of precedence.
        self._backends: dict[str, Authenticator] = {
            INTERNAL: InternalAuthenticator(self._login_users)
        }
        # Password checks of AMQP clients that the I/O layer has not started yet.
        self.pending_checks = PendingChecks()

    def add(self, source: str, backend: Authenticator) -> None:
        """Register a back end with the lowest precedence so far. Only tokens take precedence.

        `source` is the back end's name, which must be the same on all nodes.
        """
        assert source not in self._backends, f"duplicate back end {source!r}"
        assert SOURCE_SEPARATOR not in source, f"invalid back end name {source!r}"
        self._backends[source] = backend

    def reload(self) -> None:
        """Tell each back end that the configuration was reloaded."""
        for backend in self._backends.values():
            backend.reload()

    def has_external_backends(self) -> bool:
        """Return whether users other than the internal ones can log in."""
        return any(
            source != INTERNAL and backend.accepts_logins()
            for source, backend in self._backends.items()
        )

    def internal_login_user(self, name: str) -> User | None:
        """Return the internal user with this name, unless internal users cannot log in."""
        return self._login_users.get(name)

    def accepts_tokens(self) -> bool:
        """Return whether OAuth 2 is configured."""
        return OAUTH in self._backends

    def is_token_login(self, credentials: Credentials) -> bool:
        """Return whether the password is a token, which makes the user name irrelevant."""
        return self.accepts_tokens() and is_token(credentials.password)

    def browser_endpoints(self) -> ProviderEndpoints | None:
        """Return the URLs through which the web UI can obtain a token, if they are known."""
        return self._backends[OAUTH].browser_endpoints() if self.accepts_tokens() else None

    def cached_user(self, credentials: Credentials) -> User | None:
        """Return the user if these credentials were verified earlier, and None otherwise."""
        source = self.backend_name_for(credentials)
        user = self._backends[source].cached_user(credentials)
        return self._admit_user(source, user)

    def create_check(self, credentials: Credentials, connection_id: int = 0) -> PasswordCheck:
        """Return the check that verifies the credentials. Only AMQP logins have a connection id."""
        source = self.backend_name_for(credentials)
        check = self._backends[source].create_check(credentials, connection_id)
        check.source, check.user_name = source, credentials.user
        if source == INTERNAL and self.internal_login_user(credentials.user) is None:
            if self._users.get(credentials.user) is not None:
                check.refusal = INTERNAL_USERS_OFF
            elif self.accepts_tokens():
                check.refusal = "no such user, and the password is not a JSON Web Token"
        return check

    def consult_cache(self, credentials: Credentials, check: PasswordCheck) -> None:
        """Spare a check its hash if the password was verified since the check was created.

        A login that its host rules out gains nothing, or timing would reveal a correct password.
        """
        users, name = self._login_users, credentials.user
        if check.source == INTERNAL and check.stored_hash is not None:
            may_connect = users.may_connect_from(name, credentials.host)
            check.is_verified = may_connect and users.matches_cached_password(name, check.password)

    def complete(self, credentials: Credentials, check: PasswordCheck) -> User | None:
        """Finish a login whose password check passed. Return the user, or None to refuse."""
        # Use the back end that created the check. Choosing again could give a different back end if
        # a user was added or deleted while the check ran.
        verified = self._backends[check.source].complete(credentials, check)
        user = self._admit_user(check.source, verified)
        refusal = ""
        if verified is None:
            refusal = "the user was deleted"
        elif user is None:
            refusal = f"an internal user is also named '{verified.name}'"
        if refusal:
            check.refusal = refusal
            return None
        return user

    def find_user(self, qualified_name: str) -> User | None:
        """Return the user with this `User.qualified_name()`, or None.

        An external user is rebuilt from the qualified name, provided that this node has the user's
        back end.
        """
        source, name, tags, encoded = parse_qualified_name(qualified_name)
        if source == INTERNAL:
            return self._users.get(name)
        backend = self._backends.get(source)
        if backend is None:
            return None
        try:
            grants = backend.decode_grants(name, tags, encoded)
        except ValueError:
            return None
        return self._admit_user(source, external_user(name, tags, grants))

    def backend_name_for(self, credentials: Credentials) -> str:
        """Return the name of the back end that is responsible for a login."""
        if self.is_token_login(credentials):
            return OAUTH
        for source, backend in self._backends.items():
            if backend.handles(credentials):
                return source
        # No back end knows this user. The internal one computes a dummy hash and refuses.
        return INTERNAL

    def _admit_user(self, source: str, user: User | None) -> User | None:
        """Record which back end authenticated an external user, and return the user.

        Return None if an internal user of the same name can log in. The `user_id` property and
        connection ownership are checked by name alone, so the external user could impersonate the
        internal one.
        """
        if user is None or source == INTERNAL:
            return user
        if self.internal_login_user(user.name) is not None:
            return None
        assert user.grants is not None, f"a user from back end {source!r} has no grants"
        user.source = source
        return user
