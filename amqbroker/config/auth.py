"""Validation of the `auth` section, for the rules that its types cannot express."""

import re
from collections.abc import Iterator
from typing import Final
from urllib.parse import urlsplit

from amqbroker.config.model import Auth, HttpAuth, OAuth

# A host and port without a user name or password, and without characters that would have a meaning
# in a content security policy.
_AUTHORITY: Final = re.compile(r"[\w.:\[\]-]+", re.ASCII)
_LOOPBACK_HOST: Final = re.compile(r"localhost|127(\.\d+){3}|::1")


def auth_problems(auth: Auth) -> Iterator[tuple[str, str]]:
    """Yield (key, error message) for each invalid setting in the `auth` section."""
    yield from _http_problems(auth.http)
    yield from _oauth_problems(auth.oauth)
    if not (auth.internal_users or auth.http.user_path or auth.oauth.is_enabled()):
        yield "internal_users", "nobody could log in: configure auth.http or auth.oauth"


def _http_problems(http: HttpAuth) -> Iterator[tuple[str, str]]:
    urls = {
        "user_path": http.user_path,
        "vhost_path": http.vhost_path,
        "resource_path": http.resource_path,
        "topic_path": http.topic_path,
    }
    if not any(urls.values()):
        return
    for key, url in urls.items():
        if not url and key != "topic_path":
            yield f"http.{key}", "user_path, vhost_path and resource_path must be set together"
        elif url and not is_http_url(url):
            # The value is not quoted, because a URL may contain a password.
            yield f"http.{key}", "expected a URL that starts with http:// or https://"


def _oauth_problems(oauth: OAuth) -> Iterator[tuple[str, str]]:
    if oauth == OAuth():
        return
    # If the broker never contacts the issuer, it is only a name to compare with.
    is_issuer_contacted = oauth.needs_discovery() and not oauth.discovery_url
    if not oauth.issuer and (oauth.verify_iss or is_issuer_contacted):
        yield "oauth.issuer", "the URL of the identity provider is required"
    if not oauth.resource_server_id:
        yield "oauth.resource_server_id", "the audience (aud) of the broker's tokens is required"
    urls = {
        "issuer": oauth.issuer if is_issuer_contacted else "",
        "discovery_url": oauth.discovery_url,
        "jwks_uri": oauth.jwks_uri,
    }
    for key, url in urls.items():
        if url and not is_secure_url(url):
            yield (
                f"oauth.{key}",
                "expected an https:// URL (or http:// on localhost) without a user",
            )
    if oauth.proxy and not is_http_url(oauth.proxy):
        yield "oauth.proxy", "expected a URL such as http://proxy.example.com:3128"
    for key, names in (
        ("additional_issuers", oauth.additional_issuers),
        ("additional_audiences", oauth.additional_audiences),
        ("signing_keys", tuple(oauth.signing_keys.values())),
    ):
        if "" in names:
            yield f"oauth.{key}", "an entry is empty"


def is_secure_url(text: str) -> bool:
    """Return whether a URL is safe from tampering: it uses HTTPS, or HTTP on this machine."""
    if not is_http_url(text):
        return False
    url = urlsplit(text)
    is_protected = url.scheme == "https" or _LOOPBACK_HOST.fullmatch(url.hostname or "")
    return bool(is_protected and _AUTHORITY.fullmatch(url.netloc))


def is_http_url(text: str) -> bool:
    """Return whether the text is a URL with the scheme http or https, and a host."""
    try:
        url = urlsplit(text)
        return url.scheme in ("http", "https") and bool(url.hostname) and url.port != 0
    except ValueError:
        return False
