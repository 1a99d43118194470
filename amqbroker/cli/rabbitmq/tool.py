"""The `amqbroker rabbitmqctl` command group.

It dispatches to the commands of all RabbitMQ tools, falls back to `amqbroker ctl`, and maps errors
to RabbitMQ's exit codes.
"""

from importlib import import_module
from typing import Any, Final, NoReturn, override

import click

from amqbroker.cli.ctl.group import ctl, show_help
from amqbroker.cli.rabbitmq.command import ToolError
from amqbroker.cli.replacements import unsupported_message
from amqbroker.console.client import (
    EXIT_DATA,
    EXIT_NO_USER,
    EXIT_SOFTWARE,
    EXIT_TIMEOUT,
    EXIT_UNAVAILABLE,
    EXIT_USAGE,
    BrokerError,
    broker_options,
    usage_error_text,
)
from amqbroker.console.help import SectionedGroup
from amqbroker.console.lazy_commands import LazyCommands
from amqbroker.text.redaction import text_without_secrets

# Each module, with the name of its commands. They are searched in turn, health checks first.
MODULES: Final = {
    "amqbroker.cli.rabbitmq.nodes": "NODE_COMMANDS",
    "amqbroker.cli.rabbitmq.checks": "CHECKS",
    "amqbroker.cli.rabbitmq.lists": "LISTS",
    "amqbroker.cli.rabbitmq.application": "APPLICATION_COMMANDS",
    "amqbroker.cli.rabbitmq.plugins": "PLUGIN_COMMANDS",
    "amqbroker.cli.rabbitmq.evaluation": "EVAL_COMMANDS",
    "amqbroker.cli.rabbitmq.links": "LINK_COMMANDS",
    "amqbroker.cli.rabbitmq.changes": "CHANGE_COMMANDS",
}
# Exit code for each broker error code. The default is EXIT_UNAVAILABLE.
EXIT_CODES: Final = {
    "bad-data": EXIT_DATA,
    "no-such-user": EXIT_NO_USER,
    "failed": EXIT_SOFTWARE,
    "timeout": EXIT_TIMEOUT,
    "stopped": EXIT_USAGE,
}
APP_STOPPED_TEXT: Final = (
    "Error: this command requires the 'rabbit' app to be running on the target node. Start it with "
    "'rabbitmqctl start_app'."
)
UNKNOWN_VHOST_PREFIX: Final = "Virtual host '"
# Commands that exit with EXIT_UNAVAILABLE for an unknown user, instead of EXIT_NO_USER, as in
# RabbitMQ.
COMMANDS_WITHOUT_USER_EXIT_CODE: Final = (
    *("clear_password", "clear_user_limits", "set_user_limits"),
    *("list_user_limits", "list_user_permissions", "list_user_topic_permissions"),
)
# Maps a command name to its exit code when the queue or virtual host does not exist.
NOT_FOUND_EXIT_CODES: Final = {"delete_queue": EXIT_USAGE, "purge_queue": EXIT_DATA}
# Commands that exit with EXIT_UNAVAILABLE for an unknown virtual host, instead of EXIT_DATA.
COMMANDS_WITHOUT_VHOST_EXIT_CODE: Final = ("set_permissions", "set_topic_permissions")


