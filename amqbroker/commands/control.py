"""The control socket, through which local programs administer a running broker.

`control.sock` in the data directory is a Unix socket that only the broker's system user can open.
Any client that connects has full access. Requests and responses are JSON objects, one per line.
Each request gets one response, in order:

    {"version": 1, "id": 7, "command": "backup", "arguments": {"destination": "/srv/copy"}}
    {"version": 1, "id": 7, "result": {...}}
    {"version": 1, "id": 7, "error": {"code": "failed", "text": "..."}}

A listing command sends its rows before the response, in any number of lines. Rows are produced in
short time slices, so that a long list does not stall AMQP clients:

    {"version": 1, "id": 8, "rows": [["orders", 12], ["events", 0]]}
    {"version": 1, "id": 8, "result": {"columns": ["name", "messages"], "rows": 2}}

`arguments` and `id` are optional; `id` may be any value and is echoed in the response. Error codes
are stable and meant for programs, while `text` is meant for people. If `text` imitates RabbitMQ,
`plain` has our own wording. A malformed request gets an error response, and the connection is
then closed. A command runs to completion even if its client disconnects, but is cancelled if the
broker stops. `missing_nodes`, beside a result, names the cluster nodes that it does not cover.

docs/internals/formats/control.md specifies the protocol.
"""

import asyncio
import json
import logging
import os
import pwd
import socket
import ssl
import struct
import sys
from collections.abc import Awaitable, Callable, Mapping
from contextlib import closing, suppress
from functools import cache, partial
from pathlib import Path
from typing import Final, final

import anyio
import anyio.lowlevel

from amqbroker import SOCKET_NAME
from amqbroker.commands.address import CONTROL_VERSION, socket_address
from amqbroker.commands.audit import ACTOR
from amqbroker.commands.body_output import BODY_COMMANDS, PendingResponse, reserved_output
from amqbroker.commands.coverage import recording_omissions
from amqbroker.commands.large_json import parse_json
from amqbroker.commands.registry import Commands, Result, Rows, next_rows
from amqbroker.core.events.audit import Actor
from amqbroker.management.errors import REFUSED, ManagementError
from amqbroker.server.loop.runner import Runner
from amqbroker.server.resources.file_limit import INTERNAL, is_unreserved
from amqbroker.store.io.open_file import creation_failure
from amqbroker.text.json_reader import LoneSurrogateError

# Large enough to import the definitions of 100,000 queues in one request.
REQUEST_BYTES_MAX: Final = 64 * 1024 * 1024
CLIENTS_MAX: Final = 64
# The process, user and group ids that SO_PEERCRED returns.
UCRED: Final = struct.Struct("iII")

BAD_REQUEST: Final = "bad-request"
UNKNOWN_VERSION: Final = "unknown-version"

# Returns who sends a request, or raises ManagementError to end the connection.
type Identify = Callable[[], Awaitable[Actor]]
type Send = Callable[[bytes], Awaitable[None]]

logger = logging.getLogger("amqbroker")


@final
class Request:
    """A well-formed request from a control client."""

    def __init__(
        self, request_id: object, command: str, arguments: Mapping[str, object], node: str
    ) -> None:
        self.id = request_id
        self.node = node
        self.command = command
        self.arguments = arguments


async def read_request(line: bytes) -> Request:
    """Parse a request line. Raises ManagementError if it is malformed."""
    try:
        request = await parse_json(line)
    except LoneSurrogateError:
        raise ManagementError(BAD_REQUEST, "a request must not contain lone surrogates") from None
    except ValueError, RecursionError:
        raise ManagementError(BAD_REQUEST, "a request must be a JSON object on one line") from None
    if not isinstance(request, dict):
        raise ManagementError(BAD_REQUEST, "a request must be a JSON object on one line")
    version = request.get("version")
    if version != CONTROL_VERSION or isinstance(version, bool):
        text = f"unknown control protocol version {version!r}: expected {CONTROL_VERSION}"
        raise ManagementError(UNKNOWN_VERSION, text)
    command, arguments = request.get("command"), request.get("arguments", {})
    if not isinstance(command, str) or not isinstance(arguments, dict):
        text = "'command' must be a string, and 'arguments' must be an object if present"
        raise ManagementError(BAD_REQUEST, text)
    node = request.get("node")
    return Request(request.get("id"), command, arguments, node if isinstance(node, str) else "")


def encode_response(request_id: object, **fields: object) -> bytes:
    """Encode a response line."""
    return json.dumps({"version": CONTROL_VERSION, "id": request_id, **fields}).encode() + b"\n"


def encode_error_response(request_id: object, error: ManagementError) -> bytes:
    """Encode an error response line."""
    plain = {} if error.plain_text == error.text else {"plain": error.plain_text}
    return encode_response(request_id, error={"code": error.code, "text": error.text, **plain})


