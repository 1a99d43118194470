"""Downloads the identity provider's keys and endpoints, and keeps them current.

The keys are downloaded at startup, then every hour, and whenever a token names an unknown key. If a
download fails, the previous keys stay in use, so logins continue while the provider is down.

Source: OpenID Connect Discovery 1.0.
"""

from __future__ import annotations

import json
import logging
import math
import ssl
from collections.abc import Callable
from typing import Final, final

import aiohttp
import anyio

from amqbroker.auth.tokens import ProviderEndpoints
from amqbroker.config.auth import is_secure_url
from amqbroker.config.model import OAuth
from amqbroker.server.oauth.keys import SigningKeys

REFRESH_INTERVAL_S: Final = 3600.0
# The delay after a failed download. It is also the minimum interval between the downloads that
# tokens can trigger, because anybody can send a token with an arbitrary key id.
RETRY_INTERVAL_S: Final = 30.0
# The delay after a failed download while there are no keys, and so every token is refused.
FIRST_RETRY_INTERVAL_S: Final = 2.0
# The time limit for one refresh. A login waits for it, so it is shorter than the handshake timeout.
TIMEOUT_S: Final = 5.0
DOCUMENT_BYTES_MAX: Final = 1_048_576
DISCOVERY_PATH: Final = "/.well-known/openid-configuration"

logger = logging.getLogger("amqbroker")


class ProviderError(Exception):
    """The provider is unreachable, or its response is unusable."""


@final
class Provider:
    """The identity provider. `keys` and `endpoints` hold the results of the latest downloads."""

    def __init__(self, settings: OAuth, clock: Callable[[], float]) -> None:
        """Create the provider. Raises OSError if `settings.ca_certificates` cannot be loaded."""
        self._settings = settings
        self._clock = clock
        self._tls = ssl.create_default_context(cafile=settings.ca_certificates or None)
        self._lock = anyio.Lock()
        self._demanded_at = -math.inf
        self._logged_at = -math.inf
        self._has_failed = False
        self.keys = SigningKeys([])
        self.endpoints: ProviderEndpoints | None = None

    async def run(self) -> None:
        """Refresh the keys periodically, until cancelled."""
        while True:
            async with self._lock:
                await self._refresh()
            retry_s = RETRY_INTERVAL_S if self.keys else FIRST_RETRY_INTERVAL_S
            await anyio.sleep(retry_s if self._has_failed else REFRESH_INTERVAL_S)

    async def refresh_on_demand(self) -> None:
        """Wait for the refresh in progress, or else start one unless the rate limit forbids it."""
        is_refreshing = self._lock.locked()
        async with self._lock:
            if not is_refreshing and self._clock() >= self._demanded_at + RETRY_INTERVAL_S:
                self._demanded_at = self._clock()
                await self._refresh()

    async def _refresh(self) -> None:
        try:
            with anyio.fail_after(TIMEOUT_S):
                await self._download()
        except (ProviderError, TimeoutError) as error:
            self._has_failed = True
            self._log_failure(str(error) or f"no response within {TIMEOUT_S:.0f} s")
            return
        if not self.keys:
            logger.warning("auth.oauth: the identity provider publishes no usable signing key")
        elif self._has_failed:
            logger.info("auth.oauth: the identity provider is available again")
        self._has_failed = False

    def _log_failure(self, reason: str) -> None:
        if self._clock() >= self._logged_at + RETRY_INTERVAL_S:
            self._logged_at = self._clock()
            logger.warning(
                "auth.oauth: cannot read from the identity provider: %s (%d keys stay in use)",
                *(reason, len(self.keys)),
            )

    async def _download(self) -> None:
        settings = self._settings
        async with aiohttp.ClientSession(connector=aiohttp.TCPConnector(ssl=self._tls)) as session:
            if settings.jwks_uri:
                await self._download_keys(session, settings.jwks_uri)
                if not settings.client_id:
                    return
            metadata = await _get_json(session, settings.issuer.rstrip("/") + DISCOVERY_PATH)
            if metadata.get("issuer") != settings.issuer:
                raise ProviderError(
                    f"it calls itself {metadata.get('issuer')!r}, which is not auth.oauth.issuer"
                )
            if not settings.jwks_uri:
                await self._download_keys(session, _url_in(metadata, "jwks_uri"))
            if settings.client_id:
                self.endpoints = ProviderEndpoints(
                    _url_in(metadata, "authorization_endpoint"), _url_in(metadata, "token_endpoint")
                )

    async def _download_keys(self, session: aiohttp.ClientSession, url: str) -> None:
        entries = (await _get_json(session, url)).get("keys")
        if not isinstance(entries, list):
            raise ProviderError(f"{url} is not a JSON Web Key Set")
        self.keys = SigningKeys(entries)


def _url_in(metadata: dict[str, object], field: str) -> str:
    url = metadata.get(field)
    if not isinstance(url, str) or not is_secure_url(url):
        raise ProviderError(f"its {field} is missing or is not an https:// URL")
    return url


async def _get_json(session: aiohttp.ClientSession, url: str) -> dict[str, object]:
    """Return the JSON object at a URL, or raise ProviderError."""
    body = bytearray()
    try:
        # A redirect could lead to a server without TLS.
        async with session.get(url, allow_redirects=False) as response:
            if response.status != 200:
                raise ProviderError(f"{url} responds with status {response.status}")
            async for chunk in response.content.iter_any():
                body += chunk
                if len(body) > DOCUMENT_BYTES_MAX:
                    raise ProviderError(f"{url} is larger than {DOCUMENT_BYTES_MAX} bytes")
    except (aiohttp.ClientError, OSError, UnicodeError) as error:
        raise ProviderError(f"{url}: {error}") from None
    try:
        document = json.loads(body)
    except (ValueError, RecursionError):
        document = None
    if not isinstance(document, dict):
        raise ProviderError(f"{url} is not a JSON object")
    return document
