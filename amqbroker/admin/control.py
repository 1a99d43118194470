"""The control socket: how a program on the same machine talks to a broker that runs.

`control.sock` in the data folder is a Unix socket that only the broker's user may connect to; who
can connect may do everything. Requests and responses are JSON objects, each on a line of its own,
one response a request, in order:

    {"version": 1, "id": 7, "command": "backup", "arguments": {"destination": "/srv/copy"}}
    {"version": 1, "id": 7, "result": {...}}
    {"version": 1, "id": 7, "error": {"code": "failed", "text": "..."}}

A command that lists sends its rows ahead of its response, in as many lines as it takes. They are
made a few milliseconds at a time, so that clients of the broker do not notice a long list:

    {"version": 1, "id": 8, "rows": [["orders", 12], ["events", 0]]}
    {"version": 1, "id": 8, "result": {"columns": ["name", "messages"], "rows": 2}}

`id` may be left out, or be anything; the response has it again. `arguments` may be left out. Codes
are for programs and never change their meaning, texts are for people. An error whose text is in
RabbitMQ's words also has the same in plain ones, as `plain`. What is no request at all is
answered with an error as well, and then the connection is closed. A command that was begun is
carried out, even if its client leaves; a broker that stops cancels it.

docs/internals/formats/control.md describes it for other programs.
"""

from __future__ import annotations

import asyncio
import json
import logging
import os
import re
import socket
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final, final

import anyio
import anyio.lowlevel

from amqbroker.admin.address import CONTROL_VERSION, socket_address
from amqbroker.admin.registry import REFUSED, CommandError, Commands, Result, Rows, next_rows
from amqbroker.store.disk import SOCKET_NAME

# Definitions of a hundred thousand queues come in one request.
REQUEST_BYTES_MAX: Final = 64 * 1024 * 1024
CLIENTS_MAX: Final = 64

BAD_REQUEST: Final = "bad-request"
UNKNOWN_VERSION: Final = "unknown-version"

logger = logging.getLogger("amqbroker")

# JSON can name halves of characters, of which no bytes can be made. Those that stand for octets of
# names that are no UTF-8 (as Python has them) are welcome.
_MAY_BE_HALF: Final = re.compile(rb"\\u[dD][89a-fA-F]|\xed[\xa0-\xbf]")


@final
class Request:
    """A line of a client that makes sense."""

    def __init__(
        self, request_id: object, command: str, arguments: Mapping[str, object], node: str
    ) -> None:
        self.id = request_id
        self.node = node
        self.command = command
        self.arguments = arguments


def read_request(line: bytes) -> Request:
    """Raises CommandError for what is no request."""
    try:
        found = json.loads(line)
        if _MAY_BE_HALF.search(line):
            json.dumps(found, ensure_ascii=False).encode("utf-8", "surrogateescape")
    except UnicodeEncodeError:
        raise CommandError(BAD_REQUEST, "a request has no halves of characters") from None
    except (ValueError, RecursionError):
        raise CommandError(BAD_REQUEST, "a request is a JSON object on one line") from None
    if not isinstance(found, dict):
        raise CommandError(BAD_REQUEST, "a request is a JSON object on one line")
    version = found.get("version")
    if version != CONTROL_VERSION or isinstance(version, bool):
        what = f"version {version!r} of the control protocol is not known: {CONTROL_VERSION} is"
        raise CommandError(UNKNOWN_VERSION, what)
    command, arguments = found.get("command"), found.get("arguments", {})
    if not isinstance(command, str) or not isinstance(arguments, dict):
        what = "a request has a string as 'command' and may have an object as 'arguments'"
        raise CommandError(BAD_REQUEST, what)
    node = found.get("node")
    return Request(found.get("id"), command, arguments, node if isinstance(node, str) else "")


def response(request_id: object, **fields: object) -> bytes:
    """A line for a client."""
    return json.dumps({"version": CONTROL_VERSION, "id": request_id, **fields}).encode() + b"\n"


def error_response(request_id: object, error: CommandError) -> bytes:
    """The line that says what went wrong."""
    plain = {} if error.plain == error.text else {"plain": error.plain}
    return response(request_id, error={"code": error.code, "text": error.text, **plain})


@final
class ControlServer:
    """The control socket of one broker. The caller has the data folder for itself."""

    def __init__(self, folder: Path, commands: Commands) -> None:
        self._folder = folder
        self._commands = commands
        self._server: asyncio.Server | None = None
        self._clients: dict[asyncio.Task[None], anyio.CancelScope] = {}

    async def open(self) -> None:
        """Serve from now on. A broker without it still does its work: what fails is logged."""
        if self._server is not None:
            return
        try:
            listening = self._bind()
            self._server = await asyncio.start_unix_server(
                self._serve, sock=listening, limit=REQUEST_BYTES_MAX
            )
        except OSError as error:
            reason = os.strerror(error.errno) if error.errno else str(error)
            logger.warning(
                "there is no control socket in %s, so `amqbroker ctl` cannot reach this broker: %s",
                self._folder,
                reason,
            )

    async def close(self) -> None:
        """Cancel what is being carried out, and take the socket away."""
        server, self._server = self._server, None
        if server is None:
            return
        server.close()
        for scope in self._clients.values():
            scope.cancel()
        if self._clients:
            await asyncio.wait(self._clients)
        with suppress(OSError):
            (self._folder / SOCKET_NAME).unlink()

    def _bind(self) -> socket.socket:
        with suppress(FileNotFoundError):
            (self._folder / SOCKET_NAME).unlink()
        listening = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        try:
            with socket_address(self._folder) as address:
                listening.bind(address)
                # Nobody can connect before listen().
                os.chmod(address, 0o600)
        except OSError:
            listening.close()
            raise
        return listening

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        task = asyncio.current_task()
        assert task is not None
        with anyio.CancelScope() as scope:
            self._clients[task] = scope
            try:
                await self._answer_all(reader, writer)
            except ConnectionError:
                logger.debug("a client of the control socket left before it was answered")
            except Exception:  # a bug in one request must not end the broker
                logger.exception(
                    "a bug in the broker ended a command of the control socket: please report this "
                    "line"
                )
            finally:
                del self._clients[task]
                writer.close()

    async def _answer_all(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        if len(self._clients) > CLIENTS_MAX:
            error = CommandError(REFUSED, f"{CLIENTS_MAX} clients are connected already")
            await _send(writer, error_response(None, error))
            return
        while True:
            try:
                request = read_request(await reader.readuntil(b"\n"))
            except asyncio.IncompleteReadError:
                return
            except asyncio.LimitOverrunError:
                what = f"a request has {REQUEST_BYTES_MAX} bytes at most"
                await _send(writer, error_response(None, CommandError(BAD_REQUEST, what)))
                return
            except CommandError as error:
                await _send(writer, error_response(None, error))
                return
            try:
                result = await self._commands.run(request.command, request.arguments, request.node)
                if isinstance(result, Rows):
                    result = await _send_rows(writer, request.id, result)
            except CommandError as error:
                await _send(writer, error_response(request.id, error))
            else:
                await _send(writer, response(request.id, result=result))


async def _send_rows(writer: asyncio.StreamWriter, request_id: object, listing: Rows) -> Result:
    """Make rows and send them, in slices; the result that follows them."""
    count = 0
    while rows := next_rows(listing):
        count += len(rows)
        await _send(writer, response(request_id, rows=rows))
        await anyio.lowlevel.checkpoint()
    return {"columns": listing.columns, "rows": count}


async def _send(writer: asyncio.StreamWriter, line: bytes) -> None:
    writer.write(line)
    await writer.drain()
