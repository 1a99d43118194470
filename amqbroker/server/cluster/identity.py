"""The id of a node's disk, in a file of its own beside the data.

A backup does not have it, so a folder that was restored is another node. Nor may a folder go on as
the node that it was if a start found damage in it: others count on what that node had.
"""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path
from typing import Final
from uuid import uuid4

from amqbroker.errors import DiskError
from amqbroker.store.open_file import sync_all

ID_NAME: Final = "node.id"
NEW_SUFFIX: Final = ".new"


def node_id(folder: Path, *, is_damaged: bool) -> str:
    """The id of this data folder, a new one if it has none or must not keep it. Raises
    DiskError."""
    path = folder / ID_NAME
    if not is_damaged:
        with suppress(OSError):
            found = path.read_text(encoding="ascii", errors="replace").strip()
            if found.isalnum():
                return found
    made = uuid4().hex
    try:
        _replace(path, f"{made}\n")
    except OSError as error:
        raise DiskError(f"cannot write {path}: {error.strerror}") from error
    return made


def _replace(path: Path, text: str) -> None:
    """Return once the file has this text, whatever happens next."""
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
