"""The control socket's protocol: requests, responses, limits and malformed input."""

import asyncio
import json
import socket
import stat
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path

import anyio
import pytest
from hypothesis import given
from hypothesis import strategies as st

from amqbroker import SOCKET_NAME
from amqbroker.commands import control
from amqbroker.commands.control import CLIENTS_MAX, ControlServer, read_request, socket_address
from amqbroker.commands.registry import Commands, On, Result, Rows
from amqbroker.management.errors import ManagementError


async def echo(text: str) -> Result:
    return {"got": {"text": text}}


async def typed(
    names: Sequence[str] = (), table: Mapping[str, object] = {}, value: object = None
) -> Result:
    return {"got": {"names": names, "table": table, "value": value}}


async def refuse() -> Result:
    """Always fail with a `ManagementError`."""
    raise ManagementError("refused", "not now")


async def fail() -> Result:
    """Raise an unexpected exception."""
    return {"what": 1 / 0}


async def sleep() -> Result:
    """Block until cancelled."""
    await anyio.sleep_forever()
    return {}


async def count(upto: int, width: int = 0, broken: bool = False) -> Rows:
    """Return numbered rows. With `broken`, fail after the last one."""

    def rows() -> Iterator[list[object]]:
        for number in range(upto):
            yield [number, "x" * width]
        if broken:
            raise ManagementError("not-found", "it went away")

    return Rows(["number", "text"], rows())


def make_commands() -> Commands:
    commands = Commands()
    for handler in (count, typed, echo, refuse, sleep, fail):
        commands.add(On.NAMED_NODE, handler)
    return commands


def with_server[T](folder: Path, talk: Callable[[], Awaitable[T]]) -> T:
    """Run `talk` while a control server is listening."""

    async def run() -> T:
        server = ControlServer(folder, make_commands())
        await server.open()
        try:
            return await talk()
        finally:
            await server.close()

    return anyio.run(run)


def answers(folder: Path, *pieces: bytes) -> list[dict[str, object]]:
    """Send the pieces on one connection, and return all responses."""

    async def talk() -> list[dict[str, object]]:
        with socket_address(folder) as address:
            reader, writer = await asyncio.open_unix_connection(address)
        for piece in pieces:
            writer.write(piece)
            await writer.drain()
        writer.write_eof()
        data = await reader.read()
        writer.close()
        await writer.wait_closed()
        return [json.loads(line) for line in data.splitlines()]

    return with_server(folder, talk)


def line(command: object, **fields: object) -> bytes:
    """Encode a request."""
    return json.dumps({"version": 1, "command": command, **fields}).encode() + b"\n"


def error_of(answer: dict[str, object]) -> tuple[object, object]:
    """Return the code and text of an error response."""
    error = answer["error"]
    assert isinstance(error, dict)
    return error["code"], error["text"]


def test_requests_are_answered_in_order(tmp_path: Path) -> None:
    first = line("echo", id=1, arguments={"text": "é"})
    second = line("refuse", id="two")
    third = line("echo", arguments={"text": ""})
    expected = [
        {"version": 1, "id": 1, "result": {"got": {"text": "é"}}},
        {"version": 1, "id": "two", "error": {"code": "refused", "text": "not now"}},
        {"version": 1, "id": None, "result": {"got": {"text": ""}}},
    ]
    assert answers(tmp_path, first + second + third) == expected
    assert answers(tmp_path, first[:9], first[9:] + second + third[:1], third[1:]) == expected


