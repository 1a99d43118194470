"""Prepares a broker's start: the order of the checks, and the process's own setup."""

import os
import signal
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

from amqbroker.console.configuration import SettingsReader
from amqbroker.console.exits import EXIT_USAGE, fail
from amqbroker.deployment.image.container import (
    ACCEPT,
    DATA_DIR,
    START_EMPTY,
    Container,
)
from amqbroker.deployment.image.ignored import (
    check_first_password,
    check_ignored_files,
    report_ignored_settings,
)
from amqbroker.deployment.image.ownership import check_writable, restart_as_rabbitmq
from amqbroker.deployment.image.rabbitmq_data import check_rabbitmq_data
from amqbroker.deployment.image.settings import read_settings
from amqbroker.deployment.image.volumes import (
    check_volumes,
    configured_directory,
    link_data_dir,
)
from amqbroker.server.encryption.keys import COMMAND_LOCK
from amqbroker.small_files import read_small_file
from amqbroker.text.decoding import decode_text


def prepare_start(
    container: Container, options: dict[str, Any]
) -> tuple[Path, SettingsReader | None]:
    """Return the data directory, and the source of the settings if they are RabbitMQ's, or exit.

    `options` are those of `amqbroker serve`.
    """
    signal.signal(signal.SIGCHLD, _reap_orphans)
    _reap_orphans()
    file, given = options["config_file"], options["data_dir"]
    data = Path(given).expanduser() if given else configured_directory(container, file)
    if container.replaces_rabbitmq:
        _read_secret_files(container)
        if os.getuid() == 0:
            restart_as_rabbitmq(container, data)
    if not given:
        check_volumes(container, data)
    check_rabbitmq_data(container, data)
    # A pipe may name another directory.
    if file is None or os.path.isfile(file):
        check_writable(data)
    # A second broker, such as one that tries a backup, must not divert the health checks.
    if not given and not container.environ.get(DATA_DIR):
        link_data_dir(container, data)
    # The broker would report these as unknown.
    os.environ.pop(ACCEPT, None)
    os.environ.pop(START_EMPTY, None)
    if file is None and container.replaces_rabbitmq:
        return data, partial(read_settings, container)
    if file is None:
        report_ignored_settings(container)
        check_ignored_files(container)
    check_first_password(container, file, data)
    return data, None


def _reap_orphans(*_signal: object) -> None:
    """Remove the zombies that PID 1 inherits, but never take the key command's exit status."""
    if COMMAND_LOCK.acquire(blocking=False):
        with suppress(ChildProcessError):
            while os.waitpid(-1, os.WNOHANG)[0]:
                pass
        COMMAND_LOCK.release()


def _read_secret_files(container: Container) -> None:
    """Replace each `_FILE` variable with the file's text, which perhaps only root can read."""
    names = ["RABBITMQ_DEFAULT_USER", "RABBITMQ_DEFAULT_PASS"]
    # Bitnami's variables may belong to an application, whose files this container lacks.
    bitnami = ("RABBITMQ_USERNAME", "RABBITMQ_PASSWORD")
    names += [
        x
        for x in bitnami
        if os.path.isfile(os.environ.get(f"{x}_FILE", "")) and not os.environ.get(x)
    ]
    for name in names:
        if file := os.environ.pop(f"{name}_FILE", ""):
            try:
                value = decode_text(read_small_file(file)).rstrip("\r\n")
                if not value:
                    raise ValueError(f"{file} is empty")
                if (os.environ.get(name) or value) != value:
                    raise ValueError(f"{name} has another value")
                os.environ[name] = container.environ[name] = value
            except (OSError, ValueError) as error:
                fail(EXIT_USAGE, f"{name}_FILE: {error}: correct the file, or set only {name}")
