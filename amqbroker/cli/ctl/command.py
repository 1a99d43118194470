"""The decorator that declares a `ctl` command."""

from collections.abc import Callable
from functools import wraps
from typing import Any, Final

import click

from amqbroker.cli.ctl.dry_run import guard_change, with_plan_options
from amqbroker.cli.ctl.vhost_option import given_vhost, obeys_vhost
from amqbroker.console.client import broker_options, remote_option, select_remote
from amqbroker.console.output import output_options

# The commands of all modules that have been imported. group.py adds them to `ctl`.
COMMANDS: Final[list[click.Command]] = []


def ctl_command(name: str = "", **settings: Any) -> Callable[[Callable[..., None]], click.Command]:
    """Declare a `ctl` command, with the options that select a broker and an output format.

    `name` defaults to the name of the function, and `settings` are passed to `click.command`.
    """

    def declare(function: Callable[..., None]) -> click.Command:
        own_name = name or function.__name__

        @wraps(function)
        def run(**arguments: Any) -> None:
            context = click.get_current_context()
            given_vhost(context, lambda: obeys_vhost(context.command))
            select_remote()
            guard_change(own_name)
            function(**arguments)

        with_options = broker_options(
            remote_option(output_options(with_plan_options(own_name, run)))
        )
        command: click.Command = click.command(own_name, **settings)(with_options)
        COMMANDS.append(command)
        return command

    return declare
