"""Brokers forked by the test fork server behave like those started from the command line."""

import os
import re
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import pytest

from tests.support.polling import wait_until
from tests.support.process import broker_process

pytestmark = pytest.mark.long


def process_state(pid: int, data_dir: Path) -> dict[str, object]:
    """Return the state that a broker process inherits, and its open files outside `data_dir`."""
    process = Path(f"/proc/{pid}")
    files = []
    for each in process.joinpath("fd").iterdir():
        # A descriptor may close while the list is being read.
        with suppress(FileNotFoundError):
            files.append(os.readlink(each))
    return {
        "leads its session": os.getsid(pid) == pid,
        "folder": os.readlink(process / "cwd"),
        "limits": process.joinpath("limits").read_text(),
        "signals": re.findall(r"Sig(?:Blk|Ign|Cgt):.*", process.joinpath("status").read_text()),
        "files": sorted(
            re.sub(r"\d+", "", each) for each in files if not each.startswith(str(data_dir))
        ),
    }


def test_a_forked_broker_has_the_same_process_state_as_a_normal_one(tmp_path: Path) -> None:
    command = [sys.executable, "-m", "amqbroker", "--bind", "127.0.0.1:0", "--data-dir"]
    silent = {
        "AMQBROKER_MANAGEMENT_LISTENERS": "[]",
        "AMQBROKER_MANAGEMENT_METRICS_LISTENERS": "[]",
    }
    with (
        broker_process(tmp_path / "forked") as forked,
        subprocess.Popen(
            [*command, str(tmp_path / "started")],
            stdin=subprocess.PIPE,
            stderr=subprocess.PIPE,
            env=os.environ | silent,
            start_new_session=True,
        ) as started,
    ):
        try:
            assert started.stderr is not None
            assert any(b" ready on " in line for line in started.stderr)
            wait_until(
                lambda: (
                    process_state(forked.pid, tmp_path / "forked")
                    == process_state(started.pid, tmp_path / "started")
                ),
                "both are alike",
            )
        finally:
            started.kill()


def test_the_fork_server_exits_with_its_test_process() -> None:
    code = "from tests.support.fork_server import fork_server as f; f(); print(flush=True); input()"
    with subprocess.Popen(
        [sys.executable, "-c", code], stdin=subprocess.PIPE, stdout=subprocess.PIPE
    ) as process:
        assert process.stdout is not None
        assert process.stdout.readline() == b"\n"
        process.kill()
        # The fork server holds this pipe too, so EOF means that it has exited.
        assert process.stdout.read() == b""
