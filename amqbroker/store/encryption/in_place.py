"""Replaces the files of a data directory with their converted copies, atomically.

1. Each copy is written and synced beside its original, with the suffix `.converted`.
2. The mark (`journal.last`) is replaced by one with the CONVERTING flag. This commits the
   conversion. No release recovers a directory with that mark, so none can see a mix of both forms.
3. Each copy is renamed over its original. The mark comes last, which ends the conversion.

After an interruption, `settle` deletes the copies or repeats step 3, depending on the mark. Only
steps 1 and 2 need free space.
"""

from collections.abc import Callable
from contextlib import suppress
from typing import Final

from amqbroker.errors import DiskError
from amqbroker.store.directory import write_mark
from amqbroker.store.disk import Disk
from amqbroker.store.encryption.conversion import Conversion
from amqbroker.store.format.features import CONVERTING
from amqbroker.store.format.mark import MARK_NAME, MARK_NEW_NAME, Mark
from amqbroker.store.format.records import SNAPSHOT_NEW_NAME
from amqbroker.store.format.segment_file import SEGMENT_SUFFIX, SEGMENTS_DIRECTORY

CONVERTED_SUFFIX: Final = ".converted"
_COMMIT_MARK: Final = Mark(0, 0, 0, CONVERTING)


def convert_in_place(disk: Disk, conversion: Conversion, progress: Callable[[int], None]) -> None:
    """Apply a conversion to its own source, which must be locked and settled. Raises DiskError."""
    try:
        # The end of an earlier conversion must be durable before new copies appear.
        _sync(disk)
        for size in conversion.write_to(disk, CONVERTED_SUFFIX):
            progress(size)
        _delete_crash_leftovers(disk)
        write_mark(disk, _COMMIT_MARK)
    except BaseException:
        # Free the space now if possible. Otherwise the next `settle` does.
        with suppress(DiskError):
            settle(disk)
        raise
    settle(disk)


def is_half_converted(disk: Disk) -> bool:
    """Return whether a conversion is committed but unfinished, so that only `settle` can help."""
    names = disk.list_names()
    return (
        MARK_NAME + CONVERTED_SUFFIX in names
        and MARK_NAME in names
        and disk.read(MARK_NAME) == _COMMIT_MARK.encode()
    )


def settle(disk: Disk) -> None:
    """Finish or undo an interrupted conversion, if any. The directory must be locked."""
    copies = [name for name in _all_names(disk) if name.endswith(CONVERTED_SUFFIX)]
    if not copies:
        return
    if not is_half_converted(disk):
        if MARK_NEW_NAME in disk.list_names():
            disk.delete(MARK_NEW_NAME)
        for name in copies:
            disk.delete(name)
        return
    # The commit must be durable before any original is replaced.
    disk.sync_directory()
    for name in copies:
        if name != MARK_NAME + CONVERTED_SUFFIX:
            disk.rename(name, name.removesuffix(CONVERTED_SUFFIX))
    _sync(disk)
    disk.rename(MARK_NAME + CONVERTED_SUFFIX, MARK_NAME)
    disk.sync_directory()


def _delete_crash_leftovers(disk: Disk) -> None:
    """Delete the data files that have no copy, because recovery ignores them."""
    names = _all_names(disk)
    existing = set(names)
    for name in names:
        has_data = name == SNAPSHOT_NEW_NAME or (
            name.startswith(f"{SEGMENTS_DIRECTORY}/") and name.endswith(SEGMENT_SUFFIX)
        )
        if has_data and name + CONVERTED_SUFFIX not in existing:
            disk.delete(name)
    _sync(disk)


def _all_names(disk: Disk) -> list[str]:
    segments = [f"{SEGMENTS_DIRECTORY}/{name}" for name in disk.list_names(SEGMENTS_DIRECTORY)]
    return disk.list_names() + segments


def _sync(disk: Disk) -> None:
    disk.make_directory(SEGMENTS_DIRECTORY)
    disk.sync_directory(SEGMENTS_DIRECTORY)
    disk.sync_directory()
