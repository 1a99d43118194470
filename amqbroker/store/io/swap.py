"""Replaces the contents of a data directory, which may be a mount point, and keeps the old ones.

The new files are staged in a subdirectory, and one rename commits the swap. After an interruption,
the next process that locks the directory finishes it. All functions need that lock.
"""

import shutil
import time
from pathlib import Path
from typing import Final

from amqbroker import presence
from amqbroker.store.directory import LOCK_NAME
from amqbroker.store.io.files import RealDisk

KEPT_PREFIX: Final = "restore.old"
STAGED: Final = ".restore.partial"
COMMITTED: Final = "restore.swap"


def stage(data: Path) -> Path:
    """Return an empty directory for the new files. Raises OSError."""
    discard(data)
    for name in ("", "old", "new"):
        (data / STAGED / name).mkdir(mode=0o700)
    return data / STAGED / "new"


def discard(data: Path) -> None:
    shutil.rmtree(data / STAGED, ignore_errors=True)


def commit(data: Path) -> None:
    """Decide on the swap, without moving a file that is in use. Raises OSError or DiskError."""
    _sync(data / STAGED / "new", data / STAGED)
    (data / STAGED).rename(data / COMMITTED)
    _sync(data)


def finish(data: Path) -> Path | None:
    """Carry out a committed swap. Return the place of the old files, if this call moved them."""
    old, new, kept = data / COMMITTED / "old", data / COMMITTED / "new", None
    if presence.exists(old):
        for path in list(data.iterdir()):
            if not path.name.startswith((KEPT_PREFIX, COMMITTED, LOCK_NAME, "lost+found")):
                path.rename(old / path.name)
        _sync(old, data)
        kept = _unused_place(data)
        old.rename(kept)
        _sync(old.parent, data)
    if presence.exists(new.parent):
        for path in list(new.glob("*")):
            path.rename(data / path.name)
        _sync(data)
        shutil.rmtree(new.parent)
        _sync(data)
    return kept


def _unused_place(data: Path) -> Path:
    at = time.time()
    while presence.exists(
        path := data / time.strftime(f"{KEPT_PREFIX}-%Y%m%dT%H%M%SZ", time.gmtime(at))
    ):
        at += 1
    return path


def _sync(*directories: Path) -> None:
    for directory in directories:
        RealDisk(directory).sync_directory()
