"""The aiohttp front end, which authenticates and routes requests and sends the responses.

A request body is read only after authentication, and only up to a size limit. Large responses are
encoded and sent in chunks, so that they do not delay AMQP clients.
"""

import asyncio
import logging
import re
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import closing
from typing import Final, final
from urllib.parse import parse_qsl, quote, unquote

from aiohttp import web
from aiohttp.http_exceptions import HttpProcessingError

from amqbroker.api import routes
from amqbroker.api.api import Api
from amqbroker.api.auth import single_sign_on
from amqbroker.api.auth.access import WEB_UI_HEADER, HttpAuthenticator, check_login, has_tag
from amqbroker.api.auth.authorization import check_authorized, run_authorized
from amqbroker.api.bodies import read_body
from amqbroker.api.body_cost import UNCHECKED_BYTES_MAX, check_cost
from amqbroker.api.forms import authorization_from_form, extract_file
from amqbroker.api.handlers import definitions, messages, plans
from amqbroker.api.handlers.probes import PROBES, Probe
from amqbroker.api.http import (
    GET,
    POST,
    WEB_UI,
    ApiError,
    DeferredResponse,
    Request,
    Response,
    bad_request,
    encode_json,
)
from amqbroker.api.large_responses import ResponseSlot
from amqbroker.api.listings.lists import EncodedList
from amqbroker.api.metrics.exposition import Metrics
from amqbroker.api.openapi.document import openapi_document
from amqbroker.api.pacing import Pacer
from amqbroker.api.routes import Route
from amqbroker.api.sockets import HttpConnections, WrongPortWarner
from amqbroker.api.static_files import static_file, static_file_headers
from amqbroker.auth.tokens import TOKEN_CARRIER_BYTES_MAX
from amqbroker.auth.users import INTERNAL
from amqbroker.commands.audit import ACTOR
from amqbroker.commands.body_output import PendingResponse, reserved_output
from amqbroker.commands.coverage import Omissions, recording_omissions
from amqbroker.commands.handlers.health import STARTING
from amqbroker.commands.registry import Commands
from amqbroker.core.events.audit import Actor
from amqbroker.server.loop.runner import Runner
from amqbroker.server.resources.monitor import free_memory_bytes

# The maximum number of requests handled concurrently for the users of one back end. Further
# requests wait. A request whose command waits for an external service keeps its slot.
CONCURRENT_REQUESTS_MAX: Final = 16
# The limit on long-polling requests, which do not count towards the concurrency limit.
LONG_POLLS_MAX: Final = 256
# The timeout for a client that stops reading a response or is idle between requests. It is also the
# deadline for reading a whole response, if another request is waiting for the large-response slot.
IDLE_TIMEOUT_S: Final = 30.0
CHUNK_BYTES: Final = 64 * 1024
# The number of items of a list that are encoded together.
ITEMS_PER_PART: Final = 50
# The size limit for a request header, unless it may contain a token.
HEADER_BYTES_MAX: Final = 8190
HEADERS: Final = {"Cache-Control": "no-cache", "X-Content-Type-Options": "nosniff"}
# Frequent requests that change no definitions, and are left out of the audit log.
UNAUDITED_ACTIONS: Final = ("get", "publish", "settle")
# A change with such a query parameter is refused, because ignoring it would make the change.
DRY_RUN_NAME: Final = re.compile("dry.?run", re.IGNORECASE)
# A browser cannot send the names `.` and `..` in a path, so the web UI puts `=` before them.
ESCAPED_DOTS: Final = re.compile(r"(?<=/)=(?=\.\.?(?:/|$))")
# The path of the form login, whose credentials are in the body.
LOGIN_PATH: Final = ["login"]
# The paths of the OpenAPI document. It is built at import, which happens in a worker thread.
OPENAPI_PATHS: Final = ((), ("openapi.json",))
OPENAPI_BODY: Final = encode_json(openapi_document())

logger = logging.getLogger("amqbroker")
# The logger for aiohttp, so that its messages use the broker's log format.
http_logger = logging.getLogger("amqbroker.http")


def _is_server_error(record: logging.LogRecord) -> bool:
    """Return False for log records about disconnects and invalid HTTP, and True otherwise.

    Port scanners cause such errors constantly.
    """
    error = record.exc_info[1] if record.exc_info else None
    return not isinstance(error, ConnectionError | HttpProcessingError)


http_logger.addFilter(_is_server_error)


