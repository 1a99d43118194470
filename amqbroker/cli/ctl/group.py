"""The `amqbroker ctl` command group, which manages a running broker.

Commands, arguments and columns are named as in rabbitmqctl, and command names can use hyphens
instead of underscores.
"""

from importlib import import_module
from typing import Final, override

import click

from amqbroker.cli.ctl.command import COMMANDS, ctl_command
from amqbroker.cli.ctl.sections import MODULES, SECTIONS
from amqbroker.cli.ctl.vhost_option import find_vhost_option
from amqbroker.cli.replacements import unsupported_message
from amqbroker.console.client import BrokerCommand, broker_options, remote_option
from amqbroker.console.help import SectionedGroup
from amqbroker.console.lazy_commands import LazyCommands
from amqbroker.console.output import output_options

_EXAMPLES: Final = """
\b
Examples:
  amqbroker ctl list_queues name messages consumers
  amqbroker ctl list_queues -p orders --json
  amqbroker ctl peek invoices --count 3
  amqbroker ctl close_all_connections "maintenance" --user worker
  amqbroker ctl --data-dir /srv/amqbroker status
"""


class CtlGroup(BrokerCommand, SectionedGroup):
    """The click group for `ctl`.

    It accepts hyphens in command names, and accepts --vhost before the command name.
    """

    @override
    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        """Look up a command, treating hyphens as underscores."""
        return super().get_command(ctx, cmd_name.replace("-", "_"))

    @override
    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """Resolve the command name, and forward the group's --vhost to the command."""
        message = unsupported_message(args[0])
        if message is not None and not ctx.resilient_parsing:
            ctx.fail(message)
        name, command, rest = super().resolve_command(ctx, args)
        vhost = ctx.params.get("vhost")
        return name, command, rest if vhost is None else ["--vhost", vhost, *rest]


def _load_commands(module: str) -> list[click.Command]:
    """Import a module's commands. Those without --vhost get a hidden one, to refuse it."""
    import_module(module)
    for command in COMMANDS:
        if find_vhost_option(command) is None:
            command.params.append(
                click.Option(["-p", "--vhost", "_vhost"], expose_value=False, hidden=True)
            )
    return COMMANDS


@click.group(
    cls=CtlGroup,
    commands=LazyCommands(_load_commands, source_of=MODULES),
    sections=SECTIONS,
    epilog=_EXAMPLES,
)
@broker_options
@remote_option
@output_options
@click.option("-p", "--vhost", help="Virtual host, for commands that take one.")
def ctl(vhost: str | None) -> None:
    """Inspect and manage a running broker.

    The commands follow rabbitmqctl. The broker is located by its data directory, or by --remote.
    Options can come before or after the command.

    Exit codes: 0 success, 64 usage error, 65 invalid data, 67 unknown user, 69 broker unreachable
    or request refused, 70 operation failed, 75 timeout.
    """


def _complete_command_name(
    context: click.Context, _option: click.Parameter, incomplete: str
) -> list[str]:
    """Complete a command name."""
    return [name for name in ctl.list_commands(context) if name.startswith(incomplete)]


@ctl_command("help")
@click.argument("command", required=False, shell_complete=_complete_command_name)
@click.pass_context
def help_(context: click.Context, command: str | None) -> None:
    """List the commands, or describe one."""
    show_help(context, command)


def show_help(context: click.Context, command: str | None) -> None:
    """Print the help for the parent group of `context`, or for one of its commands."""
    parent = context.parent
    assert parent is not None
    group = parent.command
    assert isinstance(group, click.Group)
    if command is None:
        click.echo(group.get_help(parent))
        return
    name, found, _ = group.resolve_command(parent, [command])
    assert found is not None
    click.echo(found.get_help(click.Context(found, parent, name)))
