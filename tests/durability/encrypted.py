"""Crash rounds on an encrypted data directory.

Every round rotates the key under load, shortly before the broker is killed. Every other round then
converts the directory and retires the old keys, so the broker restarts with the new key only.
"""

import secrets
import signal
import subprocess
import sys
import time
from itertools import cycle
from pathlib import Path

from .rounds import QUEUES, Rounds

# Strings that a plain data directory contains. Every message includes its exchange and routing key.
PLAINTEXT = (*(name.encode() for name in QUEUES), b"$argon2", b"permissions")


def run_offline(data: Path, *arguments: str) -> None:
    """Run a command on a stopped node's data directory."""
    command = [sys.executable, "-m", "amqbroker", *arguments, "--data-dir", data]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr


def convert(data: Path, *arguments: str) -> None:
    run_offline(data, "journal", "convert", "--in-place", *arguments)


def leaks(data: Path, texts: tuple[bytes, ...]) -> list[str]:
    """Describe each of `texts` that is readable in a file of the data directory."""
    contents = {path: path.read_bytes() for path in data.rglob("*") if path.is_file()}
    return [
        f"{path} reveals {text!r}"
        for path, content in contents.items()
        for text in texts
        if text in content
    ]


class EncryptedRounds(Rounds):
    def __init__(self, directory: Path, seed: int) -> None:
        self._key_file = directory / "keys"
        self._write_keys([secrets.token_hex(32)])
        self._config_file = directory / "convert.yaml"
        self._config_file.write_text(f"encryption: {{key_file: {self._key_file}}}")
        self._converts = cycle((False, True))
        super().__init__(directory / "data", seed)

    def _write_keys(self, keys: list[str]) -> None:
        self._keys = keys
        self._key_file.write_text("\n".join(keys))

    def _settings(self) -> dict[str, object]:
        return {
            "encryption": {"key_file": str(self._key_file)},
            # Page out early, so that segments are written with every key.
            "memory": {"queue_bytes_max": 1 << 20},
        }

    def _keep_under_load(self, seconds: float) -> None:
        time.sleep(seconds)
        self._write_keys([secrets.token_hex(32), *self._keys])
        self._broker.send_signal(signal.SIGHUP)
        self._broker.expect_log("new data is encrypted with key .*, not ")
        time.sleep(self._random.choice((0, 0.002, 0.02, 0.2)))

    def _while_down(self) -> list[str]:
        problems = leaks(self._directory, PLAINTEXT)
        if next(self._converts):
            convert(self._directory, "--config", str(self._config_file))
            run_offline(self._directory, "keys", "retire", "--config", str(self._config_file))
            self._keys = self._key_file.read_text().split()
            assert len(self._keys) == 1
            problems += leaks(self._directory, PLAINTEXT)
        return problems
