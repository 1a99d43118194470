"""The encryption examples in docs/ENCRYPTION.md run unmodified, also on a full disk."""

import os
import re
import subprocess
import sys
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from tests.durability.encrypted import leaks
from tests.support.messages import PERSISTENT
from tests.support.process import broker_process

PAGE = Path(__file__).parents[2] / "docs" / "ENCRYPTION.md"
CONFIG, CREATE, _GENERATED, ROTATE, CONVERT = re.findall(
    r"^```\w*\n(.*?)^```$", PAGE.read_text(), re.M | re.DOTALL
)
BODIES = [b"card number %d " % number + bytes(20_000) for number in range(20)]


def paste(block: str, folder: Path) -> subprocess.CompletedProcess[str]:
    environment = {**os.environ, "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}"}
    command = ["bash", "-c", f"umask 022\n{block}"]
    return subprocess.run(
        command, cwd=folder, env=environment, capture_output=True, text=True, check=False
    )


def fill_plain(folder: Path) -> None:
    (folder / "amqbroker.yaml").write_text(CONFIG)
    with broker_process(folder / "data") as process:
        channel = process.channel()
        channel.declare_queue("q", durable=True)
        channel.confirm()
        for body in BODIES:
            channel.publish(body, key="q", properties=PERSISTENT)
        channel.expect_confirms(len(BODIES))


def encrypted_broker(folder: Path):
    return broker_process(folder / "data", encryption={"key_file": str(folder / "keys")})


@pytest.fixture
def small_disk(tmp_path: Path) -> Iterator[Path]:
    mount = ["mount", "-t", "tmpfs", "-o", "size=128m", "tmpfs", tmp_path]
    if subprocess.run(mount, capture_output=True, check=False).returncode != 0:
        pytest.skip("cannot mount a tmpfs")
    yield tmp_path
    subprocess.run(["umount", tmp_path], check=True)


def test_the_examples_encrypt_data_and_rotate_and_retire_keys(tmp_path: Path) -> None:
    fill_plain(tmp_path)
    for block in (CREATE, CONVERT):
        assert paste(block, tmp_path).returncode == 0
    assert leaks(tmp_path / "data", (b"card number",)) == []
    keys = tmp_path / "keys"
    first = keys.read_text()
    with encrypted_broker(tmp_path):
        done = paste(ROTATE, tmp_path)
        assert done.returncode == 0, done.stderr
    assert (first in keys.read_text(), keys.stat().st_mode & 0o777) == (False, 0o600)
    with encrypted_broker(tmp_path) as process:
        assert process.channel().get_bodies("q") == BODIES


def test_the_examples_lose_nothing_on_a_full_disk(small_disk: Path) -> None:
    fill_plain(small_disk)
    filler = small_disk / "filler"
    retire = ROTATE.splitlines()[1]
    for block in (CREATE, CONVERT, ROTATE.splitlines()[0].rstrip("&"), CONVERT, retire):
        with suppress(OSError), filler.open("wb", buffering=0) as file:
            while True:
                file.write(bytes(1 << 20))
        done = paste(block, small_disk)
        assert (done.returncode, "No space left" in done.stderr) == (1, True), done.stderr
        filler.unlink()
        assert paste(block, small_disk).returncode == 0
    with encrypted_broker(small_disk) as process:
        assert process.channel().get_bodies("q") == BODIES
