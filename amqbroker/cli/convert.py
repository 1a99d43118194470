"""`amqbroker journal convert`: an encrypted or decrypted copy of a stopped node's data directory.

The copy is built as `<destination>.partial` and renamed once it is durable. The original is only
read, so an interruption cannot harm it.
"""

from __future__ import annotations

import os
import shutil
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING

import click

from amqbroker.cli.common import (
    EXIT_FAILED,
    EXIT_USAGE,
    data_dir_options,
    fail,
    find_data_dir,
    format_size,
    load_config,
)
from amqbroker.cli.output import printable

if TYPE_CHECKING:
    from amqbroker.config import Config
    from amqbroker.store.disk import Disk
    from amqbroker.store.keyring import Keyring


def load_keyring_or_exit(config: Config, data_dir: Path) -> Keyring | None:
    """Return the keys that `serve` would use, or None if encryption is off."""
    from amqbroker.server.keys import KeySourceError, load_keyring

    try:
        return load_keyring(config.encryption, data_dir)
    except KeySourceError as error:
        fail(EXIT_USAGE, str(error))


@click.command()
@data_dir_options
@click.option("--to", "destination", metavar="DIR", required=True, help="The directory to create.")
@click.option("--plain", is_flag=True, help="Decrypt the data instead of encrypting it.")
def convert(config_file: str | None, data_dir: str | None, destination: str, plain: bool) -> None:
    """Encrypt or decrypt a data directory, or retire old keys.

    Writes a copy that is encrypted with the first configured key, or not at all with --plain. The
    original is not changed. Start the broker on the copy, and then delete the original.
    """
    from amqbroker.errors import DiskError
    from amqbroker.store.directory import SET_ASIDE_PREFIX
    from amqbroker.store.files import DirectoryLock

    source, target = find_data_dir(config_file, data_dir), Path(destination).absolute()
    _check_paths(source, target)
    keyring = load_keyring_or_exit(load_config(config_file, {}), source)
    if keyring is None and not plain:
        fail(
            EXIT_USAGE,
            "no key is configured: set encryption.key_file, encryption.key_command or"
            " AMQBROKER_ENCRYPTION_KEYS, and pass the configuration file with --config",
        )
    try:
        lock = DirectoryLock(source)
        try:
            size, omitted = _convert(source, target, keyring, plain)
        finally:
            lock.release()
    except DiskError as error:
        fail(EXIT_FAILED, str(error))
    form = "not encrypted" if plain or not keyring else f"encrypted with key {keyring.key_ids[0]}"
    click.echo(printable(f"{target}: {format_size(size)}, {form}"))
    if omitted:
        click.echo(printable(f"Not copied: {', '.join(omitted)}"))
    for name in omitted:
        if name.startswith(SET_ASIDE_PREFIX):
            click.echo(printable(f"{source / name} may hold the only copy of messages: keep it."))
    click.echo(printable(f"Start the broker on the copy, and then delete {source}."))


def _check_paths(source: Path, target: Path) -> None:
    from amqbroker.store.records import journal_number

    try:
        names = os.listdir(source)
    except OSError as error:
        fail(EXIT_USAGE, f"cannot read {source}: {error.strerror}")
    if not any(map(journal_number, names)):
        fail(EXIT_USAGE, f"{source} is not a data directory: it has no journal file")
    if Path(os.path.realpath(target)).is_relative_to(os.path.realpath(source)):
        fail(EXIT_USAGE, f"{target} is inside the data directory {source}")
    if os.path.lexists(target):
        fail(EXIT_USAGE, f"{target} already exists, and a conversion never overwrites")


def _convert(
    source: Path, target: Path, keyring: Keyring | None, plain: bool
) -> tuple[int, list[str]]:
    """Write the copy. Return the size of the converted data, and the files that were omitted."""
    from amqbroker.store.conversion import Conversion
    from amqbroker.store.features import ENCRYPTION
    from amqbroker.store.files import RealDisk
    from amqbroker.store.key_usage import stored_features
    from amqbroker.store.records import SEED_BYTES

    disk = RealDisk(source)
    source_keyring = keyring if stored_features(disk) & ENCRYPTION else None
    with _staged_directory(target) as partial:
        conversion = Conversion(
            disk, source_keyring, None if plain else keyring, os.urandom(SEED_BYTES)
        )
        copy = RealDisk(partial)
        omitted = _copy_other_files(disk, copy)
        size = conversion.total_bytes
        with click.progressbar(length=size, label="Converting", file=sys.stderr) as progress:
            for done in conversion.write_to(copy):
                progress.update(done)
    return size, omitted


def _copy_other_files(source: Disk, target: Disk) -> list[str]:
    """Copy the files that hold no data. Return the damaged and unknown files, which are omitted.

    Such files may contain plaintext, so they must not end up in an encrypted directory.
    """
    from amqbroker.cli.rabbitmq.plugins import FILE_NAME as PLUGINS_FILE_NAME
    from amqbroker.store.conversion import write_file
    from amqbroker.store.directory import DAMAGED_SUFFIX, ID_FILE_NAME, LOCK_NAME, REASON_NAME
    from amqbroker.store.inspect import KNOWN_NAMES
    from amqbroker.store.mark import MARK_NEW_NAME
    from amqbroker.store.records import SNAPSHOT_NEW_NAME, journal_number
    from amqbroker.store.salvage import NEEDS_REPAIR_NAME
    from amqbroker.store.segments import SEGMENTS_DIRECTORY

    known = (*KNOWN_NAMES, LOCK_NAME, MARK_NEW_NAME, SNAPSHOT_NEW_NAME)
    omitted = []
    for name in source.list_names():
        if name in (ID_FILE_NAME, NEEDS_REPAIR_NAME, REASON_NAME, PLUGINS_FILE_NAME):
            write_file(target, name, [source.read(name)])
        elif name not in known and journal_number(name) is None:
            omitted.append(name)
    segments = source.list_names(SEGMENTS_DIRECTORY)
    return omitted + [
        f"{SEGMENTS_DIRECTORY}/{name}" for name in segments if name.endswith(DAMAGED_SUFFIX)
    ]


@contextmanager
def _staged_directory(target: Path) -> Iterator[Path]:
    """Yield a new directory, which becomes `target` if the block succeeds and is removed if not."""
    from amqbroker.errors import DiskError
    from amqbroker.store.backup import PARTIAL_SUFFIX
    from amqbroker.store.files import RealDisk

    partial = target.with_name(target.name + PARTIAL_SUFFIX)
    try:
        partial.mkdir(mode=0o700)
    except FileExistsError:
        raise DiskError(f"{partial} is left from an interrupted run: delete it first") from None
    except OSError as error:
        raise DiskError(f"cannot create {partial}: {error.strerror}") from None
    try:
        yield partial
        parent = RealDisk(target.parent)
        parent.rename(partial.name, target.name)
        parent.sync_directory()
    finally:
        shutil.rmtree(partial, ignore_errors=True)
