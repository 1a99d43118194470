"""`amqbroker journal convert`, which checks its options and then runs console/conversion.py."""

import os
from pathlib import Path

import click

from amqbroker.console.configuration import load_config, load_keyring_or_exit
from amqbroker.console.conversion import (
    convert_directory,
    convert_to,
    staging_path,
)
from amqbroker.console.data_dir import data_dir_options, find_data_dir
from amqbroker.console.exits import EXIT_FAILED, EXIT_USAGE, fail
from amqbroker.console.output import printable


@click.command()
@data_dir_options
@click.option("--in-place", is_flag=True, help="Convert the data directory itself.")
@click.option("--to", "destination", metavar="DIR", help="Create a converted copy instead.")
@click.option("--plain", is_flag=True, help="Decrypt the data instead of encrypting it.")
def convert(
    config_file: str | None,
    data_dir: str | None,
    in_place: bool,
    destination: str | None,
    plain: bool,
) -> None:
    """Encrypt or decrypt a data directory, or free it from old keys.

    Encrypts all data with the first configured key, or decrypts it with --plain. The broker must be
    stopped, and the disk needs room for a second copy of the data. The command is safe to interrupt
    and to repeat.
    """
    from amqbroker.errors import DiskError
    from amqbroker.store.io.files import DirectoryLock

    if in_place == (destination is not None):
        raise click.UsageError("use either --in-place or --to DIR")
    if destination == "-":
        raise click.UsageError("--to needs a directory, and cannot write to standard output")
    source = find_data_dir(config_file, data_dir)
    target = None if destination is None else Path(destination).absolute()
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
            if target is None:
                lines = convert_directory(source, keyring, None if plain else keyring)
            else:
                lines = convert_to(source, target, keyring, None if plain else keyring)
        finally:
            lock.release()
    except DiskError as error:
        fail(EXIT_FAILED, str(error))
    except KeyboardInterrupt:
        state = "no data is lost" if in_place else f"{source} is unchanged"
        fail(
            EXIT_FAILED,
            f"interrupted: {state}, but the conversion is unfinished. Repeat the command",
        )
    for line in lines:
        click.echo(printable(line))


def _check_paths(source: Path, target: Path | None) -> None:
    from amqbroker.store.format.records import journal_number

    try:
        owners = {
            (source / name).stat().st_uid for name in filter(journal_number, os.listdir(source))
        }
    except OSError as error:
        fail(EXIT_USAGE, f"cannot read {source}: {error.strerror}")
    if not owners:
        fail(EXIT_USAGE, f"{source} is not a data directory: it has no journal file")
    if target is None:
        if os.geteuid() not in owners:
            fail(
                EXIT_USAGE,
                f"the files in {source} belong to user {min(owners)}: run the command as that"
                " user, so that the broker can read the converted files",
            )
        return
    real_source = Path(os.path.realpath(source))
    if Path(os.path.realpath(target)).is_relative_to(real_source):
        fail(EXIT_USAGE, f"{target} is inside the data directory {source}")
    if os.path.lexists(target):
        fail(EXIT_USAGE, f"{target} already exists, and a conversion never overwrites")
    if real_source.is_relative_to(os.path.realpath(staging_path(target))):
        fail(EXIT_USAGE, f"{source} is the unfinished result of an earlier conversion")
