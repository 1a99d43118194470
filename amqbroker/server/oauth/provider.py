"""Obtains the identity provider's keys and endpoints, and keeps them current.

The keys are downloaded at startup, then every hour, and whenever a token names an unknown key. If a
download fails, the previous keys stay in use, so logins continue while the provider is down. Files
of keys are read again every few seconds.

Source: OpenID Connect Discovery 1.0.
"""

import logging
import math
from collections.abc import Callable, Iterator
from typing import Final, final

import anyio
import anyio.to_thread

from amqbroker.auth.tokens import ProviderEndpoints
from amqbroker.config.auth import is_secure_url
from amqbroker.config.model import OAuth
from amqbroker.core.resources.alarms import Condition
from amqbroker.management.findings import kinds
from amqbroker.runtime.throttles import LogThrottle
from amqbroker.server.oauth.documents import DocumentClient, ProviderError
from amqbroker.server.oauth.key_files import KeyFileError, read_key_files
from amqbroker.server.oauth.keys import SigningKeys

REFRESH_INTERVAL_S: Final = 3600.0
# The delay after a failed download. It is also the minimum interval between the downloads that
# tokens can trigger, because anybody can send a token with an arbitrary key id.
RETRY_INTERVAL_S: Final = 30.0
# The delay after a failed download while there are no keys, and so every token is refused.
FIRST_RETRY_INTERVAL_S: Final = 2.0
# The longest time that a login waits for a refresh. It is shorter than the handshake timeout.
TIMEOUT_S: Final = 5.0
# The time limit for a refresh in the background. A dead provider fails sooner (documents.py).
BACKGROUND_TIMEOUT_S: Final = 60.0
FILES_INTERVAL_S: Final = 5.0
DISCOVERY_PATH: Final = "/.well-known/openid-configuration"

logger = logging.getLogger("amqbroker")


@final
class Provider:
    """The identity provider. `keys` and `endpoints` hold the results of the latest downloads."""

    def __init__(self, settings: OAuth, clock: Callable[[], float]) -> None:
        """Read the configured files. Raises KeyFileError or TlsError."""
        self._settings = settings
        self._clock = clock
        self._client = DocumentClient(settings)
        self.certificates = self._client.certificates
        self._lock = anyio.Lock()
        self._refresh_requested = anyio.Event()
        self._demanded_at = -math.inf
        self._log_throttle = LogThrottle(RETRY_INTERVAL_S)
        # Why the latest download has failed, or "".
        self._failure = ""
        # The JSON Web Keys from the files, and from the latest download.
        self._file_keys = read_key_files(settings)
        self._downloaded_keys: list[object] = []
        # The error of the latest attempt to read the files, which is logged only once.
        self._file_problem = ""
        self.keys = self._current_keys()
        self.endpoints: ProviderEndpoints | None = None

    async def run(self) -> None:
        """Refresh the keys periodically, until cancelled."""
        async with anyio.create_task_group() as tasks:
            if self._settings.has_key_files():
                tasks.start_soon(self._follow_files)
            await self._follow_provider()

    async def _follow_provider(self) -> None:
        while True:
            async with self._lock:
                await self._refresh(BACKGROUND_TIMEOUT_S)
            retry_s = (
                FIRST_RETRY_INTERVAL_S if self._failure and not self.keys else RETRY_INTERVAL_S
            )
            is_unusable = self._failure or not self.keys
            with anyio.move_on_after(retry_s if is_unusable else REFRESH_INTERVAL_S):
                await self._refresh_requested.wait()
            self._refresh_requested = anyio.Event()

    def conditions(self) -> Iterator[Condition]:
        """Report whether tokens are refused, or will be once the provider changes its keys."""
        if not self.keys:
            cause = self._failure or "the identity provider has not supplied one"
            yield kinds.REFUSING_CLIENTS, "auth.oauth", f"auth.oauth has no signing key: {cause}"
        elif problem := self._failure or self._file_problem:
            yield kinds.SIGNING_KEYS_STALE, "auth.oauth", problem

    def request_refresh(self) -> None:
        """Make `run` download the keys now, so that a withdrawn key stops working."""
        self._refresh_requested.set()

    async def refresh_on_demand(self) -> None:
        """Wait for the refresh in progress, or else start one unless the rate limit forbids it."""
        if self._lock.locked():
            with anyio.move_on_after(TIMEOUT_S):
                async with self._lock:
                    pass
        elif self._clock() >= self._demanded_at + RETRY_INTERVAL_S:
            self._demanded_at = self._clock()
            async with self._lock:
                await self._refresh(TIMEOUT_S)

    async def _refresh(self, timeout_s: float) -> None:
        try:
            with anyio.fail_after(timeout_s):
                await self._download()
        except (ProviderError, TimeoutError) as error:
            if isinstance(error, TimeoutError) and timeout_s < BACKGROUND_TIMEOUT_S:
                self.request_refresh()
            self._failure = str(error) or f"no response within {timeout_s:.0f} s"
            self._log_failure(self._failure)
            return
        if not self.keys:
            logger.warning("auth.oauth: the identity provider has no usable signing key")
        elif self._failure:
            logger.info("auth.oauth: the identity provider is available again")
        self._failure = ""

    def _log_failure(self, reason: str) -> None:
        if self._log_throttle.admit(self._clock()):
            logger.warning(
                "auth.oauth: cannot read from the identity provider: %s (%d keys stay in use)",
                *(reason, len(self.keys)),
            )

    async def _download(self) -> None:
        settings = self._settings
        if settings.jwks_uri:
            await self._download_keys(settings.jwks_uri)
        if not settings.needs_discovery():
            return
        url = settings.discovery_url or settings.issuer.rstrip("/") + DISCOVERY_PATH
        metadata = await self._client.get(url)
        if not settings.accepts_issuer(metadata.get("issuer")):
            raise ProviderError(
                f"it calls itself {metadata.get('issuer')!r}, which is neither auth.oauth.issuer "
                "nor in auth.oauth.additional_issuers"
            )
        if settings.discovers_keys():
            await self._download_keys(_url_in(metadata, "jwks_uri"))
        if settings.client_id:
            self.endpoints = ProviderEndpoints(
                _url_in(metadata, "authorization_endpoint"), _url_in(metadata, "token_endpoint")
            )

    async def _download_keys(self, url: str) -> None:
        entries = (await self._client.get(url)).get("keys")
        if not isinstance(entries, list):
            raise ProviderError(f"{url} is not a JSON Web Key Set")
        self._downloaded_keys = entries
        self.keys = self._current_keys()

    async def _follow_files(self) -> None:
        while True:
            await anyio.sleep(FILES_INTERVAL_S)
            await self._reread_files()

    async def _reread_files(self) -> None:
        try:
            entries = await anyio.to_thread.run_sync(read_key_files, self._settings)
        except KeyFileError as error:
            if str(error) != self._file_problem:
                logger.warning("%s (%d keys stay in use)", error, len(self.keys))
            self._file_problem = str(error)
            return
        self._file_problem = ""
        if entries != self._file_keys:
            self._file_keys = entries
            self.keys = self._current_keys()
            logger.info("auth.oauth: the key files changed, and %d keys are in use", len(self.keys))

    def _current_keys(self) -> SigningKeys:
        entries = self._file_keys + self._downloaded_keys
        return SigningKeys(entries, self._settings.algorithms, self._settings.default_key)


def _url_in(metadata: dict[str, object], field: str) -> str:
    url = metadata.get(field)
    if not isinstance(url, str) or not is_secure_url(url):
        raise ProviderError(f"its {field} is missing or is not an https:// URL")
    return url
