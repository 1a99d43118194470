"""Validation of the `auth` section, for the rules that its types cannot express."""

from __future__ import annotations

from collections.abc import Iterator
from urllib.parse import urlsplit

from amqbroker.config.model import Auth, HttpAuth


def auth_problems(auth: Auth) -> Iterator[tuple[str, str]]:
    """Yield (key, error message) for each invalid setting in the `auth` section."""
    yield from _http_problems(auth.http)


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
        elif url and not _is_http_url(url):
            # The value is not quoted, because a URL may contain a password.
            yield f"http.{key}", "expected a URL that starts with http:// or https://"


def _is_http_url(text: str) -> bool:
    try:
        url = urlsplit(text)
        return url.scheme in ("http", "https") and bool(url.hostname) and url.port != 0
    except ValueError:
        return False
