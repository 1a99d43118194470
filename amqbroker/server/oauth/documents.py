"""Downloads JSON documents from the identity provider, directly or through a forward proxy.

Only HTTPS requests use a proxy. It merely relays the TLS connection, so it cannot replace a key.

aiohttp's `trust_env` would use HTTPS_PROXY without trying a direct connection. All logins would
then fail on a machine whose proxy cannot reach a provider inside the company.
"""

import json
import math
from contextlib import suppress
from typing import Final, final
from urllib.parse import urlsplit
from urllib.request import getproxies, proxy_bypass

import aiohttp

from amqbroker.config.model import OAuth
from amqbroker.server.sockets.listeners import socket_error_reason
from amqbroker.server.tls.loaded import load_service

DOCUMENT_BYTES_MAX: Final = 1_048_576
# The time limit for connecting through the proxy of HTTPS_PROXY, which leaves time to try directly.
OPTIONAL_PROXY_TIMEOUT_S: Final = 2.0
# The time limit for the TCP and TLS handshakes, and for each read.
SILENCE_TIMEOUT_S: Final = 5.0
# The time limit for connecting, which includes the name lookups of the broker and of a proxy.
CONNECT_TIMEOUT_S: Final = 20.0


class ProviderError(Exception):
    """The provider is unreachable, or its response is unusable."""


class ProviderTimeoutError(ProviderError):
    """The provider, the proxy or the name server has not responded in time."""


@final
class DocumentClient:
    """The HTTP client for one identity provider."""

    def __init__(self, settings: OAuth) -> None:
        """Raises TlsError if `settings.ca_certificates` cannot be loaded."""
        self._proxy = settings.proxy
        self.certificates = load_service("auth.oauth", settings.ca_certificates)

    async def get(self, url: str) -> dict[str, object]:
        """Return the JSON object at a URL, or raise ProviderError."""
        try:
            document = json.loads(await self._download(url))
        except ValueError, RecursionError:
            document = None
        if not isinstance(document, dict):
            raise ProviderError(f"{url} is not a JSON object")
        return document

    async def _download(self, url: str) -> bytes:
        target = urlsplit(url)
        if target.scheme != "https":
            return await self._request(url, None)
        if self._proxy:
            return await self._request(url, self._proxy)
        proxy = getproxies().get("https")
        if not proxy or proxy_bypass(target.netloc):
            return await self._request(url, None)
        # The variable is often set for a whole machine, with a proxy that cannot reach a provider
        # inside the company.
        try:
            proxy = proxy if "://" in proxy else f"http://{proxy}"
            return await self._request(url, proxy, OPTIONAL_PROXY_TIMEOUT_S)
        except ProviderError as proxy_error:
            try:
                return await self._request(url, None)
            except ProviderError as error:
                if isinstance(proxy_error, ProviderTimeoutError):
                    # The proxy may be slow, and yet the only route.
                    with suppress(ProviderError):
                        return await self._request(url, proxy)
                raise ProviderError(f"with HTTPS_PROXY, {proxy_error}; without, {error}") from None

    async def _request(
        self, url: str, proxy: str | None, connect_s: float = CONNECT_TIMEOUT_S
    ) -> bytes:
        body = bytearray()
        try:
            async with (
                aiohttp.ClientSession(
                    connector=aiohttp.TCPConnector(ssl=self.certificates.context),
                    timeout=aiohttp.ClientTimeout(
                        connect=connect_s,
                        sock_connect=SILENCE_TIMEOUT_S,
                        sock_read=SILENCE_TIMEOUT_S,
                        ceil_threshold=math.inf,
                    ),
                ) as session,
                # A redirect could lead to a server without TLS.
                session.get(url, proxy=proxy, allow_redirects=False) as response,
            ):
                if response.status != 200:
                    raise ProviderError(f"{url} responds with status {response.status}")
                async for chunk in response.content.iter_any():
                    body += chunk
                    if len(body) > DOCUMENT_BYTES_MAX:
                        raise ProviderError(f"{url} is larger than {DOCUMENT_BYTES_MAX} bytes")
        except TimeoutError:
            route = " through the proxy" if proxy else ""
            raise ProviderTimeoutError(f"{url}: no response{route}") from None
        except (aiohttp.ClientError, OSError, ValueError) as error:
            raise ProviderError(f"{url}: {_proxy_failure(error) if proxy else error}") from None
        return bytes(body)


def _proxy_failure(error: Exception) -> str:
    """Explain a failed request through a proxy. aiohttp may quote the proxy's password."""
    if isinstance(error, aiohttp.ClientHttpProxyError):
        return f"the proxy responds with status {error.status}"
    if isinstance(error, aiohttp.ClientConnectorCertificateError):
        return f"the certificate is not accepted: {error.certificate_error}"
    if isinstance(error, aiohttp.ClientConnectorError):
        return f"cannot connect through the proxy: {socket_error_reason(error.os_error)}"
    return f"the request through the proxy failed with {type(error).__name__}"
