"""Turns a backup into the archive that `amqbroker backup -` writes.

The broker makes the backup inside its data directory. That is the one place which it can certainly
write, which this command can see, and where the backup consists of hard links.
"""

import fcntl
import os
import shutil
import signal
import tarfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from gzip import GzipFile
from pathlib import Path
from typing import BinaryIO, Final
from uuid import uuid4

from amqbroker import presence
from amqbroker.console.exits import interrupted_by
from amqbroker.console.progress import Progress
from amqbroker.store.format.records import journal_number
from amqbroker.store.io.backup import LOCK_SUFFIX, TEMPORARY_PREFIX
from amqbroker.text.formats import format_size

TOP_DIRECTORY: Final = "backup"
# Higher levels would make compression slower than most disks and networks.
COMPRESSION_LEVEL: Final = 1


@contextmanager
def temporary_backup(data_dir: Path) -> Iterator[Path]:
    """Yield the path for a backup, which is deleted even if a signal ends the command.

    After SIGKILL, the broker deletes it, because its lock is free.
    """
    directory = data_dir / f"{TEMPORARY_PREFIX}{uuid4().hex}"
    lock = directory.with_suffix(LOCK_SUFFIX)
    with interrupted_by(signal.SIGTERM, signal.SIGHUP), ExitStack() as cleanup:
        # A backup must succeed even if the disk is too full for the lock.
        with suppress(OSError), ExitStack() as locking:
            file = locking.enter_context(lock.open("xb"))
            locking.callback(lock.unlink, missing_ok=True)
            fcntl.flock(file, fcntl.LOCK_EX)
            # The broker may run as another user.
            os.fchmod(file.fileno(), 0o644)
            cleanup.push(locking.pop_all())
        cleanup.callback(shutil.rmtree, directory, ignore_errors=True)
        yield directory


def write_archive(directory: Path, file_count: int, output: BinaryIO) -> None:
    """Write a backup of `file_count` files as a compressed tar archive. Raises OSError."""
    # The journal files come last. If the archive is cut off, `journal.last` then shows the loss.
    paths = sorted(directory.rglob("*"), key=lambda path: (journal_number(path.name) or 0, path))
    if (found := sum(presence.is_file(path) for path in paths)) != file_count:
        raise OSError(f"only {found} of the {file_count} files in {directory} can be read")
    size = sum(path.stat().st_size for path in paths if presence.is_file(path))
    with (
        Progress("Archiving", size, unit=format_size) as bar,
        GzipFile("", "wb", COMPRESSION_LEVEL, output) as compressed,
        tarfile.open(fileobj=bar.counting(compressed), mode="w|") as archive,
    ):
        for path in (directory, *paths):
            archive.add(path, Path(TOP_DIRECTORY, path.relative_to(directory)), recursive=False)
    output.flush()
