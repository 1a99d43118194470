"""Finds, damages and checks the files of a data directory."""

import shutil
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final

from amqbroker.store.encryption.keyring import Keyring
from amqbroker.store.io.files import RealDisk
from amqbroker.store.recovery.inspect import inspect_directory, stored_messages
from interop.failures.disks import cases

BLOCK_BYTES: Final = 4096
_JOURNAL_FILES: Final = "journal-" + "[0-9]" * 12
_FIXED_NAMES: Final = {
    cases.MARK: "journal.last",
    cases.SNAPSHOT: "definitions",
    cases.SNAPSHOT_COPY: "definitions.copy",
    cases.NODE_ID: "node.id",
}


def find_file(directory: Path, kind: str) -> Path | None:
    """Return the file of a kind other than a segment, or None if there is none."""
    if kind in _FIXED_NAMES:
        path = directory / _FIXED_NAMES[kind]
        return path if path.exists() else None
    journals = sorted(directory.glob(_JOURNAL_FILES))
    if not journals:
        return None
    # Compaction may have left fewer than three files.
    return journals[(0, len(journals) // 2, -1)[cases.JOURNALS.index(kind)]]


def find_segment(
    directory: Path, keyring: Keyring | None, is_wanted: Callable[[bytes], bool]
) -> Path | None:
    """Return a segment that holds a message with a wanted body, or None if there is none."""
    disk = RealDisk(directory)
    recovered = inspect_directory(disk, keyring).recovered
    if recovered is not None:
        for queue_id in recovered.segments:
            for stored in stored_messages(disk, recovered, queue_id):
                if stored.file and is_wanted(bytes(stored.message.body)):
                    return directory / stored.file
    return None


def damage(path: Path, fault: str) -> None:
    """Damage the middle of a file's data, which excludes the padding of a journal file."""
    if fault == cases.DELETE:
        path.unlink()
        return
    with path.open("r+b") as file:
        data = file.read()
        middle = len(data.rstrip(b"\0")) // 2
        if fault == cases.FLIP:
            file.seek(middle)
            file.write(bytes([data[middle] ^ 1]))
        elif fault == cases.ZERO:
            start = file.seek(middle - middle % BLOCK_BYTES)
            file.write(bytes(min(BLOCK_BYTES, len(data) - start)))
        else:
            file.truncate(middle)


def contents(path: Path) -> bytes | None:
    """Return a file's contents, or None if it does not exist."""
    with suppress(FileNotFoundError):
        return path.read_bytes()
    return None


def is_permanent(kind: str) -> bool:
    """Return whether a repair must restore this kind of file under the same name."""
    return kind in _FIXED_NAMES


def problems(directory: Path, keyring: Keyring | None) -> list[str]:
    """Return the damage that `amqbroker journal verify` reports."""
    report = inspect_directory(RealDisk(directory), keyring)
    found = [f"{each.file}: {each.description}" for each in report.problems]
    return [*found, report.refusal] if report.refusal else found


def empty(directory: Path) -> None:
    for path in directory.iterdir():
        if path.is_dir():
            shutil.rmtree(path)
        else:
            path.unlink()


def copy(source: Path, target: Path) -> None:
    """Replace the contents of `target` with those of `source`."""
    target.mkdir(exist_ok=True)
    empty(target)
    ignored = shutil.ignore_patterns("control.sock", "reserve*")
    shutil.copytree(source, target, ignore=ignored, dirs_exist_ok=True)


def lose_tail(earlier: Path, directory: Path) -> None:
    """Undo all writes since the copy `earlier` was made, except for those to segments."""
    for path in directory.glob(_JOURNAL_FILES):
        path.unlink()
    shutil.copytree(earlier, directory, ignore=shutil.ignore_patterns("queues"), dirs_exist_ok=True)