@final
class ControlServer:
    """The server for the control socket. The caller must hold the data directory's lock."""

    def __init__(self, directory: Path, commands: Commands, runner: Runner | None = None) -> None:
        self._directory = directory
        self._sessions = Sessions(commands, runner)
        self._server: asyncio.Server | None = None

    async def open(self) -> None:
        """Open the control socket. A failure is only logged: the broker can run without it."""
        if self._server is not None:
            return
        try:
            listening = self._bind()
            self._server = await asyncio.start_unix_server(
                self._serve, sock=listening, limit=REQUEST_BYTES_MAX
            )
        except OSError as error:
            reason = creation_failure(error, self._directory)
            logger.warning(
                "cannot create the control socket in %s, so `amqbroker ctl` cannot reach this "
                "broker: %s",
                self._directory,
                reason,
            )

    async def close(self) -> None:
        """Cancel running commands and remove the socket."""
        server, self._server = self._server, None
        if server is None:
            return
        server.close()
        await self._sessions.close()
        with suppress(OSError):
            (self._directory / SOCKET_NAME).unlink()

    def _bind(self) -> socket.socket:
        with suppress(FileNotFoundError):
            (self._directory / SOCKET_NAME).unlink()
        listening = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        try:
            with socket_address(self._directory) as address:
                listening.bind(address)
                # Setting the mode after bind() is safe, because clients cannot connect before
                # listen().
                os.chmod(address, 0o600)
        except OSError:
            listening.close()
            raise
        return listening

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        if not is_unreserved(writer.get_extra_info("socket").fileno(), INTERNAL):
            error = ManagementError(REFUSED, "the broker has no file descriptors left")
            writer.write(encode_error_response(None, error))
            writer.close()
            return
        actor = _actor_of(writer.get_extra_info("socket"))

        async def identify() -> Actor:
            return actor

        await self._sessions.serve(reader, writer, identify)


@final
class Sessions:
    """The connections of one transport, which speak the control protocol."""

    def __init__(self, commands: Commands, runner: Runner | None) -> None:
        self._runner = runner
        self._commands = commands
        self._clients: dict[asyncio.Task[None], anyio.CancelScope] = {}

    async def close(self) -> None:
        """Cancel the running commands, and close the connections."""
        for scope in self._clients.values():
            scope.cancel()
        if self._clients:
            await asyncio.wait(self._clients)

    async def serve(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, identify: Identify
    ) -> None:
        """Answer a client's requests until it disconnects."""
        task = asyncio.current_task()
        assert task is not None
        with anyio.CancelScope() as scope:
            self._clients[task] = scope
            try:
                await self._handle_requests(reader, writer, identify)
            except ConnectionError, TimeoutError, ssl.SSLError:
                logger.debug("a control client disconnected before receiving its response")
            except Exception:  # A bug in one request must not stop the broker.
                logger.exception(
                    "an internal error aborted a control command: please report this as a bug"
                )
            finally:
                del self._clients[task]
                writer.close()

    async def _handle_requests(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, identify: Identify
    ) -> None:
        if len(self._clients) > CLIENTS_MAX:
            error = ManagementError(REFUSED, f"{CLIENTS_MAX} clients are already connected")
            await _send(writer, encode_error_response(None, error))
            return
        while True:
            try:
                request = await read_request(await reader.readuntil(b"\n"))
                ACTOR.set(await identify())
            except asyncio.IncompleteReadError:
                return
            except asyncio.LimitOverrunError:
                text = f"a request must not exceed {REQUEST_BYTES_MAX} bytes"
                await _send(writer, encode_error_response(None, ManagementError(BAD_REQUEST, text)))
                return
            except ManagementError as error:
                await _send(writer, encode_error_response(None, error))
                return
            if self._runner is None or request.command not in BODY_COMMANDS:
                await self._respond(partial(_send, writer), request)
                continue
            with closing(PendingResponse(self._runner, f"ctl {request.command}")) as response:
                async with reserved_output(self._runner, request.command, request.arguments):
                    await self._respond(response.add, request)
                await response.send(partial(_send, writer))

    async def _respond(self, send: Send, request: Request) -> None:
        try:
            with recording_omissions() as omissions:
                result = await self._commands.run(request.command, request.arguments, request.node)
            if isinstance(result, Rows):
                result = await _send_rows(send, request.id, result)
        except ManagementError as error:
            await send(encode_error_response(request.id, error))
        else:
            missing = {"missing_nodes": sorted(omissions.nodes)} if omissions.nodes else {}
            await send(encode_response(request.id, result=result, **missing))


def _actor_of(client: socket.socket) -> Actor:
    """Identify a client by its system user and its process, where the system reports them."""
    if sys.platform == "linux":
        with suppress(OSError):
            credentials = client.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, UCRED.size)
            pid, uid, _ = UCRED.unpack(credentials)
            return Actor("ctl", _system_user(uid), f"local process {pid}")
    return Actor("ctl", "", "local process")


@cache
def _system_user(uid: int) -> str:
    try:
        return pwd.getpwuid(uid).pw_name
    except KeyError:
        return str(uid)


async def _send_rows(send: Send, request_id: object, listing: Rows) -> Result:
    """Send the rows in time slices, and return the result for the final response."""
    count = 0
    while rows := next_rows(listing):
        count += len(rows)
        await send(encode_response(request_id, rows=rows))
        await anyio.lowlevel.checkpoint()
    return {"columns": listing.columns, "rows": count}


async def _send(writer: asyncio.StreamWriter, line: bytes) -> None:
    writer.write(line)
    await writer.drain()
