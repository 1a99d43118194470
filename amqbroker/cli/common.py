"""The parts that all commands share: exit codes, configuration, the data folder, sizes for
people."""

from __future__ import annotations

import json
import os
import sys
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Final, NoReturn, TextIO, TypeVar

import click

from amqbroker.cli.output import printable
from amqbroker.redaction import text_without_secrets

if TYPE_CHECKING:
    from amqbroker.config import Config, Problem

EXIT_FAILED: Final = 1
EXIT_USAGE: Final = 2

SYSTEM_DATA_DIR: Final = Path("/var/lib/amqbroker")

Command = TypeVar("Command", bound=Callable[..., None])


def folder_options(command: Command) -> Command:
    """Add the options that choose the data folder. Without them it is the one that the broker would
    take."""
    command = click.option(
        "--data-dir", metavar="DIR", help="The data folder; as for serve if it is left out."
    )(command)
    return click.option(
        "--config", "config_file", metavar="FILE", help="Take the data folder from this YAML file."
    )(command)


def json_option(command: Command) -> Command:
    """--json."""
    return click.option("--json", "as_json", is_flag=True, help="Print JSON, an object a line.")(
        command
    )


def fail(code: int, *lines: str) -> NoReturn:
    """End with these lines on standard error, without the passwords that may be in them."""
    for line in lines:
        click.echo(f"amqbroker: {text_without_secrets(line)}", err=True)
    sys.exit(code)


def standard_input(wanted: str) -> TextIO:
    """Standard input, which a shell or a service manager may have closed."""
    found: TextIO | None = sys.stdin
    if found is None:
        raise click.UsageError(f"standard input is closed: {wanted}")
    return found


def load_config(file: str | None, options: dict[str, object]) -> Config:
    """The configuration of a file, the environment and these options."""
    from amqbroker.config import ConfigError, remarks

    try:
        text = _read_text(file)
        config = _config_of(text, file, options)
        for remark in remarks(config, text, file or ""):
            click.echo(f"amqbroker: {remark}", err=True)
        return config
    except ConfigError as error:
        fail(EXIT_USAGE, *map(str, error.problems))


def read_config(file: str | None, options: dict[str, object]) -> Config:
    """The same; raises ConfigError for what is wrong."""
    return _config_of(_read_text(file), file, options)


def _config_of(text: str, file: str | None, options: dict[str, object]) -> Config:
    from amqbroker.config import ConfigError, load

    config = load(text, file or "", os.environ, options)
    problems = _tls_problems(config, text, file or "", options)
    if problems:
        raise ConfigError(problems)
    return config


def _read_text(file: str | None) -> str:
    from amqbroker.config import ConfigError, Problem, text_of

    if file is None:
        return ""
    try:
        return text_of(_read_file(file))
    except ValueError as error:
        raise ConfigError([Problem(file, str(error))]) from None


def _read_file(file: str) -> bytes:
    from amqbroker.config import ConfigError, Problem

    try:
        return Path(file).read_bytes()
    except OSError as error:
        text = f"cannot be read: {error.strerror}"
        raise ConfigError([Problem(file or "''", text)]) from None


def _tls_problems(
    config: Config, text: str, source: str, options: dict[str, object]
) -> list[Problem]:
    """The mistakes in the TLS files that the configuration names."""
    if not config.tls_listeners:
        return []
    from amqbroker.config import Problem, where_of
    from amqbroker.server.tls import TlsError, make_context

    try:
        make_context(config.tls)
    except TlsError as error:
        return [
            Problem(where_of(("tls", key), text, source, os.environ, options), f"tls.{key}: {what}")
            for key, what in error.problems
        ]
    return []


def find_data_dir(
    config_file: str | None, data_dir: str | None, wrong_use: int = EXIT_USAGE
) -> Path:
    """The data folder that the broker would take with these options; ends with the exit code
    `wrong_use` if they are no good."""
    if (plain := _plain_data_dir(config_file, data_dir)) is not None:
        return plain
    from amqbroker.config import ConfigError

    try:
        return configured_data_dir(config_file, data_dir)
    except ConfigError as error:
        fail(wrong_use, *map(str, error.problems))


def _plain_data_dir(config_file: str | None, data_dir: str | None) -> Path | None:
    """The data folder if it needs no configuration: the import of that takes a third of the time of
    a short command."""
    if data_dir:
        return None if data_dir.startswith("~") else Path(data_dir)
    if config_file is None and not os.environ.get("AMQBROKER_DATA_DIR"):
        return default_data_dir()
    return None


def configured_data_dir(config_file: str | None, data_dir: str | None) -> Path:
    """The same; raises ConfigError. Nothing else of the configuration is looked at."""
    from amqbroker.config import data_dir_of

    options: dict[str, object] = {"data_dir": data_dir} if data_dir else {}
    octets = b"" if data_dir or config_file is None else _read_file(config_file)
    found = data_dir_of(octets, config_file or "", os.environ, options)
    return Path(found) if found else default_data_dir()


def default_data_dir() -> Path:
    """The data folder if none is given: the system's folder if we may write to it, or the
    user's."""
    if os.access(SYSTEM_DATA_DIR, os.W_OK | os.X_OK):
        return SYSTEM_DATA_DIR
    state = os.environ.get("XDG_STATE_HOME", "")
    # The XDG specification has relative paths ignored.
    if Path(state).is_absolute():
        return Path(state) / "amqbroker"
    try:
        return Path.home() / ".local" / "state" / "amqbroker"
    except RuntimeError:
        text = "this user has no home folder: name a data folder with --data-dir"
        raise click.UsageError(text) from None


def print_json(kind: str, **fields: object) -> None:
    """One object, on a line of its own."""
    text = json.dumps({"kind": kind, **fields}, ensure_ascii=False, default=str)
    click.echo(printable(text))


def shown_size(size: int) -> str:
    """A size for people."""
    amount = float(size)
    for unit in ("bytes", "KiB", "MiB", "GiB"):
        if amount < 1024:
            return f"{size} bytes" if unit == "bytes" else f"{amount:.1f} {unit}"
        amount /= 1024
    return f"{amount:.1f} TiB"


def shown_count(count: int, what: str) -> str:
    """`1 message`, `2,000 messages`."""
    return f"{count:,} {what}{'' if count == 1 else 's'}"
