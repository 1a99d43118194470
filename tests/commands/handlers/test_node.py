"""The basic control commands, on an isolated node and on a broker process under load."""

import os
import re
import threading
from collections.abc import Iterator
from pathlib import Path
from random import Random

import anyio
import pytest
from pamqp import commands as amqp

from amqbroker import __version__
from amqbroker.commands.handlers.node import NodeCommands
from amqbroker.commands.registry import Result
from amqbroker.config import Config
from amqbroker.console.client import ControlClient
from amqbroker.management.errors import ManagementError
from amqbroker.node import Node
from amqbroker.store.io.backup import Backup
from amqbroker.store.io.files import DataDirectory, RealDisk, open_data_directory
from amqbroker.store.recovery.inspect import inspect_directory
from amqbroker.testing import broker
from tests.support.polling import WAIT_S, wait_until
from tests.support.process import BrokerProcess, broker_process

PAGE = Path(__file__).parents[3] / "docs" / "internals" / "formats" / "control.md"
LISTENERS: list[Result] = [{"host": "127.0.0.1", "port": 5672, "protocol": "amqp"}]
PERSISTENT = amqp.Basic.Properties(delivery_mode=2)


class ControlledNode:
    """A node without client connections, and its control commands."""

    def __init__(self, path: Path) -> None:
        self.folder: DataDirectory = open_data_directory(path)
        self.node = Node(Config(), self.folder.journal, self.folder.recovered, Random(1), 0.0)
        self.stopped: list[bool] = []
        self.admin = NodeCommands(
            self.node, self.folder, path, lambda: LISTENERS, lambda: self.stopped.append(True)
        )

    async def run(self, name: str, **arguments: object) -> Result:
        """Run a command."""
        result = await self.admin.commands.run(name, arguments)
        assert isinstance(result, dict)
        return result

    def ask(self, name: str, **arguments: object) -> Result:
        """Run a command from synchronous code."""

        async def run() -> Result:
            return await self.run(name, **arguments)

        return anyio.run(run)


@pytest.fixture
def node(tmp_path: Path) -> Iterator[ControlledNode]:
    made = ControlledNode(tmp_path / "data")
    yield made
    made.folder.close()


def test_ping_reports_the_product_version_and_commands(node: ControlledNode) -> None:
    assert node.ask("ping")["running"] is False
    node.node.start_serving(0)
    assert node.ask("ping") == {
        "product": "amqbroker",
        "version": __version__,
        "protocol": 1,
        "commands": [
            *("backup", "backup_progress", "cancel-backup"),
            *("environment", "ping", "shutdown", "status"),
        ],
        "running": True,
        "fault": "",
    }


def test_the_protocol_page_documents_every_command(tmp_path: Path) -> None:
    with broker(data_dir=str(tmp_path / "data")), ControlClient(tmp_path / "data") as client:
        answer = client.ask("ping", {})["result"]
    assert isinstance(answer, dict)
    table = PAGE.read_text().partition("## Commands")[2].partition("\n## ")[0]
    rows = re.findall(r"^\| (`[^|]*) \|", table, re.MULTILINE)
    of_a_process = {"start_app", "stop_app"}
    found = re.findall(r"`([^`]+)`", " ".join(rows))
    assert sorted(found) == sorted(of_a_process.union(answer["commands"]))


def test_status_reports_zero_counts_on_an_idle_node(node: ControlledNode, tmp_path: Path) -> None:
    answer = node.ask("status")
    assert answer["version"] == __version__
    assert answer["pid"] == os.getpid()
    assert answer["data_dir"] == str(tmp_path / "data")
    for name in ("connections", "queues", "messages_ready", "messages_unacked"):
        assert answer[name] == 0
    assert answer["vhosts"] == 1
    assert answer["listeners"] == LISTENERS
    assert (answer["alarm"], answer["backup_running"]) == ("", False)


def test_status_says_how_to_end_an_alarm(node: ControlledNode) -> None:
    assert node.ask("status")["alarm_advice"] == ""
    node.node.limit_memory(10**6, 10**9)
    node.node.memory_measured(10**7, node.node.broker.now)
    assert str(node.ask("status")["alarm_advice"]).startswith("To end this, consume messages")


def test_the_shutdown_command_requests_a_stop(node: ControlledNode) -> None:
    assert (node.ask("shutdown"), node.stopped) == ({}, [True])


def error_of(node: ControlledNode, name: str, **arguments: object) -> tuple[str, str]:
    """Run a command that must fail, and return the error's code and text."""
    with pytest.raises(ManagementError) as caught:
        node.ask(name, **arguments)
    return caught.value.code, caught.value.text


def test_a_backup_is_refused_after_a_journal_failure(node: ControlledNode, tmp_path: Path) -> None:
    node.node.journal_failed("cannot sync it")
    code, text = error_of(node, "backup", destination=str(tmp_path / "copy"))
    assert code == "refused"
    assert text.endswith(": cannot sync it")
    assert not (tmp_path / "copy").exists()


def test_a_backup_reports_an_unwritable_destination(node: ControlledNode, tmp_path: Path) -> None:
    code, text = error_of(node, "backup", destination=str(tmp_path / "a" / "b"))
    assert code == "failed"
    assert text == f"cannot create {tmp_path}/a/b.partial: No such file or directory"