@final
class HttpServer:
    """Serves the HTTP API, the web UI and the metrics of one broker."""

    def __init__(self, runner: Runner, commands: Commands) -> None:
        self._api = Api(runner, commands)
        self._api.find_route = routes.find
        self._authenticator = HttpAuthenticator(runner.node.broker)
        self._metrics = Metrics(self._api)
        self._request_slots: defaultdict[str, asyncio.Semaphore] = defaultdict(
            lambda: asyncio.Semaphore(CONCURRENT_REQUESTS_MAX)
        )
        self._large_response = ResponseSlot()
        self._long_poll_count = 0
        self._handler_tasks: set[asyncio.Task[Response | DeferredResponse]] = set()
        config = runner.node.broker.config
        amqp = [each.port for each in (*config.listeners, *config.tls_listeners)]
        self._connections = HttpConnections(WrongPortWarner(list(dict.fromkeys(amqp))))

    def protocol_factory(self, is_metrics: bool) -> Callable[[], asyncio.BaseProtocol]:
        """Return the asyncio protocol factory for an API or metrics listener."""
        respond = self._handle_metrics if is_metrics else self._handle_api
        takes_tokens = not is_metrics and self._api.broker.authenticators.accepts_tokens()

        async def handle(request: web.BaseRequest) -> web.StreamResponse:
            probe = PROBES.get(request.path.rstrip("/"))
            self._connections.busy.add(request.protocol)
            try:
                with self._large_response.request():
                    return await (self._handle_probe(request, probe) if probe else respond(request))
            finally:
                self._connections.busy.discard(request.protocol)

        return self._connections.protocol_factory(
            # aiohttp cancels the handler when its client disconnects, which ends a long poll.
            web.Server(handle, handler_cancellation=True),
            access_log=None,
            logger=http_logger,
            # Do not spend time decompressing the body of an unauthenticated request.
            auto_decompress=False,
            keepalive_timeout=IDLE_TIMEOUT_S,
            lingering_time=1.0,
            max_field_size=TOKEN_CARRIER_BYTES_MAX if takes_tokens else HEADER_BYTES_MAX,
        )

    async def close(self) -> None:
        """Close all connections and cancel the running handlers."""
        await self._connections.close()
        for task in list(self._handler_tasks):
            task.cancel()

    # Requests.

    async def _handle_probe(self, request: web.BaseRequest, probe: Probe) -> web.StreamResponse:
        """Respond to a health probe.

        Probes bypass the concurrency limit, so that a busy node is still reported as healthy.
        """
        try:
            response = await probe(self._api)
        except ApiError as error:
            response = error_response(error)
        return await self._send(request, response, HEADERS)

    async def _handle_api(self, request: web.BaseRequest) -> web.StreamResponse:
        path, _, query = request.raw_path.partition("?")
        if "/=." in path and request.headers.get(WEB_UI_HEADER) == WEB_UI:
            path = ESCAPED_DOTS.sub("", path)
        parts = [
            unquote(part, errors="surrogateescape") if "%" in part else part
            for part in path.strip("/").split("/")
        ]
        try:
            if "api" not in parts:
                return await self._send_web_ui_file(request, path)
            # Ignore any path prefix added by a proxy.
            parts = parts[parts.index("api") + 1 :]
            with recording_omissions() as omissions:
                response = await self._dispatch(request, parts, query)
            if omissions.nodes or omissions.vhost_count:
                response.headers |= _omission_headers(omissions)
        except ApiError as error:
            response = error_response(error, is_web_ui=WEB_UI_HEADER in request.headers)
        except ConnectionError:
            raise
        except Exception:  # A bug in one request must not stop the broker.
            logger.exception(
                "an internal error aborted an HTTP API request: please report this as a bug"
            )
            response = error_response(ApiError(500, "internal_error", "see the broker's log"))
        return await self._send(request, response, HEADERS)

    async def _dispatch(self, request: web.BaseRequest, parts: list[str], query: str) -> Response:
        method = GET if request.method == "HEAD" else request.method
        route, names, allowed = routes.find(parts, method)
        if allowed and method == "OPTIONS":
            return Response(headers={"Allow": _allow_header(allowed)}, body=b"")
        if method == GET and tuple(parts) in OPENAPI_PATHS:
            return Response(body=OPENAPI_BODY)
        check_origin(request)
        if not self._api.runner.node.is_serving:
            # A node that is still joining does not know the cluster's users yet.
            raise ApiError(503, "starting", f"{STARTING}: try again", Retry_After="1")
        host = (request.remote or "").partition("%")[0]
        if parts == LOGIN_PATH and method == POST:
            form = await read_body(request, is_login=True)
            await self._authenticator.authenticate(
                authorization_from_form(form), host, is_web_ui=True
            )
            return Response("ok")
        user = await self._authenticator.authenticate(
            request.headers.get("Authorization", ""),
            host,
            is_web_ui=WEB_UI_HEADER in request.headers,
        )
        if route is None:
            if allowed:
                raise ApiError(
                    405, "Method Not Allowed", "Method Not Allowed", Allow=_allow_header(allowed)
                )
            raise ApiError(404, "Object Not Found", "Not Found")
        api_request = Request(
            method,
            user,
            names,
            dict(parse_qsl(query, keep_blank_values=True, errors="surrogateescape"))
            if query
            else {},
            await read_body(request),
            {name.lower(): value for name, value in request.headers.items()},
        )

        has_own_options = method == GET or route.handler is plans.apply_definitions
        if not has_own_options and any(map(DRY_RUN_NAME.fullmatch, api_request.query)):
            raise bad_request("a dry run has its own request: POST /api/plan")

        await check_authorized(self._api, api_request, route.check)
        if len(api_request.body) > UNCHECKED_BYTES_MAX:
            await self._check_body(route, api_request)
        is_change = method != GET and route.handler is not plans.plan
        is_audited = is_change and parts[-1] not in UNAUDITED_ACTIONS
        audit_text = f"{method} {'/'.join(parts)}" if is_audited else ""
        if route.handler is not messages.get:
            return await self._execute(route, api_request, audit_text, host)
        api_request.parsed_body = api_request.document()
        async with reserved_output(self._api.runner, "get", messages.requested_bodies(api_request)):
            return await self._execute(route, api_request, audit_text, host)

    async def _check_body(self, route: Route, request: Request) -> None:
        """Raise 413 if parsing the body would take too much memory."""
        may_hold_definitions = route.handler in (plans.plan, plans.apply_definitions)
        is_definitions = route.handler is definitions.import_definitions or (
            may_hold_definitions and has_tag(request.user)
        )
        document, kind = request.body, request.headers.get("content-type", "")
        if is_definitions and kind.startswith("multipart/form-data"):
            document = extract_file(document, kind)
        free_bytes = free_memory_bytes(self._api.runner.node)
        await check_cost(
            document,
            free_bytes,
            is_definitions=is_definitions,
            may_be_yaml=route.handler is plans.apply_definitions,
            is_message=route.handler is messages.publish,
        )

    async def _execute(
        self, route: Route, api_request: Request, audit_text: str, host: str
    ) -> Response:
        task = asyncio.ensure_future(self._run_handler(route, api_request, audit_text, host))
        self._handler_tasks.add(task)
        task.add_done_callback(self._handler_tasks.discard)
        # Finish the operation even if the client disconnects.
        response = await asyncio.shield(task)
        return (
            await self._long_poll(response) if isinstance(response, DeferredResponse) else response
        )

    async def _run_handler(
        self, route: Route, api_request: Request, audit_text: str, host: str
    ) -> Response | DeferredResponse:
        if api_request.method != GET:
            via = "ui" if WEB_UI_HEADER in api_request.headers else "http"
            ACTOR.set(Actor(via, api_request.user.name, host))

        async def handle() -> Response | DeferredResponse:
            async with self._request_slots[api_request.user.source]:
                # The request may have waited for its body or for this slot.
                check_login(self._api.broker, api_request.user)
                route.check(self._api, api_request)
                return await route.handler(self._api, api_request)

        try:
            response = await run_authorized(self._api, api_request, handle)
        except ApiError as error:
            return error_response(error, is_web_ui=WEB_UI_HEADER in api_request.headers)
        if audit_text:
            logger.info("HTTP API: %s by user '%s' at %s", audit_text, api_request.user.name, host)
        return response

    async def _long_poll(self, deferred: DeferredResponse) -> Response:
        if self._long_poll_count >= LONG_POLLS_MAX:
            raise ApiError(
                503, "busy", f"{LONG_POLLS_MAX} requests are waiting for messages: try again"
            )
        self._long_poll_count += 1
        try:
            return await deferred.wait()
        finally:
            self._long_poll_count -= 1

    async def _handle_metrics(self, request: web.BaseRequest) -> web.StreamResponse:
        path, _, query = request.raw_path.partition("?")
        parameters = parse_qsl(query, keep_blank_values=True)
        try:
            async with self._request_slots[INTERNAL]:
                chunks = await self._metrics.render(path, parameters)
        except ApiError as error:
            return await self._send(request, error_response(error), HEADERS)
        return await self._send_chunks(request, 200, HEADERS, chunks, self._metrics.content_type)

    # Responses.

    async def _send_web_ui_file(self, request: web.BaseRequest, path: str) -> web.StreamResponse:
        broker = self._api.broker
        if path.rpartition("/")[2] == single_sign_on.SETTINGS_FILE:
            response = single_sign_on.login_settings(broker)
        else:
            response = static_file(path)
        headers = static_file_headers(single_sign_on.token_origin(broker))
        return await self._send(request, response, headers)

    async def _send(
        self, request: web.BaseRequest, response: Response, headers: dict[str, str]
    ) -> web.StreamResponse:
        headers = {**headers, **response.headers}
        if response.body is not None:
            chunks = [response.body]
        elif response.status in (201, 204):
            chunks = []
        else:
            chunks = await encode_in_slices(self._api.pacer, response.document)
            response.document = None
        return await self._send_chunks(
            request, response.status, headers, chunks, response.content_type
        )

    async def _send_chunks(
        self,
        request: web.BaseRequest,
        status: int,
        headers: dict[str, str],
        chunks: list[bytes],
        content_type: str,
    ) -> web.StreamResponse:
        """Send a response. This may empty `chunks`, so that the spool can free their memory."""
        size = sum(map(len, chunks))
        if chunks:
            headers = {**headers, "Content-Type": content_type}
        if size <= CHUNK_BYTES or request.method == "HEAD":
            return web.Response(status=status, headers=headers, body=b"".join(chunks))
        response = web.StreamResponse(status=status, headers=headers)
        response.content_length = size
        deadline = time.monotonic() + IDLE_TIMEOUT_S

        async def write(chunk: bytes) -> None:
            if self._large_response.waiting_count > 0 and time.monotonic() > deadline:
                raise TimeoutError
            async with asyncio.timeout(IDLE_TIMEOUT_S):
                await response.write(chunk)
            # write() does not yield to the event loop if the client keeps up.
            await asyncio.sleep(0)

        try:
            name = f"HTTP client {request.remote}"
            with closing(PendingResponse(self._api.runner, name)) as pending:
                await pending.add(*chunks)
                chunks.clear()
                await response.prepare(request)
                await pending.send(write)
        except TimeoutError:
            if request.transport is not None:
                request.transport.abort()
            raise ConnectionResetError("the client is not reading the response") from None
        return response


