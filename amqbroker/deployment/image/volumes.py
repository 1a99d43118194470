"""Checks that the data directory is on the deployment's volume, and tells other commands of it."""

import os
from contextlib import suppress
from pathlib import Path

from amqbroker.config import ConfigError
from amqbroker.console.data_dir import configured_data_dir
from amqbroker.console.exits import EXIT_USAGE, fail
from amqbroker.deployment.image.container import (
    DATA_DIR,
    DEFAULT_DATA_DIR,
    Container,
    has_data,
    say,
)
from amqbroker.deployment.image.rabbitmq_data import named_directories


def link_data_dir(container: Container, data: Path) -> None:
    with suppress(OSError):
        container.link().unlink()
    try:
        container.link().symlink_to(data.absolute())
    except OSError:
        if data != container.data_dir():
            say(f"health checks and other commands need --data-dir {data}")


def configured_directory(container: Container, file: str | None) -> Path:
    """Return the file's `data_dir`, unless that would leave existing data behind."""
    data = container.data_dir()
    if file is None or not os.path.isfile(file) or container.environ.get(DATA_DIR):
        return data
    os.environ[DEFAULT_DATA_DIR] = str(data)
    try:
        configured = configured_data_dir(file, None).resolve()
    except ConfigError as error:
        fail(EXIT_USAGE, *map(str, error.problems))
    # A restart as another user must choose the same link.
    os.environ[DEFAULT_DATA_DIR] = container.environ.get(DEFAULT_DATA_DIR, "")
    if not has_data(data):
        return configured
    if not has_data(configured):
        say(
            f"data_dir in {file} is ignored, because {data} already has data: "
            f"stop the broker, and move the contents of that directory to {configured}"
        )
    elif not configured.samefile(data):
        fail(
            EXIT_USAGE,
            f"both {data} and {configured} (data_dir in {file}) have data: "
            f"set {DATA_DIR} to the directory that the broker must use",
        )
    return data


def check_volumes(container: Container, data: Path) -> None:
    """Exit if the deployment mounts a volume for its data, and the data would be elsewhere.

    A directory that the operator has named for amqbroker is not questioned.
    """
    if container.environ.get(DATA_DIR) or data != container.data_dir():
        return
    named = container.lasting_volumes(named_directories(container))
    volumes = named or container.lasting_volumes(container.data_places())
    if volumes and container.volume_of(data) not in volumes:
        target = volumes[0] if volumes[0] == container.own_dir else volumes[0] / "amqbroker"
        fail(
            EXIT_USAGE,
            f"the volume at {volumes[0]} is not used, because the data would be in {data}: move "
            f"any contents of that directory to {target}, and set {DATA_DIR}={target}",
        )
    for volume in volumes:
        if not data.is_relative_to(volume):
            say(f"the volume at {volume} is not used, because the data is in {data}")