def test_a_backup_can_be_cancelled(
    node: ControlledNode, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert node.ask("cancel-backup") == {"cancelled": False}
    assert node.ask("backup_progress") == {"bytes": 0, "total_bytes": 0}
    go_on = threading.Event()

    def copy_some(backup: Backup) -> bool:
        return go_on.wait(WAIT_S)

    monkeypatch.setattr(Backup, "copy_step", copy_some)
    errors: list[ManagementError] = []

    async def back_up() -> None:
        try:
            await node.run("backup", destination=str(tmp_path / "copy"))
        except ManagementError as error:
            errors.append(error)

    async def run() -> None:
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(back_up)
            while not (await node.run("status"))["backup_running"]:
                await anyio.lowlevel.checkpoint()
            with pytest.raises(ManagementError, match="another backup is in progress"):
                await node.run("backup", destination=str(tmp_path / "other"))
            assert await node.run("cancel-backup") == {"cancelled": True}
            go_on.set()

    anyio.run(run)
    assert [error.code for error in errors] == ["cancelled"]
    assert os.listdir(tmp_path) == ["data"]


# Commands on a broker process.


def ask(process: BrokerProcess, command: str, **arguments: str) -> Result:
    """Run a command, and return its result."""
    with ControlClient(process.data_dir, WAIT_S) as client:
        result = client.ask(command, arguments)["result"]
    assert isinstance(result, dict)
    return result


def test_status_counts_connections_queues_messages_and_memory(tmp_path: Path) -> None:
    with broker_process(tmp_path) as process:
        ch = process.channel()
        ch.declare_queue("a")
        ch.declare_queue("b", durable=True)
        ch.fill("a", *[bytes(1000)] * 5)
        ch.must_get("a")
        answer = ask(process, "status")
        assert answer["pid"] == process.pid
        assert (answer["connections"], answer["queues"]) == (1, 2)
        assert (answer["messages_ready"], answer["messages_unacked"]) == (4, 1)
        accounted = answer["memory_accounted_bytes"]
        assert isinstance(accounted, int)
        parts = answer["memory"]
        assert isinstance(parts, dict)
        assert sum(parts.values()) == accounted
        assert 5000 < parts["messages"] < 20_000
        assert parts["connections"] > 0
        assert parts["queues"] > 0
        process.drop_clients()
        wait_until(lambda: ask(process, "status")["connections"] == 0, "the client is gone")


class Load:
    """Publishes numbered messages to a queue that keeps them.

    It also publishes to a second queue that is consumed at once, so that journal files are deleted.
    """

    def __init__(self, process: BrokerProcess) -> None:
        self.confirmed = 0
        self._stop = threading.Event()
        self._channel = process.channel()
        self._channel.declare_queue("kept", durable=True)
        self._channel.declare_queue("busy", durable=True)
        self._channel.confirm()
        self._busy = process.channel()
        self._busy.consume("busy", no_ack=True)
        self._thread = threading.Thread(target=self._run)
        self._thread.start()

    def _run(self) -> None:
        published = tag = 0
        while not self._stop.is_set():
            first = tag + 1
            for _ in range(20):
                body = b"%08d" % published + bytes(500)
                self._channel.publish(body, key="kept", properties=PERSISTENT)
                self._channel.publish(bytes(1000), key="busy", properties=PERSISTENT)
                published += 1
                tag += 2
            self._channel.expect_confirms(tag, first=first)
            self.confirmed = published

    def end(self) -> int:
        """Stop publishing, and return the number of confirmed messages."""
        self._stop.set()
        self._thread.join(WAIT_S)
        return self.confirmed


def numbers(path: Path) -> list[int]:
    """Check that a data directory is intact, and return its message numbers in order."""
    report = inspect_directory(RealDisk(path))
    assert [str(problem) for problem in report.problems] == []
    with broker_process(path) as process:
        return [int(body[:8]) for body in process.channel().get_bodies("kept")]


@pytest.mark.long
def test_a_backup_under_load_contains_every_earlier_confirmed_message(tmp_path: Path) -> None:
    settings = {
        "store": {"journal_file_size_bytes": 65_536},
        "memory": {"queue_bytes_max": 1_048_576},
    }
    with broker_process(tmp_path / "data", **settings) as process:
        load = Load(process)
        backups: list[tuple[Path, int, int]] = []
        for number in range(3):
            goal = 400 * (number + 1)
            wait_until(lambda goal=goal: load.confirmed >= goal, "there is a load")
            before = load.confirmed
            copy = tmp_path / f"copy {number}"
            result = ask(process, "backup", destination=str(copy))
            assert result["destination"] == str(copy)
            backups.append((copy, before, load.confirmed))
        published = load.end()
        # The broker still confirms, delivers and reclaims disk space.
        names = os.listdir(process.data_dir)
        assert sum(name.startswith("journal-") for name in names) < 12
        assert process.stop() == 0
        assert not process.find_log("ERROR|Traceback|WARNING.*control")
    assert sorted(os.listdir(tmp_path)) == ["copy 0", "copy 1", "copy 2", "data"]
    for copy, before, after in backups:
        found = numbers(copy)
        assert found == list(range(len(found)))
        assert before <= len(found) <= after + 20
    assert numbers(tmp_path / "data") == list(range(published))


def test_shutdown_aborts_a_backup_and_removes_its_partial_copy(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def copy_for_ever(backup: Backup) -> bool:
        return True

    monkeypatch.setattr(Backup, "copy_step", copy_for_ever)
    answers: list[bytes] = []

    def back_up() -> None:
        with ControlClient(tmp_path / "data", WAIT_S) as client:
            try:
                client.ask("backup", {"destination": str(tmp_path / "copy")})
            except ValueError as error:
                answers.append(str(error).encode())

    thread = threading.Thread(target=back_up)
    with broker(data_dir=str(tmp_path / "data")):
        thread.start()
        partial = tmp_path / "copy.partial" / "queues"
        wait_until(partial.exists, "the backup is under way")
    thread.join(WAIT_S)
    assert len(answers) == 1, "the connection was not closed without an answer"
    assert os.listdir(tmp_path) == ["data"]
    assert "control.sock" not in os.listdir(tmp_path / "data")