@pytest.mark.parametrize(
    ("request_line", "code", "text"),
    [
        (b"hello\n", "bad-request", "a JSON object"),
        (b"[]\n", "bad-request", "a JSON object"),
        (b"\xff\n", "bad-request", "a JSON object"),
        (b"[" * 10_000 + b"\n", "bad-request", "a JSON object"),
        (b'{"command": "echo"}\n', "unknown-version", "version None"),
        (b'{"version": 2, "command": "echo"}\n', "unknown-version", "version 2: expected 1"),
        (b'{"version": true, "command": "echo"}\n', "unknown-version", "version True"),
        (line(7), "bad-request", "'command'"),
        (line("echo", arguments=[]), "bad-request", "'arguments'"),
    ],
)
def test_a_malformed_request_closes_the_connection(
    tmp_path: Path, request_line: bytes, code: str, text: str
) -> None:
    got = answers(tmp_path, request_line + line("refuse"))
    assert len(got) == 1
    assert error_of(got[0])[0] == code
    with pytest.raises(ManagementError, match=text):
        anyio.run(read_request, request_line)


def test_an_oversized_request_is_refused(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(control, "REQUEST_BYTES_MAX", 5000)
    (answer,) = answers(tmp_path, b"x" * 6000)
    assert error_of(answer) == ("bad-request", "a request must not exceed 5000 bytes")
    assert answers(tmp_path, b'{"version": 1') == []


def test_typed_arguments_are_passed_and_defaults_are_filled_in(tmp_path: Path) -> None:
    given = {"names": ["a"], "table": {"b": 1}, "value": None}
    first, second = answers(tmp_path, line("typed", arguments=given) + line("typed"))
    assert first["result"] == {"got": given}
    assert second["result"] == {"got": {"names": [], "table": {}, "value": None}}


@pytest.mark.parametrize(
    ("command", "arguments", "text"),
    [
        ("typed", {"names": [1]}, "typed takes a list of strings as 'names'"),
        ("typed", {"table": []}, "typed takes an object as 'table'"),
        ("count", {"upto": True}, "count takes a whole number as 'upto'"),
        ("count", {"upto": 1, "broken": 1}, "count takes true or false as 'broken'"),
    ],
)
def test_an_argument_of_the_wrong_type_is_refused(
    tmp_path: Path, command: str, arguments: dict[str, object], text: str
) -> None:
    (answer,) = answers(tmp_path, line(command, arguments=arguments))
    assert error_of(answer) == ("bad-argument", text)


def test_rows_are_streamed_in_chunks_before_the_result(tmp_path: Path) -> None:
    *pieces, last = answers(tmp_path, line("count", id=5, arguments={"upto": 60_000, "width": 9}))
    assert last["result"] == {"columns": ["number", "text"], "rows": 60_000}
    assert len(pieces) > 1
    assert all(piece["id"] == 5 for piece in pieces)
    rows = [row for piece in pieces for row in piece["rows"]]
    assert rows == [[number, "x" * 9] for number in range(60_000)]


def test_streaming_rows_does_not_block_the_event_loop(tmp_path: Path) -> None:
    async def talk() -> int:
        reader, writer = await asyncio.open_unix_connection(tmp_path / SOCKET_NAME)
        writer.write(line("count", arguments={"upto": 60_000}))
        writer.write_eof()
        turns = 0
        reading = asyncio.ensure_future(reader.read())
        while not reading.done():
            turns += 1
            await asyncio.sleep(0)
        writer.close()
        await writer.wait_closed()
        return turns

    assert with_server(tmp_path, talk) > 10


def test_empty_and_failing_listings_keep_the_connection_usable(tmp_path: Path) -> None:
    first, *pieces, last, again = answers(
        tmp_path,
        line("count", arguments={"upto": 0})
        + line("count", arguments={"upto": 3, "broken": True})
        + line("refuse"),
    )
    assert first["result"] == {"columns": ["number", "text"], "rows": 0}
    assert error_of(last) == ("not-found", "it went away")
    assert error_of(again)[0] == "refused"
    assert all("rows" in piece for piece in pieces)


def test_a_large_request_is_read(tmp_path: Path) -> None:
    text = "x" * 1_000_000
    (answer,) = answers(tmp_path, line("echo", arguments={"text": text}))
    assert answer["result"] == {"got": {"text": text}}


def test_an_internal_error_is_logged_and_closes_the_connection(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    assert answers(tmp_path, line("fail") + line("refuse")) == []
    assert [record.message for record in caplog.records] == [
        "an internal error aborted a control command: please report this as a bug"
    ]


@pytest.mark.parametrize(
    ("request_line", "code", "text"),
    [
        (
            line("drop"),
            "unknown-command",
            "unknown command 'drop': the commands are count, echo, fail, refuse, sleep, typed",
        ),
        (line("echo"), "bad-argument", "echo takes a string as 'text'"),
        (line("echo", arguments={"text": 1}), "bad-argument", "echo takes a string as 'text'"),
        (line("refuse", arguments={"a": 1}), "bad-argument", "refuse takes no argument 'a'"),
    ],
)
def test_an_invalid_command_gets_an_error_and_keeps_the_connection(
    tmp_path: Path, request_line: bytes, code: str, text: str
) -> None:
    first, second = answers(tmp_path, request_line + line("refuse"))
    assert error_of(first) == (code, text)
    assert error_of(second)[0] == "refused"


@pytest.mark.nightly
@given(st.binary(max_size=60) | st.text(max_size=30).map(str.encode))
def test_arbitrary_lines_raise_only_management_errors(data: bytes) -> None:
    with suppress(ManagementError):
        assert isinstance(anyio.run(read_request, data + b"\n").command, str)


def test_the_socket_is_owner_only_and_is_removed_on_close(tmp_path: Path) -> None:
    async def look() -> int:
        return (tmp_path / SOCKET_NAME).stat().st_mode

    mode = with_server(tmp_path, look)
    assert stat.S_ISSOCK(mode)
    assert stat.S_IMODE(mode) == 0o600
    assert list(tmp_path.iterdir()) == []


def test_the_socket_of_a_killed_broker_is_replaced(tmp_path: Path) -> None:
    with socket.socket(socket.AF_UNIX) as left:
        left.bind(str(tmp_path / SOCKET_NAME))
    assert len(answers(tmp_path, line("refuse"))) == 1


def test_the_socket_works_in_a_directory_with_a_long_path(tmp_path: Path) -> None:
    folder = tmp_path / ("long" * 30)
    folder.mkdir()
    assert len(answers(folder, line("refuse"))) == 1
    assert list(folder.iterdir()) == []


def test_a_failure_to_create_the_socket_is_logged_and_not_fatal(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async def nothing() -> None:
        pass

    with_server(tmp_path / "missing", nothing)
    assert [record.message for record in caplog.records] == [
        f"cannot create the control socket in {tmp_path / 'missing'}, so `amqbroker ctl` cannot "
        "reach this broker: No such file or directory"
    ]


def test_closing_the_server_cancels_commands_and_disconnects_clients(tmp_path: Path) -> None:
    async def run() -> bytes:
        server = ControlServer(tmp_path, make_commands())
        await server.open()
        reader, writer = await asyncio.open_unix_connection(tmp_path / SOCKET_NAME)
        writer.write(line("sleep"))
        idle_reader, idle_writer = await asyncio.open_unix_connection(tmp_path / SOCKET_NAME)
        while len(server._sessions._clients) < 2:
            await anyio.lowlevel.checkpoint()
        await server.close()
        await server.close()
        data = await reader.read() + await idle_reader.read()
        for each in (writer, idle_writer):
            each.close()
            await each.wait_closed()
        return data

    assert anyio.run(run) == b""


def test_clients_beyond_the_limit_are_refused(tmp_path: Path) -> None:
    async def talk() -> bytes:
        pairs = [
            await asyncio.open_unix_connection(tmp_path / SOCKET_NAME) for _ in range(CLIENTS_MAX)
        ]
        reader, writer = await asyncio.open_unix_connection(tmp_path / SOCKET_NAME)
        data = await reader.read()
        for _, each in [*pairs, (reader, writer)]:
            each.close()
            await each.wait_closed()
        return data

    answer = json.loads(with_server(tmp_path, talk))
    assert error_of(answer) == ("refused", f"{CLIENTS_MAX} clients are already connected")
