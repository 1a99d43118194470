"""Turns the claims of an OAuth 2 access token into a user.

server/oauth/ verifies a token's signature. This module checks the rest: the issuer, the audience
and the period of validity. It then derives the user's name and scopes (scopes.py).

Source: RFC 7519 and RFC 9068; RabbitMQ's `rabbit_auth_backend_oauth2`.
"""

import re
from typing import Final, final
from urllib.parse import quote

from amqbroker.auth.scopes import VHOST_VARIABLE, ScopeGrants, tags_in
from amqbroker.auth.users import User, external_user
from amqbroker.config.model import OAuth

# The `User.source` of users who logged in with a token.
OAUTH: Final = "oauth"
TOKEN_BYTES_MAX: Final = 65_536
# The size limit for a frame or an HTTP header that contains a token and other fields.
TOKEN_CARRIER_BYTES_MAX: Final = TOKEN_BYTES_MAX + 4096
# How far the provider's clock may be ahead of the broker's. There is no such margin for the expiry.
CLOCK_SKEW_S: Final = 60
# The end of the year 9999. A later time is more likely to be in milliseconds than in seconds.
TIME_S_MAX: Final = 253_402_300_799
NAME_LENGTH_MAX: Final = 255
SHOWN_LENGTH_MAX: Final = 200
# The claims that name the user if none of `preferred_username_claims` does.
NAME_CLAIMS: Final = ("sub", "client_id")
# The claims that always count as scopes. Keycloak's authorization services fill the second one.
SCOPE_CLAIMS: Final = ("scope", "authorization.permissions.scopes")

# Three base64url parts, the first of which encodes a JSON object. A token from a file often ends
# with a line break, and must not be sent to another back end as a password because of that.
_TOKEN: Final = re.compile(rb"\s*e[wy][\w-]+\.[\w-]+\.[\w-]*\s*")
# Characters that could disguise a log line or a listing: controls, line separators, changes of the
# text direction, and surrogates. Other invisible characters are normal in names, such as the
# ideographic space in Japanese and the zero-width non-joiner in Persian.
_UNSAFE_IN_NAME: Final = re.compile(r"[\x00-\x1f\x7f-\x9f\u2028-\u202e\u2066-\u2069\ud800-\udfff]")
_VARIABLE: Final = re.compile(r"\{[^{}]+\}")


class TokenError(Exception):
    """A token is refused. The message is logged, so it never contains the token."""


class UnknownKeyError(TokenError):
    """No known key has signed the token. The provider may have published a new key."""


@final
class ProviderEndpoints:
    """The URLs of the identity provider through which the web UI obtains a token."""

    def __init__(self, authorization: str, token: str) -> None:
        self.authorization = authorization
        self.token = token


def is_token(password: bytes) -> bool:
    """Return whether a password has the form of a JSON Web Token."""
    return _TOKEN.fullmatch(password) is not None


def user_from_claims(claims: dict[str, object], settings: OAuth, now_ms: int) -> User:
    """Return the user that a correctly signed token describes, or raise TokenError."""
    if not settings.accepts_issuer(claims.get("iss")):
        raise TokenError(
            f"the token's iss claim differs from auth.oauth.issuer: it is {_shown(claims, 'iss')}. "
            "To accept it, see auth.oauth.additional_issuers"
        )
    if settings.verify_aud and not _has_audience(claims.get("aud"), settings):
        raise TokenError(
            "the token's aud claim does not contain auth.oauth.resource_server_id: it is "
            f"{_shown(claims, 'aud')}. To accept it, see auth.oauth.additional_audiences and "
            "auth.oauth.verify_aud"
        )
    expires_at_ms = _time_ms(claims, "exp")
    if expires_at_ms <= now_ms:
        raise TokenError(f"the token expired {(now_ms - expires_at_ms) // 1000} s ago")
    for claim in ("nbf", "iat"):
        if claim in claims and _time_ms(claims, claim) > now_ms + CLOCK_SKEW_S * 1000:
            raise TokenError(f"the token's {claim} claim is in the future: check the clocks")
    scopes = _scopes(claims, settings)
    user = external_user(_user_name(claims, settings), tags_in(scopes), ScopeGrants(scopes))
    user.expires_at_ms = expires_at_ms
    return user


