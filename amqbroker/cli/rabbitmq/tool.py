"""The command `amqbroker rabbitmqctl`: it finds the command that is meant among those of all of
RabbitMQ's tools and of `amqbroker ctl`, and ends with RabbitMQ's exit codes."""

from __future__ import annotations

from difflib import get_close_matches
from typing import Any, Final, NoReturn

import click

from amqbroker.cli.client import (
    EXIT_DATA,
    EXIT_NO_USER,
    EXIT_SOFTWARE,
    EXIT_TIMEOUT,
    EXIT_UNAVAILABLE,
    EXIT_USAGE,
    BrokerError,
    broker_options,
    text_of,
)
from amqbroker.cli.ctl.group import ctl, show_help
from amqbroker.cli.rabbitmq.application import APPLICATION
from amqbroker.cli.rabbitmq.changes import CHANGES
from amqbroker.cli.rabbitmq.checks import CHECKS
from amqbroker.cli.rabbitmq.command import ToolError
from amqbroker.cli.rabbitmq.evaluation import EVALUATION
from amqbroker.cli.rabbitmq.lists import LISTS
from amqbroker.cli.rabbitmq.nodes import NODE_COMMANDS
from amqbroker.cli.rabbitmq.plugins import PLUGIN_COMMANDS
from amqbroker.cli.replacements import ELSEWHERE
from amqbroker.redaction import text_without_secrets

# By the code of a broker's error; any other is EXIT_UNAVAILABLE.
EXIT_CODES: Final = {
    "bad-data": EXIT_DATA,
    "no-such-user": EXIT_NO_USER,
    "failed": EXIT_SOFTWARE,
    "timeout": EXIT_TIMEOUT,
    "stopped": EXIT_USAGE,
}
IS_STOPPED: Final = (
    "Error: this command requires the 'rabbit' app to be running on the target node. Start it with "
    "'rabbitmqctl start_app'."
)
NO_VHOST: Final = "Virtual host '"
# A missing user and a missing virtual host have codes of their own, but not for these commands.
NO_CODE_FOR_USERS: Final = (
    *("clear_password", "clear_user_limits", "set_user_limits"),
    *("list_user_limits", "list_user_permissions", "list_user_topic_permissions"),
)
# A missing queue, or virtual host, has codes of its own for these.
NO_QUEUE: Final = {"delete_queue": EXIT_USAGE, "purge_queue": EXIT_DATA}
NO_CODE_FOR_VHOSTS: Final = ("set_permissions", "set_topic_permissions")


class ToolGroup(click.Group):
    """Options may stand anywhere, and what goes wrong is told as RabbitMQ's tools tell it."""

    def make_context(
        self,
        info_name: str | None,
        args: list[str],
        parent: click.Context | None = None,
        **extra: Any,
    ) -> click.Context:
        """Parse what stands around the command."""
        try:
            return super().make_context(info_name, args, parent, **extra)
        except click.UsageError as error:
            _end_wrong_use(error)

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Put the command first."""
        if args[:1] == ["--version"]:
            args = ["version"]
        place = self._place_of_command(args)
        if place >= len(args) and not {"-?", "-h", "--help"} & {*args}:
            _end(EXIT_USAGE, self.get_help(ctx))
        if place < len(args):
            args = [args[place], *args[:place], *args[place + 1 :]]
        return super().parse_args(ctx, args)

    def _place_of_command(self, args: list[str]) -> int:
        with_value = {
            name
            for command in self.commands.values()
            for each in command.params
            if isinstance(each, click.Option) and not each.is_flag
            for name in each.opts
        }
        place = 0
        while place < len(args) and args[place].startswith("-"):
            place += 2 if args[place] in with_value else 1
        return place

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        """RabbitMQ's, or else that of ctl."""
        name = cmd_name.replace("-", "_")
        return super().get_command(ctx, name) or ctl.get_command(ctx, name)

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """The command that is meant."""
        name = args[0]
        if self.get_command(ctx, name) is None:
            instead = ELSEWHERE.get(name.replace("-", "_"))
            if instead is not None:
                raise click.UsageError(f"There is no '{name}' here: {instead}.")
            close = get_close_matches(name, [*self.commands, *ctl.commands], 1)
            hint = f"\nDid you mean '{close[0]}'?" if close else ""
            raise click.UsageError(f"Command '{name}' not found.{hint}")
        return super().resolve_command(ctx, args)

    def invoke(self, ctx: click.Context) -> Any:
        """Carry out the command."""
        try:
            return super().invoke(ctx)
        except click.UsageError as error:
            _end_wrong_use(error)
        except ToolError as error:
            _end(error.exit_code, f"Error:\n{error.text}")
        except BrokerError as error:
            self._refuse(str(ctx.invoked_subcommand), error)

    def _refuse(self, command: str, error: BrokerError) -> None:
        if error.code == "not-found" and command in NO_QUEUE:
            _end(NO_QUEUE[command], f"Error:\n{error.text}")
        if error.text.startswith(NO_VHOST):
            code = EXIT_UNAVAILABLE if command in NO_CODE_FOR_VHOSTS else EXIT_DATA
            _end(code, error.text)
        code = EXIT_CODES.get(error.code, EXIT_UNAVAILABLE)
        if error.code == "stopped":
            _end(code, IS_STOPPED)
        if code == EXIT_NO_USER and command in NO_CODE_FOR_USERS:
            code = EXIT_UNAVAILABLE
        _end(code, f"Error:\n{error.text}")


def _end_wrong_use(error: click.UsageError) -> NoReturn:
    usage = "" if error.ctx is None else f"\n\n{error.ctx.get_usage()}"
    _end(EXIT_USAGE, f"Error (argument validation): {text_of(error)}{usage}")


def _end(exit_code: int, text: str) -> NoReturn:
    click.echo(text_without_secrets(text), err=True)
    raise click.exceptions.Exit(exit_code)


@click.group(
    cls=ToolGroup,
    context_settings={"help_option_names": ["-?", "-h", "--help"]},
)
def rabbitmqctl() -> None:
    """The tools of RabbitMQ, for scripts that call them and read what they print.

    Commands, options, output and exit codes are those of rabbitmqctl, rabbitmq-diagnostics,
    rabbitmq-plugins, rabbitmq-queues and rabbitmq-upgrade. What those do not have is as in
    amqbroker ctl. The broker is found by its data folder, as amqbroker ctl finds it; in a cluster
    --node names another one of its nodes.
    """


@click.command("help")
@broker_options
@click.argument("command", required=False)
@click.option("--list-commands", is_flag=True, help="List all commands, which is the default.")
@click.pass_context
def help_(context: click.Context, command: str | None, list_commands: bool) -> None:
    """List all commands, or describe a COMMAND, as its --help."""
    show_help(context, None if list_commands else command)


for _command in (
    *(help_, *CHANGES, *LISTS, *NODE_COMMANDS, *APPLICATION),
    *(*CHECKS, *PLUGIN_COMMANDS, *EVALUATION),
):
    rabbitmqctl.add_command(_command)