class ToolGroup(SectionedGroup):
    """A group that accepts options in any position and reports errors as RabbitMQ's tools do."""

    @override
    def make_context(
        self,
        info_name: str | None,
        args: list[str],
        parent: click.Context | None = None,
        **extra: Any,
    ) -> click.Context:
        try:
            return super().make_context(info_name, args, parent, **extra)
        except click.UsageError as error:
            _exit_with_usage(error)

    @override
    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Move the command name in front of the options."""
        index = self._command_index(args)
        if "--version" in args[:index]:
            args, index = ["version"], 0
        if index >= len(args) and not {"-?", "-h", "--help"} & {*args}:
            _exit(EXIT_USAGE, self.get_help(ctx))
        if index < len(args):
            args = [args[index], *args[:index], *args[index + 1 :]]
        return super().parse_args(ctx, args)

    def _command_index(self, args: list[str]) -> int:
        index = 0
        while index < len(args) and args[index].startswith("-"):
            index += 2 if self._takes_value(args[index]) else 1
        return index

    def _takes_value(self, word: str) -> bool:
        """Return whether an option has a value. All commands agree, so the first one decides."""
        for command in self.commands.values():
            for each in command.params:
                if isinstance(each, click.Option) and word in each.opts:
                    return not each.is_flag
        return False

    @override
    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        """Look up a RabbitMQ command, falling back to the `ctl` command of that name."""
        name = cmd_name.replace("-", "_")
        return super().get_command(ctx, name) or ctl.get_command(ctx, name)

    @override
    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """Resolve the command name, suggesting an alternative if it is unknown."""
        name = args[0]
        if self.get_command(ctx, name) is None:
            message = unsupported_message(name)
            if message is not None:
                raise click.UsageError(message)
            from difflib import get_close_matches

            close = get_close_matches(name, [*self.commands, *ctl.commands], 1)
            hint = f"\nDid you mean '{close[0]}'?" if close else ""
            raise click.UsageError(f"Command '{name}' not found.{hint}")
        return super().resolve_command(ctx, args)

    @override
    def invoke(self, ctx: click.Context) -> Any:
        try:
            return super().invoke(ctx)
        except click.UsageError as error:
            _exit_with_usage(error)
        except ToolError as error:
            _exit(error.exit_code, f"Error:\n{error.text}")
        except BrokerError as error:
            self._exit_with_error(str(ctx.invoked_subcommand), error)

    def _exit_with_error(self, command: str, error: BrokerError) -> None:
        if error.code == "not-found" and command in NOT_FOUND_EXIT_CODES:
            _exit(NOT_FOUND_EXIT_CODES[command], f"Error:\n{error.text}")
        if error.text.startswith(UNKNOWN_VHOST_PREFIX):
            code = EXIT_UNAVAILABLE if command in COMMANDS_WITHOUT_VHOST_EXIT_CODE else EXIT_DATA
            _exit(code, error.text)
        code = EXIT_CODES.get(error.code, EXIT_UNAVAILABLE)
        if error.code == "stopped":
            _exit(code, APP_STOPPED_TEXT)
        if code == EXIT_NO_USER and command in COMMANDS_WITHOUT_USER_EXIT_CODE:
            code = EXIT_UNAVAILABLE
        _exit(code, f"Error:\n{error.text}")


def _exit_with_usage(error: click.UsageError) -> NoReturn:
    usage = "" if error.ctx is None else f"\n\n{error.ctx.get_usage()}"
    _exit(EXIT_USAGE, f"Error (argument validation): {usage_error_text(error)}{usage}")


def _exit(exit_code: int, text: str) -> NoReturn:
    click.echo(text_without_secrets(text), err=True)
    raise click.exceptions.Exit(exit_code)


@click.group(
    cls=ToolGroup,
    commands=LazyCommands(lambda module: getattr(import_module(module), MODULES[module]), MODULES),
    context_settings={"help_option_names": ["-?", "-h", "--help"]},
)
def rabbitmqctl() -> None:
    """Stand in for RabbitMQ's command-line tools.

    For scripts that call rabbitmqctl, rabbitmq-diagnostics, rabbitmq-plugins, rabbitmq-queues or
    rabbitmq-upgrade: commands, options, output and exit codes match those tools. The other commands
    of amqbroker ctl work too. The broker is located by its data directory; in a cluster, --node
    selects another node.
    """


@rabbitmqctl.command("help")
@broker_options
@click.argument("command", required=False)
@click.option("--list-commands", is_flag=True, help="List all commands (the default).")
@click.pass_context
def help_(context: click.Context, command: str | None, list_commands: bool) -> None:
    """List the commands, or describe one."""
    show_help(context, None if list_commands else command)
