"""Finds the data directory that a command works on, as `serve` would."""

import os
from collections.abc import Callable
from pathlib import Path
from typing import Final

import click

from amqbroker.console.exits import EXIT_USAGE, fail

SYSTEM_DATA_DIR: Final = Path("/var/lib/amqbroker")


def data_dir_options[Command: Callable[..., None]](command: Command) -> Command:
    """Add --data-dir and --config, which select the data directory."""
    command = click.option(
        "--data-dir", metavar="DIR", help="The data directory (default: same as serve)."
    )(command)
    return click.option(
        "--config",
        "config_file",
        metavar="FILE",
        help="Read the data directory's path from this configuration file.",
    )(command)


def find_data_dir(
    config_file: str | None, data_dir: str | None, exit_code: int = EXIT_USAGE
) -> Path:
    """Return the data directory that `serve` would use, or exit on a configuration error."""
    if (plain := _data_dir_fast_path(config_file, data_dir)) is not None:
        return plain
    from amqbroker.config import ConfigError

    try:
        return configured_data_dir(config_file, data_dir)
    except ConfigError as error:
        fail(exit_code, *map(str, error.problems))


def _data_dir_fast_path(config_file: str | None, data_dir: str | None) -> Path | None:
    """Return the data directory, or None if it cannot be found without loading the configuration.

    Importing the config package takes a third of the run time of a short command.
    """
    if not data_dir and config_file is not None:
        return None
    if chosen := data_dir or os.environ.get("AMQBROKER_DATA_DIR"):
        return None if chosen.startswith("~") else Path(chosen)
    return default_data_dir()


def configured_data_dir(config_file: str | None, data_dir: str | None) -> Path:
    """Return the configured data directory, ignoring all other settings. Raises ConfigError."""
    from amqbroker.config import configured_data_dir as resolve
    from amqbroker.console.configuration import read_config_file

    options: dict[str, object] = {"data_dir": data_dir} if data_dir else {}
    content = b"" if data_dir or config_file is None else read_config_file(config_file)
    found = resolve(content, config_file or "", os.environ, options)
    return Path(found) if found else default_data_dir()


def default_data_dir() -> Path:
    """Return the directory for an empty `data_dir`: the environment's default, else the
    system-wide directory if it is writable, and a per-user one otherwise.
    """
    if chosen := os.environ.get("AMQBROKER_DEFAULT_DATA_DIR"):
        return Path(os.path.expanduser(chosen))
    if os.access(SYSTEM_DATA_DIR, os.W_OK | os.X_OK):
        return SYSTEM_DATA_DIR
    state = os.environ.get("XDG_STATE_HOME", "")
    # The XDG specification requires relative paths to be ignored.
    if Path(state).is_absolute():
        return Path(state) / "amqbroker"
    try:
        return Path.home() / ".local" / "state" / "amqbroker"
    except RuntimeError:
        text = "this user has no home directory: specify a data directory with --data-dir"
        raise click.UsageError(text) from None
