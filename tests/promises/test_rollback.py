"""Release 0.3.0 refuses a data directory that has a stream, and leaves it unchanged."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from amqbroker.store.directory import LOCK_NAME
from amqbroker.testing import broker

from .make_data import connected

ROOT = Path(__file__).parents[2]
RELEASE_COMMIT = "be1eaf17"


@pytest.fixture
def release(tmp_path: Path) -> Path:
    """A directory with the package of release 0.3.0, taken from the repository's history."""
    command = ["git", "archive", RELEASE_COMMIT, "amqbroker"]
    try:
        archive = subprocess.run(command, cwd=ROOT, capture_output=True, check=True).stdout
    except (OSError, subprocess.CalledProcessError):
        pytest.skip("needs git and the repository's history")
    subprocess.run(["tar", "-x"], cwd=tmp_path, input=archive, check=True)
    return tmp_path


def files_in(directory: Path) -> dict[Path, bytes]:
    """Return the contents of all files but the lock, into which every start writes its pid."""
    paths = (path for path in directory.rglob("*") if path.is_file() and path.name != LOCK_NAME)
    return {path: path.read_bytes() for path in paths}


@pytest.mark.parametrize("crashes", [False, True])
def test_a_directory_with_a_stream_is_refused_and_unchanged(release: Path, crashes: bool) -> None:
    directory = release / "data"
    with broker(data_dir=directory) as running:
        with connected(running) as channel:
            channel.queue_declare("log", durable=True, arguments={"x-queue-type": "stream"})
            channel.basic_publish("", "log", b"kept")
        assert running.queues() == {"log": 1}
        if crashes:
            running.kill()
    before = files_in(directory)
    command = [sys.executable, "-m", "amqbroker", "--bind=127.0.0.1:0", f"--data-dir={directory}"]
    done = subprocess.run(
        command, cwd=release, capture_output=True, text=True, timeout=15, check=False
    )
    assert done.returncode != 0
    assert "start the newer program" in done.stderr
    assert files_in(directory) == before
    with broker(data_dir=directory) as running:
        assert [message.body for message in running.messages("log")] == [b"kept"]
