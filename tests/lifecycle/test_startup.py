"""Broker start-up and shutdown, with real sockets and signals."""

import platform
import re
import signal
import socket
import subprocess
import sys
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pika
import pytest
from pika.exceptions import ConnectionClosedByBroker

from amqbroker import errors
from amqbroker.errors import DiskError
from amqbroker.lifecycle.startup import StartError
from amqbroker.testing import broker
from tests.support.process import broker_process


@pytest.mark.long
def test_too_low_a_file_limit_fails_startup_with_a_one_line_error(tmp_path: Path) -> None:
    """Below 12 files, even the event loop cannot start."""
    program = ["sh", "-c", 'ulimit -n 12; exec "$@"', "sh", sys.executable, "-m", "amqbroker"]
    ended = subprocess.run(
        [*program, "--data-dir", str(tmp_path), "--bind", "127.0.0.1:0"],
        capture_output=True,
        text=True,
        check=False,
    )
    assert (ended.returncode, ended.stderr) == (
        1,
        "amqbroker: the broker may open only 12 files, but needs 32 plus one per "
        "connection: raise the limit (ulimit -n, LimitNOFILE=)\n",
    )


@pytest.mark.long
def test_an_address_in_use_fails_startup_with_a_one_line_error(tmp_path: Path) -> None:
    program = [sys.executable, "-m", "amqbroker", "--data-dir", str(tmp_path)]
    with socket.create_server(("127.0.0.1", 0)) as taken:
        address = f"127.0.0.1:{taken.getsockname()[1]}"
        ended = subprocess.run(
            [*program, "--bind", address], capture_output=True, text=True, check=False
        )
    assert ended.returncode == 1
    (line,) = ended.stderr.splitlines()
    assert line.startswith(f"amqbroker: cannot listen on {address}: Address already in use")


@pytest.mark.long
@pytest.mark.parametrize("text", [None, "{", '{"queues": [{"name": "q", "vhost": "none"}]}'])
def test_an_invalid_definitions_file_exits_with_the_config_error_status(
    tmp_path: Path, text: str | None
) -> None:
    """A restart would fail too, and status 2 tells systemd not to try."""
    definitions, file = tmp_path / "definitions.json", tmp_path / "amqbroker.yaml"
    if text is not None:
        definitions.write_text(text)
    file.write_text(f"definitions: {{file: {definitions}}}\nlisteners: ['127.0.0.1:0']\n")
    program = [sys.executable, "-m", "amqbroker", "--data-dir", str(tmp_path / "data")]
    ended = subprocess.run(
        [*program, "--config", str(file)], capture_output=True, text=True, check=False
    )
    assert ended.returncode == 2
    for line in ended.stderr.splitlines():
        assert line.startswith(f"amqbroker: {definitions}: ")


def test_a_broker_starts_with_several_listeners() -> None:
    with broker(listeners=["127.0.0.1:0", "127.0.0.2:0"]) as running:
        pika.BlockingConnection(pika.URLParameters(running.url)).close()
        assert [str(listener) for listener in running.config.listeners] == [
            "127.0.0.1:0",
            "127.0.0.2:0",
        ]


def test_shutdown_closes_connections_with_320() -> None:
    with ThreadPoolExecutor(1) as thread:
        with broker() as running:
            connection = pika.BlockingConnection(pika.URLParameters(running.url))
            waiting = thread.submit(connection.process_data_events, 10)
        with pytest.raises(ConnectionClosedByBroker, match="CONNECTION_FORCED") as caught:
            waiting.result(10)
    assert caught.value.reply_code == 320


def test_a_second_broker_cannot_use_the_same_data_directory(tmp_path: Path) -> None:
    folder = str(tmp_path)
    with (
        broker(data_dir=folder),
        pytest.raises(DiskError, match=f"{folder} is in use by process"),
        broker(data_dir=folder),
    ):
        pass


def test_a_failed_startup_releases_the_data_directory_lock(tmp_path: Path) -> None:
    with broker() as running:
        taken = f"127.0.0.1:{running.port}"
        with (
            pytest.raises(StartError, match=f"cannot listen on {taken}"),
            broker(data_dir=str(tmp_path), listeners=[taken]),
        ):
            pass
        with broker(data_dir=str(tmp_path)) as other:
            socket.create_connection((other.host, other.port)).close()


@pytest.mark.long
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_sigterm_and_sigint_shut_the_broker_down_cleanly(
    tmp_path: Path, number: signal.Signals
) -> None:
    command = [sys.executable, "-m", "amqbroker", "--bind", "127.0.0.1:0"]
    with subprocess.Popen(
        [*command, "--data-dir", str(tmp_path)], stderr=subprocess.PIPE, text=True
    ) as process:
        assert process.stderr is not None
        # An earlier line may report that the HTTP API's port is in use.
        assert any(" ready on 127.0.0.1:" in line for line in process.stderr)
        process.send_signal(number)
        assert process.stderr.read().rstrip().endswith("stopped")
        assert process.wait() == 0


def test_the_ready_line_shows_the_address_startup_time_and_data_directory(
    tmp_path: Path, record_property: Callable[[str, object], None]
) -> None:
    with broker_process(tmp_path) as process:
        pattern = rf" ready on 127.0.0.1:{process.port} after [\d.]+ s, data in {tmp_path}$"
        line = process.expect_log("INFO amqbroker amqbroker .*" + pattern)
        assert (" (interpreted) " in line) == errors.__file__.endswith(".py")
        record_property("start_s", f"{process.start_s:.2f}")


def test_the_open_file_limit_is_raised_to_the_hard_limit(tmp_path: Path) -> None:
    with broker_process(tmp_path) as process:
        limits = Path(f"/proc/{process.pid}/limits").read_text()
        files = re.search(r"Max open files +(\d+) +(\d+)", limits)
        assert files is not None
        assert files[1] == files[2]


def test_a_torn_journal_tail_is_logged_only_on_the_first_restart(tmp_path: Path) -> None:
    with broker_process(tmp_path) as process:
        ch = process.channel()
        ch.declare_queue("q", durable=True)
    journal = max(tmp_path.glob("journal-*"))
    journal.write_bytes(journal.read_bytes() + b"torn")
    with broker_process(tmp_path) as process:
        assert re.search(
            rf"WARNING amqbroker {journal.name}, .*: torn by a crash", process.lines[0]
        )
        assert process.channel().queue_exists("q")
    with broker_process(tmp_path) as process:
        assert not process.find_log("torn by a crash")


PRINT_ARENAS = """
import ctypes, threading
from amqbroker.lifecycle.startup import keep_freed_memory

keep_freed_memory()
thread = threading.Thread(target=bytearray, args=[1 << 20])
thread.start()
thread.join()
ctypes.CDLL(None).malloc_stats()
"""


@pytest.mark.long
@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="arenas are a feature of glibc")
def test_threads_allocate_from_the_arena_that_a_trim_shrinks() -> None:
    ended = subprocess.run(
        [sys.executable, "-c", PRINT_ARENAS], capture_output=True, text=True, check=True
    )
    assert re.findall(r"Arena \d+", ended.stderr) == ["Arena 0"]
