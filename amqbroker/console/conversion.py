"""Encrypts, re-encrypts or decrypts a stopped node's data directory, and shows the progress.

In place, the files are replaced atomically (store/encryption/in_place.py). A copy is built as
`<destination>.converting` and renamed once it is durable, and the original is only read.
"""

import os
import shutil
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Final

from amqbroker import presence
from amqbroker.console.exits import EXIT_FAILED, fail
from amqbroker.console.progress import Progress
from amqbroker.text.formats import format_size

if TYPE_CHECKING:
    from amqbroker.store.disk import Disk
    from amqbroker.store.encryption.conversion import Conversion
    from amqbroker.store.encryption.keyring import Keyring

STAGING_SUFFIX: Final = ".converting"


def refuse_half_converted(data_dir: Path) -> None:
    """Exit if the directory cannot be read until its conversion is finished. Raises DiskError."""
    from amqbroker.store.encryption.in_place import is_half_converted
    from amqbroker.store.io.files import RealDisk

    if is_half_converted(RealDisk(data_dir)):
        fail(
            EXIT_FAILED,
            f"the conversion of {data_dir} is unfinished: repeat it, or start the broker",
        )


def convert_directory(path: Path, keyring: Keyring | None, new: Keyring | None) -> list[str]:
    """Convert a locked directory to the first key of `new`, and return the report."""
    from amqbroker.store.encryption.in_place import convert_in_place, settle
    from amqbroker.store.encryption.key_usage import bytes_by_key, stored_features
    from amqbroker.store.format.features import ENCRYPTION
    from amqbroker.store.io.files import RealDisk

    disk = RealDisk(path)
    settle(disk)
    stored_keys = list(bytes_by_key(disk)) if stored_features(disk) & ENCRYPTION else []
    if stored_keys == ([] if new is None else new.key_ids[:1]):
        lines = [f"{path}: {_form(new)}, nothing left to convert"]
    else:
        conversion = _conversion(disk, keyring, new)
        with _progress_bar(conversion) as progress:
            convert_in_place(disk, conversion, progress)
        lines = [f"{path}: {format_size(conversion.total_bytes)}, {_form(new)}"]
    lines += _convert_history(path, path, keyring, new)
    if foreign := _foreign_files(disk):
        lines.append(f"Not converted, so possibly in plaintext: {', '.join(foreign)}")
    if new is None:
        lines.append("Remove the key source from the configuration before you start the broker.")
    return lines


def convert_to(
    source: Path, target: Path, keyring: Keyring | None, new: Keyring | None
) -> list[str]:
    """Write a converted copy of a locked directory, and return the report."""
    from amqbroker.store.directory import SET_ASIDE_PREFIX
    from amqbroker.store.encryption.conversion import write_file
    from amqbroker.store.io.files import RealDisk

    refuse_half_converted(source)
    disk = RealDisk(source)
    with _staged_directory(target) as staging:
        conversion, copy = _conversion(disk, keyring, new), RealDisk(staging)
        for name in disk.list_names():
            if name in _files_without_data():
                write_file(copy, name, [disk.read(name)])
        with _progress_bar(conversion) as progress:
            for size in conversion.write_to(copy):
                progress(size)
        notes = _convert_history(source, staging, keyring, new)
    lines = [f"{target}: {format_size(conversion.total_bytes)}, {_form(new)}", *notes]
    if omitted := _foreign_files(disk):
        lines.append(f"Not copied: {', '.join(omitted)}")
    lines += [
        f"{source / name} may hold the only copy of messages: keep it."
        for name in omitted
        if name.startswith(SET_ASIDE_PREFIX)
    ]
    return [*lines, f"Start the broker on the copy, and then delete {source}."]


def _convert_history(
    source: Path, target: Path, keyring: Keyring | None, new: Keyring | None
) -> list[str]:
    """Convert the charts and events, and report the files that are unreadable."""
    from amqbroker.history.files import convert_history
    from amqbroker.store.disk import HISTORY_DIRECTORY
    from amqbroker.store.io.open_file import OsErrors

    with OsErrors(target / HISTORY_DIRECTORY, "convert"):
        unreadable = convert_history(source, target, keyring, new)
    return [f"Unreadable history, not converted: {', '.join(unreadable)}"] if unreadable else []


def _conversion(disk: Disk, keyring: Keyring | None, new: Keyring | None) -> Conversion:
    from amqbroker.store.encryption.conversion import Conversion
    from amqbroker.store.encryption.key_usage import stored_features
    from amqbroker.store.format.features import ENCRYPTION
    from amqbroker.store.format.records import SEED_BYTES

    old = keyring if stored_features(disk) & ENCRYPTION else None
    return Conversion(disk, old, new, os.urandom(SEED_BYTES))


def _form(keyring: Keyring | None) -> str:
    return "not encrypted" if keyring is None else f"encrypted with key {keyring.key_ids[0]}"


@contextmanager
def _progress_bar(conversion: Conversion) -> Iterator[Callable[[int], None]]:
    size = conversion.total_bytes
    with Progress("Converting", size, unit=format_size) as bar:
        yield bar.advance


def _files_without_data() -> tuple[str, ...]:
    """Return the names of the files that are the same with and without encryption."""
    from amqbroker.store.directory import BACKUP_NOTE_NAME, ID_FILE_NAME, REASON_NAME
    from amqbroker.store.disk import PLUGINS_FILE_NAME
    from amqbroker.store.recovery.salvage import NEEDS_REPAIR_NAME

    return ID_FILE_NAME, NEEDS_REPAIR_NAME, REASON_NAME, BACKUP_NOTE_NAME, PLUGINS_FILE_NAME


def _foreign_files(disk: Disk) -> list[str]:
    """Return the damaged, set-aside and unknown files, which may contain plaintext."""
    from amqbroker.store.directory import DAMAGED_SUFFIX, LOCK_NAME
    from amqbroker.store.format.mark import MARK_NEW_NAME
    from amqbroker.store.format.records import SNAPSHOT_NEW_NAME, journal_number
    from amqbroker.store.format.segment_file import SEGMENTS_DIRECTORY
    from amqbroker.store.recovery.inspect import KNOWN_NAMES

    known = (*KNOWN_NAMES, *_files_without_data(), LOCK_NAME, MARK_NEW_NAME, SNAPSHOT_NEW_NAME)
    names = [name for name in disk.list_names() if name not in known and not journal_number(name)]
    segments = disk.list_names(SEGMENTS_DIRECTORY)
    return names + [
        f"{SEGMENTS_DIRECTORY}/{name}" for name in segments if name.endswith(DAMAGED_SUFFIX)
    ]


def staging_path(target: Path) -> Path:
    return target.with_name(target.name + STAGING_SUFFIX)


@contextmanager
def _staged_directory(target: Path) -> Iterator[Path]:
    """Yield a new directory, which becomes `target` if the block succeeds and is removed if not."""
    from amqbroker.store.io.files import DirectoryLock, RealDisk
    from amqbroker.store.io.open_file import OsErrors

    staging = staging_path(target)
    with OsErrors(staging, "create"):
        if presence.exists(staging):
            # A killed run has left the directory, unless it is locked.
            DirectoryLock(staging).release()
            shutil.rmtree(staging)
        staging.mkdir(mode=0o700)
    lock = None
    try:
        lock = DirectoryLock(staging)
        yield staging
        parent = RealDisk(target.parent)
        parent.rename(staging.name, target.name)
        parent.sync_directory()
    finally:
        shutil.rmtree(staging, ignore_errors=True)
        if lock is not None:
            lock.release()
