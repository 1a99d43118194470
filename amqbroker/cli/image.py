"""Runs a command of the image. The arguments are the root directory, the command, and its own."""

import os
import sys
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

import click

from amqbroker.cli import main
from amqbroker.console.exits import EXIT_USAGE, fail
from amqbroker.deployment.image.container import (
    ACCEPT,
    DATA_DIR,
    DEFAULT_DATA_DIR,
    Container,
    become_rabbitmq,
    has_data,
)


def check_join(container: Container, arguments: Sequence[str], *, is_start: bool) -> None:
    """Exit rather than serve alone after `join_cluster`, whose failure many scripts ignore."""
    marker = container.link().with_suffix(".join")
    if "join_cluster" in container.accepted_keys():
        return
    if "join_cluster" in arguments:
        with suppress(OSError):
            marker.touch()
    elif (is_start or "start_app" in arguments) and os.path.exists(marker):
        fail(
            EXIT_USAGE,
            "join_cluster has failed, so this broker would share no queue with the others: see "
            f"docs/CLUSTER.md, or run it alone with {ACCEPT}=join_cluster",
        )


def _serve_options(arguments: Sequence[str]) -> dict[str, Any]:
    try:
        return main.commands["serve"].make_context("amqbroker", list(arguments)).params
    except click.UsageError as error:
        fail(EXIT_USAGE, error.format_message())


def run(root: str, name: str, *arguments: str) -> None:
    """Run `amqbroker` on the container's data directory."""
    container = Container(Path(root), dict(os.environ))
    if name == "rabbitmq-server" or (name == "docker-entrypoint.sh" and not arguments):
        variable = "AMQBROKER_DEFAULT_LISTENERS"
        os.environ[variable] = os.environ.get(variable) or "0.0.0.0:5672"
    elif name.startswith("rabbitmq"):
        arguments = ("rabbitmqctl", *arguments)
    first = arguments[0] if arguments else "serve"
    is_query = not {"-h", "--help", "--version"}.isdisjoint(arguments)
    reader = None
    is_start = (first == "serve" or first.startswith("-")) and not is_query
    if container.replaces_rabbitmq and not is_query:
        check_join(container, arguments, is_start=is_start)
    if is_start:
        # Imported lazily, to keep health checks fast.
        from amqbroker.deployment.image.start import prepare_start

        if container.replaces_rabbitmq:
            # Scripts wait for RabbitMQ's lines on standard output.
            os.dup2(1, 2)
        data, reader = prepare_start(container, _serve_options(arguments[first == "serve" :]))
        # Sidecars and monitors find the broker by its process name.
        with suppress(OSError):
            Path("/proc/self/comm").write_text("amqbroker")
    else:
        data = container.running_data_dir()
        # Without CAP_DAC_OVERRIDE, root cannot reach the broker's control socket.
        closed = (at for at in (data, *data.parents) if not os.access(at, os.X_OK))
        if container.replaces_rabbitmq and os.getuid() == 0 and any(map(os.path.isdir, closed)):
            become_rabbitmq()
    os.environ[DEFAULT_DATA_DIR] = str(data)
    # No configuration file makes the broker start empty beside its data.
    if os.environ.get(DATA_DIR) or has_data(data):
        os.environ[DATA_DIR] = str(data)
    main(arguments, prog_name="amqbroker", obj=reader)


if __name__ == "__main__":
    run(*sys.argv[1:])
