"""HTTP: from what aiohttp read to an answer, and back.

A request is read only once it is known who sent it, and only up to a limit. Long answers are
encoded and sent in pieces, so that clients of the broker do not notice them.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterator
from typing import Final, final
from urllib.parse import parse_qsl, unquote

from aiohttp import web
from aiohttp.http_exceptions import HttpProcessingError

from amqbroker.admin.commands.health import STARTING
from amqbroker.admin.registry import Commands
from amqbroker.api import nodes, routes
from amqbroker.api.access import FROM_PAGE, Logins
from amqbroker.api.api import Api
from amqbroker.api.bodies import read_body
from amqbroker.api.forms import login_in
from amqbroker.api.http import GET, POST, Answer, ApiError, Later, Request, encoded
from amqbroker.api.metrics import Metrics
from amqbroker.api.pacing import Pace
from amqbroker.api.pages import PAGE_HEADERS, page
from amqbroker.api.routes import Handler
from amqbroker.api.sockets import Misdirected, Sockets
from amqbroker.server.runner import Runner

# Requests that are carried out at a time; the others wait.
AT_ONCE: Final = 16
# Requests that wait for messages at a time; they do not keep the others from being carried out.
WAITING_MAX: Final = 256
# How long a client may take none of its answer, or say nothing between two requests.
SILENCE_S: Final = 30.0
PIECE_BYTES: Final = 64 * 1024
HEADERS: Final = {"Cache-Control": "no-cache", "X-Content-Type-Options": "nosniff"}
# Changes of no definition, which are too many for the log.
UNLOGGED: Final = ("get", "publish", "settle")
# The request whose body has the user and the password.
LOGIN: Final = ["login"]
# Paths that need no password, on all listeners.
PROBES: Final = {f"/health/{name}": name for name in (nodes.LIVE, nodes.READY)}

logger = logging.getLogger("amqbroker")
# What aiohttp says. Its lines look like all others.
http_logger = logging.getLogger("amqbroker.http")


def _is_our_fault(record: logging.LogRecord) -> bool:
    """A client that hangs up or speaks no HTTP is no event for the log: scanners do so all day."""
    error = record.exc_info[1] if record.exc_info else None
    return not isinstance(error, ConnectionError | HttpProcessingError)


http_logger.addFilter(_is_our_fault)


@final
class HttpServer:
    """The HTTP API, the web page and the metrics of one broker."""

    def __init__(self, runner: Runner, commands: Commands) -> None:
        self._api = Api(runner, commands)
        self._logins = Logins(runner.node.broker)
        self._metrics = Metrics(self._api)
        self._working = asyncio.Semaphore(AT_ONCE)
        self._waiting = 0
        self._begun: set[asyncio.Task[Answer | Later]] = set()
        config = runner.node.broker.config
        amqp = [each.port for each in (*config.listeners, *config.tls_listeners)]
        self._sockets = Sockets(Misdirected(list(dict.fromkeys(amqp))))

    def protocol_for(self, is_metrics: bool) -> Callable[[], asyncio.BaseProtocol]:
        """A factory for the protocol of each connection of a listener."""
        answer = self._answer_metrics if is_metrics else self._answer

        async def handle(request: web.BaseRequest) -> web.StreamResponse:
            with self._sockets.at_work(request):
                probe = PROBES.get(request.path.rstrip("/"))
                return await (self._answer_probe(request, probe) if probe else answer(request))

        return self._sockets.protocol_for(
            # Whoever waits for something hears by the cancellation when the client leaves.
            web.Server(handle, handler_cancellation=True),
            access_log=None,
            logger=http_logger,
            # What nobody has allowed yet costs no more than its bytes.
            auto_decompress=False,
            keepalive_timeout=SILENCE_S,
            lingering_time=1.0,
        )

    async def close(self) -> None:
        """End all connections."""
        await self._sockets.close()
        for begun in list(self._begun):
            begun.cancel()

    # Requests.

    async def _answer_probe(self, request: web.BaseRequest, name: str) -> web.StreamResponse:
        """Answer at once, however many other requests wait: a busy node is not a dead one."""
        try:
            answer = await nodes.probe(self._api, name)
        except ApiError as error:
            answer = refused(error)
        return await self._send(request, answer, HEADERS)

    async def _answer(self, request: web.BaseRequest) -> web.StreamResponse:
        path, _, query = request.raw_path.partition("?")
        parts = [unquote(part, errors="surrogateescape") for part in path.strip("/").split("/")]
        try:
            if "api" not in parts:
                return await self._send(request, page(path), PAGE_HEADERS)
            # Whatever a proxy has in front of it.
            parts = parts[parts.index("api") + 1 :]
            answer = await self._carry_out(request, parts, query)
        except ApiError as error:
            answer = refused(error, is_page=FROM_PAGE in request.headers)
        except ConnectionError:
            raise
        except Exception:  # a bug in one request must not end the broker
            logger.exception(
                "a bug in the broker ended a request to the HTTP API: please report this line"
            )
            answer = refused(ApiError(500, "internal_error", "see the broker's log"))
        return await self._send(request, answer, HEADERS)

    async def _carry_out(self, request: web.BaseRequest, parts: list[str], query: str) -> Answer:
        method = GET if request.method == "HEAD" else request.method
        route, names, allowed = routes.find(parts, method)
        if allowed and method == "OPTIONS":
            return Answer(headers={"Allow": _methods(allowed)}, octets=b"")
        check_origin(request)
        if not self._api.runner.node.serves:
            # A node that joins a cluster does not know the cluster's users yet.
            raise ApiError(503, "starting", f"{STARTING}: try again", Retry_After="1")
        host = (request.remote or "").partition("%")[0]
        if parts == LOGIN and method == POST:
            form = await read_body(request, is_login=True)
            await self._logins.user(login_in(form), host, is_page=True)
            return Answer("ok")
        user = await self._logins.user(
            request.headers.get("Authorization", ""), host, is_page=FROM_PAGE in request.headers
        )
        if route is None:
            if allowed:
                raise ApiError(
                    405, "Method Not Allowed", "Method Not Allowed", Allow=_methods(allowed)
                )
            raise ApiError(404, "Object Not Found", "Not Found")
        asked = Request(
            method,
            user,
            names,
            dict(parse_qsl(query, keep_blank_values=True, errors="surrogateescape")),
            await read_body(request),
            {name.lower(): value for name, value in request.headers.items()},
        )
        route.check(self._api, asked)
        told = "" if method == GET or parts[-1] in UNLOGGED else f"{method} {'/'.join(parts)}"
        begun = asyncio.ensure_future(self._work(route.handlers[method], asked, told, host))
        self._begun.add(begun)
        begun.add_done_callback(self._begun.discard)
        # It is carried out even if the client leaves.
        answer = await asyncio.shield(begun)
        return await self._wait(answer) if isinstance(answer, Later) else answer

    async def _work(self, handler: Handler, asked: Request, told: str, host: str) -> Answer | Later:
        try:
            async with self._working:
                answer = await handler(self._api, asked)
        except ApiError as error:
            return refused(error, is_page=FROM_PAGE in asked.headers)
        if told:
            logger.info("HTTP API: %s by user '%s' at %s", told, asked.user.name, host)
        return answer

    async def _wait(self, later: Later) -> Answer:
        if self._waiting >= WAITING_MAX:
            raise ApiError(503, "busy", f"{WAITING_MAX} requests wait for messages: try again")
        self._waiting += 1
        try:
            return await later.wait()
        finally:
            self._waiting -= 1

    async def _answer_metrics(self, request: web.BaseRequest) -> web.StreamResponse:
        path, _, query = request.raw_path.partition("?")
        asked = parse_qsl(query, keep_blank_values=True)
        try:
            async with self._working:
                pieces = await self._metrics.text(path, asked)
        except ApiError as error:
            return await self._send(request, refused(error), HEADERS)
        return await self._send_pieces(request, 200, HEADERS, pieces, self._metrics.kind)

    # Answers.

    async def _send(
        self, request: web.BaseRequest, answer: Answer, headers: dict[str, str]
    ) -> web.StreamResponse:
        headers = {**headers, **answer.headers}
        if answer.octets is not None:
            pieces = [answer.octets]
        elif answer.status in (201, 204):
            pieces = []
        else:
            pieces = await encoded_in_steps(self._api.pace, answer.document)
        return await self._send_pieces(request, answer.status, headers, pieces, answer.kind)

    async def _send_pieces(
        self,
        request: web.BaseRequest,
        status: int,
        headers: dict[str, str],
        pieces: list[bytes],
        kind: str,
    ) -> web.StreamResponse:
        size = sum(map(len, pieces))
        if pieces:
            headers = {**headers, "Content-Type": kind}
        if size <= PIECE_BYTES or request.method == "HEAD":
            return web.Response(status=status, headers=headers, body=b"".join(pieces))
        response = web.StreamResponse(status=status, headers=headers)
        response.content_length = size
        try:
            await response.prepare(request)
            for piece in _packed(pieces):
                async with asyncio.timeout(SILENCE_S):
                    await response.write(piece)
                # A client that reads at once would keep the others waiting.
                await asyncio.sleep(0)
        except TimeoutError:
            if request.transport is not None:
                request.transport.abort()
            raise ConnectionResetError("the client does not read its answer") from None
        return response


def _methods(allowed: list[str]) -> str:
    return ", ".join(["HEAD", *allowed, "OPTIONS"])


def refused(error: ApiError, *, is_page: bool = False) -> Answer:
    """An error as the API says it, or the web page."""
    reason = error.plain if is_page else error.reason
    document = error.document or {"error": error.error, "reason": reason}
    return Answer(document, error.status, error.headers)


def check_origin(request: web.BaseRequest) -> None:
    """Refuse what a page of another site sends with the passwords that a browser remembers.
    Raises 403."""
    if request.headers.get("Sec-Fetch-Site", "none") in ("cross-site", "same-site"):
        raise ApiError(403, "forbidden", "requests from pages of other sites are refused")


def _packed(pieces: list[bytes]) -> Iterator[bytes]:
    """The same bytes in pieces that are worth a system call."""
    packed: list[bytes] = []
    size = 0
    for piece in pieces:
        packed.append(piece)
        size += len(piece)
        if size >= PIECE_BYTES:
            yield b"".join(packed)
            packed.clear()
            size = 0
    yield b"".join(packed)


async def encoded_in_steps(pace: Pace, document: object) -> list[bytes]:
    """A document as JSON, a long list in pieces."""
    if not isinstance(document, list) or not document:
        return [encoded(document)]
    items = await pace.all(
        (b"," if place else b"[") + encoded(item) for place, item in enumerate(document)
    )
    return [*items, b"]"]
