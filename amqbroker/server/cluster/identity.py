"""The node id, which identifies a data directory and is stored in its own file there.

Backups omit the file, so a restored directory becomes a new node. A directory in which recovery
found damage also gets a new id, because the other nodes assume that the old id has all its data.
"""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path
from typing import Final
from uuid import uuid4

from amqbroker.errors import DiskError
from amqbroker.store.open_file import sync_all

ID_FILE_NAME: Final = "node.id"
NEW_SUFFIX: Final = ".new"


def node_id(directory: Path, *, is_damaged: bool) -> str:
    """Return the node id stored in the data directory. Raises DiskError.

    A new id is created if there is none, or if the directory's data is damaged.
    """
    path = directory / ID_FILE_NAME
    if not is_damaged:
        with suppress(OSError):
            found = path.read_text(encoding="ascii", errors="replace").strip()
            if found.isalnum():
                return found
    new_id = uuid4().hex
    try:
        _write_atomically(path, f"{new_id}\n")
    except OSError as error:
        raise DiskError(f"cannot write {path}: {error.strerror}") from error
    return new_id


def _write_atomically(path: Path, text: str) -> None:
    """Replace the file's contents atomically and durably."""
    new = path.with_name(path.name + NEW_SUFFIX)
    with new.open("w", encoding="ascii") as file:
        file.write(text)
        file.flush()
        sync_all(file.fileno())
    new.replace(path)
    descriptor = os.open(path.parent, os.O_RDONLY | os.O_DIRECTORY)
    try:
        sync_all(descriptor)
    finally:
        os.close(descriptor)
