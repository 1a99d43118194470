"""Inspects a data directory for `journal verify` and `restore`, with a progress bar."""

from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING

from amqbroker.console.progress import Progress
from amqbroker.store.format.records import journal_number
from amqbroker.store.format.segment_file import SEGMENTS_DIRECTORY
from amqbroker.store.io.files import RealDisk
from amqbroker.store.recovery.inspect import DirectoryReport, inspect_directory
from amqbroker.text.formats import format_size

if TYPE_CHECKING:
    from amqbroker.store.encryption.keyring import Keyring


def inspect_with_progress(directory: Path, keyring: Keyring | None) -> DirectoryReport:
    with Progress("Verifying", data_size(directory), unit=format_size) as bar:
        return inspect_directory(bar.counting(RealDisk(directory)), keyring)


def data_size(directory: Path) -> int:
    """Return the size of the journal and the segments, or 0 if it is unknown."""
    with suppress(OSError):
        journal = [path for path in directory.iterdir() if journal_number(path.name)]
        segments = directory.glob(f"{SEGMENTS_DIRECTORY}/*")
        return sum(path.stat().st_size for path in (*journal, *segments))
    return 0
