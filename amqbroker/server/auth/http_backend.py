"""The HTTP back end, which delegates authentication and authorization to an external service.

The service responds with status 200 or 201, and a body whose first word is `allow` or `deny`. After
a login's `allow`, the remaining words are the user's tags. Any other response, a redirect or a
timeout is a failure, which denies access and is not cached.

Source: RabbitMQ's `rabbit_auth_backend_http`.
"""

import asyncio
import errno
import logging
import os
import socket
from collections.abc import Iterator
from functools import partial
from typing import Final, final, override
from urllib.parse import urlencode, urlsplit

import aiohttp
import anyio
from aiohttp.abc import AbstractResolver, ResolveResult

from amqbroker.auth.backends import Authenticator
from amqbroker.auth.decisions import KEY_BYTES, USER, Decision, DecisionCache, Query
from amqbroker.auth.grants import Grants
from amqbroker.auth.http_grants import RESOURCE, TOPIC, VHOST, HttpGrants, login_query
from amqbroker.auth.logins import PasswordCheck
from amqbroker.auth.sasl import Credentials
from amqbroker.auth.users import User, external_user
from amqbroker.config.model import HttpAuth
from amqbroker.core.resources.alarms import Condition
from amqbroker.management.findings import kinds
from amqbroker.runtime.throttles import LogThrottle
from amqbroker.server.auth.checks import wait_for_decision
from amqbroker.server.cluster.connector import connect_to, describe_failure
from amqbroker.server.cluster.resolver import Resolver
from amqbroker.server.loop.runner import Runner
from amqbroker.server.sockets.listeners import socket_error_reason
from amqbroker.server.tls.loaded import load_service

# The back end's name in `User.source`.
SOURCE: Final = "http"
# The size of each connection pool. Time spent waiting for a connection counts towards the timeout.
CONNECTIONS_MAX: Final = 64
RESPONSE_BYTES_MAX: Final = 65_536
FORM_HEADERS: Final = {"Content-Type": "application/x-www-form-urlencoded"}
# The minimum interval between log lines about failed requests.
LOG_INTERVAL_S: Final = 10.0
PROBE_INTERVAL_S: Final = 15.0
# A request waits this long for the name server, and then uses the service's previous addresses.
LOOKUP_WAIT_S: Final = 0.5
# A failed request is a finding for this long, unless a later one succeeds.
FAILURE_REPORTED_S: Final = 60.0

logger = logging.getLogger("amqbroker")


class InvalidResponseError(Exception):
    """The service responded with something other than a decision."""


@final
class HttpBackend(Authenticator):
    """The back end for every user name that no other back end handles."""

    def __init__(
        self, cache: DecisionCache, *, checks_topics: bool, allows_empty_passwords: bool = False
    ) -> None:
        self._cache = cache
        self._allows_empty_passwords = allows_empty_passwords
        self._checks_topics = checks_topics

    @override
    def handles(self, credentials: Credentials) -> bool:
        return bool(credentials.user)

    @override
    def cached_user(self, credentials: Credentials) -> User | None:
        decision = self._cache.cached(self._cache.key_of(login_query(credentials)))
        return None if decision is None else self._user(credentials, decision)

    @override
    def create_check(self, credentials: Credentials, connection_id: int) -> PasswordCheck:
        # An LDAP directory behind the service would treat an empty password as an anonymous bind,
        # which succeeds. Libraries written in C see only the part before the first NUL.
        is_empty = not credentials.is_certified and not credentials.password.partition(b"\0")[0]
        if is_empty and not self._allows_empty_passwords:
            refused = PasswordCheck(connection_id, None, credentials.password)
            refused.refusal = "the password is empty (see auth.http.allow_empty_passwords)"
            return refused

        async def request() -> User | None:
            query = login_query(credentials)
            decision = self._cache.request(self._cache.key_of(query), query)
            await wait_for_decision(decision)
            if decision.has_failed:
                check.refusal = "the request to auth.http.user_path failed"
            return self._user(credentials, decision)

        check = PasswordCheck(connection_id, None, credentials.password, request)
        return check

    @override
    def complete(self, credentials: Credentials, check: PasswordCheck) -> User | None:
        return check.user

    @override
    def decode_grants(self, name: str, tags: tuple[str, ...], encoded: str) -> Grants:
        return HttpGrants(self._cache, name, tags, encoded, self._checks_topics)

    def _user(self, credentials: Credentials, decision: Decision) -> User | None:
        if not decision.is_allowed:
            return None
        grants = self.decode_grants(credentials.user, decision.tags, credentials.host)
        return external_user(credentials.user, decision.tags, grants)


