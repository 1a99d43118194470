"""File operations of the setup commands, and the error that these commands report."""

import fcntl
import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from amqbroker.store.io.open_file import OsErrors
from amqbroker.store.io.replacing import replacing

PLAN_FILE: Final = "plan.json"


class SetupError(Exception):
    """A command cannot continue. Each argument is one problem, with its remedy."""


def read_if_present(path: Path) -> str | None:
    try:
        return path.read_text("utf-8", "surrogateescape")
    except FileNotFoundError:
        return None


def write_file(path: Path, content: str | bytes, mode: int = 0o600, group: int = -1) -> None:
    """Replace a file atomically and durably. Raises DiskError."""
    data = content.encode(errors="surrogateescape") if isinstance(content, str) else content
    with OsErrors(path, "write"):
        path.parent.mkdir(parents=True, exist_ok=True)
        with replacing(path, path.with_name(f".{path.name}.new")) as file:
            os.fchown(file.fileno(), -1, group)
            os.fchmod(file.fileno(), mode)
            file.write(data)


@contextmanager
def locked(directory: Path) -> Iterator[None]:
    """Wait for other setup commands that use this directory, and make later ones wait."""
    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX)
        yield
    finally:
        os.close(descriptor)