def _shown(claims: dict[str, object], claim: str) -> str:
    """Format a claim for the log. The provider has signed it, and it must not be a secret one."""
    return ascii(claims[claim])[:SHOWN_LENGTH_MAX] if claim in claims else "missing"


def _has_audience(audience: object, settings: OAuth) -> bool:
    accepted = [settings.resource_server_id, *settings.additional_audiences]
    names = audience if isinstance(audience, list) else [audience]
    if isinstance(audience, str):
        # As in RabbitMQ, a string may name several audiences.
        names += audience.split(" ")
    return any(name in accepted for name in names)


def _time_ms(claims: dict[str, object], claim: str) -> int:
    value = claims.get(claim)
    if isinstance(value, int) and not isinstance(value, bool) and 0 <= value <= TIME_S_MAX:
        return value * 1000
    if isinstance(value, float) and 0.0 <= value <= TIME_S_MAX:
        return int(value * 1000)
    raise TokenError(f"the token's {claim} claim is missing or is not a time in seconds")


def _user_name(claims: dict[str, object], settings: OAuth) -> str:
    candidates = [*settings.preferred_username_claims, *NAME_CLAIMS]
    for claim in candidates:
        name = claims.get(claim)
        if isinstance(name, str) and name:
            if len(name) > NAME_LENGTH_MAX or _UNSAFE_IN_NAME.search(name):
                raise TokenError(
                    f"the token's {claim} claim is not a user name of at most {NAME_LENGTH_MAX} "
                    "printable characters"
                )
            return name
    raise TokenError(f"the token has no user name in any of the claims {', '.join(candidates)}")


def _scopes(claims: dict[str, object], settings: OAuth) -> list[str]:
    """Return the token's scopes for this broker, without their prefix and without duplicates."""
    server_id = settings.resource_server_id
    prefix = f"{server_id}." if settings.scope_prefix is None else settings.scope_prefix
    scopes: dict[str, bool] = {}
    for path in [*SCOPE_CLAIMS, *settings.additional_scopes_key]:
        for name in _names_at(claims, path, server_id):
            alias = settings.scope_aliases.get(name)
            for scope in [name] if alias is None else " ".join(alias).split():
                if scope.startswith(prefix):
                    scopes[_with_claims(scope.removeprefix(prefix), claims)] = True
    return list(scopes)


def _names_at(value: object, path: str, server_id: str) -> list[str]:
    """Return the scopes and aliases at a dotted path below `value`.

    At the end of the path, a string holds names separated by spaces. An item of a list is a single
    name, so that a member of the group "billing admin" does not get the alias "admin". An object
    maps resource server ids to scopes, which have no prefix in that form.

    Along the path, a list stands for each of its items, and a key that contains dots, such as a
    URL, takes precedence over nested objects.
    """
    if isinstance(value, str):
        return [] if path else [name for name in value.split(" ") if name]
    if isinstance(value, list):
        names: list[str] = []
        for item in value:
            names += (
                [item] if isinstance(item, str) and not path else _names_at(item, path, server_id)
            )
        return names
    if not isinstance(value, dict):
        return []
    if not path:
        return [f"{server_id}.{name}" for name in _names_at(value.get(server_id), "", server_id)]
    if path in value:
        return _names_at(value[path], "", server_id)
    key, _, rest = path.partition(".")
    return _names_at(value.get(key), rest, server_id)


def _with_claims(scope: str, claims: dict[str, object]) -> str:
    """Replace each `{CLAIM}` with that string claim, percent-encoded so that it is no pattern."""

    def replacement(variable: re.Match[str]) -> str:
        text = variable.group()
        value = claims.get(text[1:-1])
        if text == VHOST_VARIABLE or not isinstance(value, str) or not value:
            return text
        return quote(value, safe="", errors="surrogatepass")

    return _VARIABLE.sub(replacement, scope)
