"""The authentication back end for OAuth 2 access tokens.

Verifying a token takes a fraction of a millisecond, so a valid token is accepted at once, on the
event loop. Only a refused token goes through a `PasswordCheck`, which first asks the provider for
new keys if the token's key is unknown.
"""

from collections.abc import Callable
from typing import final, override

from amqbroker.auth.backends import Authenticator
from amqbroker.auth.grants import Grants
from amqbroker.auth.logins import PasswordCheck
from amqbroker.auth.sasl import Credentials
from amqbroker.auth.scopes import ScopeGrants
from amqbroker.auth.tokens import (
    ProviderEndpoints,
    TokenError,
    UnknownKeyError,
    is_token,
    user_from_claims,
)
from amqbroker.auth.users import User
from amqbroker.config.model import OAuth
from amqbroker.server.oauth.provider import Provider


@final
class TokenAuthenticator(Authenticator):
    """Authenticates a user by an access token, which the client sends as its password."""

    def __init__(self, settings: OAuth, provider: Provider, wall_ms: Callable[[], int]) -> None:
        self._settings = settings
        self._provider = provider
        self._wall_ms = wall_ms

    @override
    def handles(self, credentials: Credentials) -> bool:
        return is_token(credentials.password)

    @override
    def reload(self) -> None:
        self._provider.request_refresh()

    @override
    def cached_user(self, credentials: Credentials) -> User | None:
        try:
            return self._verify(credentials.password)
        except TokenError:
            return None

    @override
    def create_check(self, credentials: Credentials, connection_id: int) -> PasswordCheck:
        async def request() -> User | None:
            try:
                return await self._verify_with_current_keys(credentials.password)
            except TokenError as error:
                check.refusal = str(error)
                return None

        check = PasswordCheck(connection_id, None, credentials.password, request)
        return check

    @override
    def complete(self, credentials: Credentials, check: PasswordCheck) -> User | None:
        return check.user

    @override
    def decode_grants(self, name: str, tags: tuple[str, ...], encoded: str) -> Grants:
        return ScopeGrants(encoded.split())

    @override
    def browser_endpoints(self) -> ProviderEndpoints | None:
        return self._provider.endpoints

    def _verify(self, token: bytes) -> User:
        claims = self._provider.keys.verify(token.strip())
        return user_from_claims(claims, self._settings, self._wall_ms())

    async def _verify_with_current_keys(self, token: bytes) -> User:
        try:
            return self._verify(token)
        except UnknownKeyError:
            await self._provider.refresh_on_demand()
        return self._verify(token)