def _omission_headers(omissions: Omissions) -> dict[str, str]:
    """Describe an incomplete response in headers, because RabbitMQ's lists have no room for it."""
    headers = {}
    if omissions.nodes:
        names = (quote(name, "@:", errors="replace") for name in sorted(omissions.nodes))
        headers["X-Missing-Nodes"] = ",".join(names)
    if omissions.vhost_count:
        headers["X-Hidden-Vhosts"] = str(omissions.vhost_count)
    return headers


def _allow_header(allowed: list[str]) -> str:
    return ", ".join(["HEAD", *allowed, "OPTIONS"])


def error_response(error: ApiError, *, is_web_ui: bool = False) -> Response:
    """Convert an error into a response. The web UI gets the error's clearer explanation."""
    reason = error.plain_explanation if is_web_ui else error.reason
    document = error.document or {"error": error.error, "reason": reason}
    return Response(document, error.status, error.headers)


def check_origin(request: web.BaseRequest) -> None:
    """Raise 403 for a cross-origin request, which could carry the browser's saved credentials."""
    if request.headers.get("Sec-Fetch-Site", "none") in ("cross-site", "same-site"):
        raise ApiError(403, "forbidden", "cross-origin requests are refused")


async def encode_in_slices(pace: Pacer, document: object) -> list[bytes]:
    """Encode a document as JSON chunks. A list is encoded in parts, in time slices, and so are the
    long lists that are fields of the document.
    """
    if isinstance(document, EncodedList):
        return document.chunks
    if isinstance(document, dict) and any(
        len(each) > ITEMS_PER_PART for each in document.values() if isinstance(each, list)
    ):
        chunks: list[bytes] = []
        for name, value in document.items():
            chunks.append((b"," if chunks else b"{") + encode_json(name) + b":")
            chunks += await encode_in_slices(pace, value)
        return [*chunks, b"}"]
    if isinstance(document, Iterator):
        # Concatenating also frees the spare capacity of the encoder's buffer.
        parts = await pace.collect(
            (b"," if number else b"") + encode_json(item) for number, item in enumerate(document)
        )
        return [b"[", *parts, b"]"]
    if not isinstance(document, list) or not document:
        return [encode_json(document)]
    items = await pace.collect(
        (b"," if start else b"[") + encode_json(document[start : start + ITEMS_PER_PART])[1:-1]
        for start in range(0, len(document), ITEMS_PER_PART)
    )
    return [*items, b"]"]