@final
class _ServiceResolver(AbstractResolver):
    """Keeps a slow name server from using up a request's timeout."""

    def __init__(self, resolver: Resolver) -> None:
        self._resolver = resolver

    @override
    async def resolve(
        self, host: str, port: int = 0, family: socket.AddressFamily = socket.AF_UNSPEC
    ) -> list[ResolveResult]:
        return [
            ResolveResult(
                hostname=host,
                host=address,
                port=port,
                family=socket.AF_INET6 if ":" in address else socket.AF_INET,
                proto=socket.IPPROTO_TCP,
                flags=socket.AI_NUMERICHOST | socket.AI_NUMERICSERV,
            )
            for address in await self._resolver.resolve_again(host, LOOKUP_WAIT_S)
        ]

    @override
    async def close(self) -> None:
        pass


@final
class ServiceClient:
    """Sends a node's queries to the service, and records the decisions in the node's cache."""

    def __init__(self, runner: Runner, settings: HttpAuth) -> None:
        """Register the back end with the node. Raises TlsError."""
        self._runner = runner
        self._settings = settings
        self._urls = {
            USER: settings.user_path,
            VHOST: settings.vhost_path,
            RESOURCE: settings.resource_path,
            TOPIC: settings.topic_path,
        }
        self.certificates = load_service("auth.http", settings.ca_certificates)
        self._resolver = Resolver()
        # Why the service cannot be connected to, or "".
        self._connection_error = ""
        # For each kind of query whose latest request has failed: when, and why.
        self._failures: dict[str, tuple[float, str]] = {}
        # Logins have their own pool, so that a flood of them does not delay connected clients.
        self._sessions: dict[bool, aiohttp.ClientSession] = {}
        self._tasks: set[asyncio.Task[None]] = set()
        self._log_throttle = LogThrottle(LOG_INTERVAL_S)
        broker = runner.node.broker
        self._cache = DecisionCache(
            float(settings.cache_s), os.urandom(KEY_BYTES), lambda: runner.now, self._send
        )
        backend = HttpBackend(
            self._cache,
            checks_topics=bool(settings.topic_path),
            allows_empty_passwords=settings.allow_empty_passwords,
        )
        broker.authenticators.add(SOURCE, backend)

    async def run(self) -> None:
        """Watch the service until cancelled, then end the requests and close the connections."""
        try:
            while True:
                self._connection_error = await self._probe()
                await anyio.sleep(PROBE_INTERVAL_S)
        finally:
            for task in self._tasks:
                task.cancel()
            with anyio.CancelScope(shield=True):
                for session in self._sessions.values():
                    await session.close()

    def conditions(self) -> Iterator[Condition]:
        """Report whether logins fail because of the service."""
        since = self._runner.now - FAILURE_REPORTED_S
        recent = (text for failed_at, text in self._failures.values() if failed_at > since)
        if text := next(recent, self._connection_error):
            yield kinds.REFUSING_CLIENTS, "auth.http", text

    async def _probe(self) -> str:
        """Connect without sending a request, and return the error or ""."""
        url = urlsplit(self._settings.user_path)
        tls = self.certificates.context if url.scheme == "https" else None
        connect = partial(asyncio.open_connection, ssl=tls)
        try:
            async with asyncio.timeout(self._settings.timeout_s):
                await self._resolver.resolve_again(url.hostname or "", LOOKUP_WAIT_S)
                _, writer = await connect_to(
                    self._resolver,
                    f"{url.hostname}:{url.port or (443 if tls else 80)}",
                    lambda ip, port, host: connect(ip, port, server_hostname=host if tls else None),
                    self._settings.timeout_s,
                )
        except (OSError, ValueError) as error:
            return f"cannot connect to auth.http.user_path: {describe_failure(error)}"
        writer.transport.abort()
        return ""

    def _send(self, query: Query, decision: Decision) -> None:
        task = self._runner.loop.create_task(self._decide(query, decision))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _decide(self, query: Query, decision: Decision) -> None:
        cache = self._cache
        try:
            async with asyncio.timeout(self._settings.timeout_s):
                is_allowed, tags = parse_response(await self._fetch(query))
        except Exception as error:  # The waiting clients need a result after any error.
            self._report_failure(query, error)
            record = partial(cache.fail, decision)
        else:
            self._failures.pop(query.kind, None)
            self._connection_error = ""
            record = (
                partial(cache.allow, decision, tags)
                if is_allowed
                else partial(cache.deny, decision)
            )
        self._runner.administer(lambda _: record())

    async def _fetch(self, query: Query) -> bytes:
        try:
            return await self._request(query)
        except aiohttp.ServerDisconnectedError, aiohttp.ClientOSError:
            # The service may have closed an idle connection just as the request was sent.
            return await self._request(query)

    async def _request(self, query: Query) -> bytes:
        session = self._session(is_login=query.kind == USER)
        tls = self.certificates.context
        url = self._urls[query.kind].partition("#")[0]
        form = urlencode(query.fields, errors="surrogateescape")
        if self._settings.method == "get":
            url = f"{url}{'&' if '?' in url else '?'}{form}"
            request = session.get(url, allow_redirects=False, ssl=tls)
        else:
            request = session.post(
                url, data=form.encode(), headers=FORM_HEADERS, allow_redirects=False, ssl=tls
            )
        async with request as response:
            if response.status not in (200, 201):
                raise InvalidResponseError(f"the response has status {response.status}")
            try:
                await response.content.readexactly(RESPONSE_BYTES_MAX + 1)
            except asyncio.IncompleteReadError as end:
                return end.partial
            raise InvalidResponseError(f"the response is longer than {RESPONSE_BYTES_MAX} bytes")

    def _session(self, *, is_login: bool) -> aiohttp.ClientSession:
        if is_login not in self._sessions:
            self._sessions[is_login] = aiohttp.ClientSession(
                connector=aiohttp.TCPConnector(
                    limit=CONNECTIONS_MAX,
                    resolver=_ServiceResolver(self._resolver),
                    socket_factory=self._create_socket,
                ),
                cookie_jar=aiohttp.DummyCookieJar(),
                timeout=aiohttp.ClientTimeout(),
            )
        return self._sessions[is_login]

    def _create_socket(self, address: aiohttp.AddrInfoType) -> socket.socket:
        """Create a socket, unless it would use a file descriptor that the journal needs."""
        family, kind, protocol, _, _ = address
        created = socket.socket(family, kind, protocol)
        if not self._runner.file_limit.admit(created.fileno(), "to the HTTP back end"):
            created.close()
            raise OSError(errno.EMFILE, os.strerror(errno.EMFILE))
        return created

    def _report_failure(self, query: Query, error: Exception) -> None:
        text = (
            f"a request to auth.http.{query.kind}_path failed, so access is refused: "
            f"{self._describe(error)}"
        )
        self._failures[query.kind] = self._runner.now, text
        if self._log_throttle.admit(self._runner.now):
            logger.error("%s", text)

    def _describe(self, error: Exception) -> str:
        """Explain a failure. aiohttp's own messages may contain the URL, and thus a password."""
        if isinstance(error, InvalidResponseError):
            return str(error)
        if isinstance(error, TimeoutError):
            return f"no response within {self._settings.timeout_s} s"
        if isinstance(error, aiohttp.ClientConnectorCertificateError):
            return f"the service's certificate is not accepted: {error.certificate_error}"
        if isinstance(error, aiohttp.ClientSSLError):
            return "the TLS handshake failed"
        if isinstance(error, aiohttp.ClientConnectorError):
            return f"cannot connect: {socket_error_reason(error.os_error)}"
        return type(error).__name__


def parse_response(body: bytes) -> tuple[bool, tuple[str, ...]]:
    """Return whether the body allows the query, and the user's tags. Case is ignored."""
    words = body.decode(errors="replace").lower().split()
    if not words or words[0] not in ("allow", "deny"):
        raise InvalidResponseError("the response does not start with 'allow' or 'deny'")
    return words[0] == "allow", tuple(words[1:])
