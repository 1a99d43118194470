"""Loads the configuration and the encryption keys for a command, and reports their problems."""

import logging
import os
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING

from amqbroker.console.exits import EXIT_USAGE, fail, report
from amqbroker.small_files import read_small_file

if TYPE_CHECKING:
    from amqbroker.config import Config


if TYPE_CHECKING:
    from amqbroker.config import Config
    from amqbroker.store.encryption.keyring import Keyring


if TYPE_CHECKING:
    from amqbroker.config import Config, Problem


def load_config(file: str | None, options: dict[str, object]) -> Config:
    """Load the configuration from `file`, the environment and `options`.

    Prints any warnings, and exits if the configuration is invalid.
    """
    from amqbroker.config import ConfigError, config_warnings

    try:
        text = _read_text(file)
        config = parse_config(text, file, options)
        for warning in config_warnings(config, text, file or ""):
            report(logging.WARNING, str(warning))
        return config
    except ConfigError as error:
        fail(EXIT_USAGE, *map(str, error.problems))


def read_config(file: str | None, options: dict[str, object]) -> Config:
    """Load the configuration without printing anything. Raises ConfigError."""
    return parse_config(_read_text(file), file, options)


def parse_config(text: str, file: str | None, options: dict[str, object]) -> Config:
    """Load a configuration from its text, and check its TLS files. Raises ConfigError."""
    from amqbroker.config import ConfigError, load

    config = load(text, file or "", os.environ, options)
    problems = _tls_problems(config, text, file or "", options)
    if problems:
        raise ConfigError(problems)
    return config


def _read_text(file: str | None) -> str:
    from amqbroker.config import ConfigError, Problem

    if file is None:
        return ""
    from amqbroker.config.yaml_tree import yaml_text

    try:
        return yaml_text(read_config_file(file))
    except ValueError as error:
        raise ConfigError([Problem(file, str(error))]) from None


def read_config_file(file: str) -> bytes:
    """Return the content of a configuration file. Raises ConfigError."""
    from amqbroker.config import ConfigError, Problem

    try:
        return read_small_file(file)
    except OSError as error:
        text = f"cannot be read: {error.strerror}"
        raise ConfigError([Problem(file or "''", text)]) from None


def _tls_problems(
    config: Config, text: str, source: str, options: dict[str, object]
) -> list[Problem]:
    """Return the problems with the configured TLS certificate and key files."""
    if not config.tls_listeners:
        return []
    from amqbroker.config import Problem, locate_setting
    from amqbroker.server.tls.certificates import TlsError, make_context

    try:
        make_context(config.tls)
    except TlsError as error:
        return [
            Problem(
                locate_setting(("tls", key), text, source, os.environ, options),
                f"tls.{key}: {problem}",
            )
            for key, problem in error.problems
        ]
    return []


def load_keyring_or_exit(config: Config, data_dir: Path) -> Keyring | None:
    """Return the keys that `serve` would use, or None if encryption is off."""
    from amqbroker.server.encryption.keys import KeySourceError, load_keyring

    try:
        return load_keyring(config.encryption, data_dir)
    except KeySourceError as error:
        fail(EXIT_USAGE, str(error))


# Builds the configuration from the options of `serve`, in place of a file. A container image passes
# one as the context's object. It raises ConfigError.
type SettingsReader = Callable[[dict[str, object]], Config]
