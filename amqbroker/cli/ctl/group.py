"""`amqbroker ctl`: the commands of RabbitMQ's `rabbitmqctl`, for a broker that runs.

Commands, their arguments and the columns of lists have rabbitmqctl's names; hyphens do as well as
underscores. docs/CTL.md has the list. The commands themselves are in the modules beside this one.
"""

from __future__ import annotations

from typing import Final

import click

from amqbroker.cli.client import BrokerCommand, broker_options
from amqbroker.cli.control import (
    backup,
    environment,
    ping,
    reload_,
    set_log_level,
    status,
)
from amqbroker.cli.ctl.access import RULE_COMMANDS
from amqbroker.cli.ctl.cluster import CLUSTER_COMMANDS
from amqbroker.cli.ctl.definitions import DEFINITION_COMMANDS
from amqbroker.cli.ctl.health import HEALTH_COMMANDS
from amqbroker.cli.ctl.lists import LIST_COMMANDS, list_feature_flags
from amqbroker.cli.ctl.moves import MOVE_COMMANDS
from amqbroker.cli.ctl.node import NODE_COMMANDS
from amqbroker.cli.ctl.queues import QUEUE_COMMANDS
from amqbroker.cli.output import output_options
from amqbroker.cli.replacements import ELSEWHERE

_EXAMPLES: Final = """
\b
Examples:
  amqbroker ctl list_queues name messages consumers
  amqbroker ctl list_queues -p orders --json
  amqbroker ctl peek invoices --count 3
  amqbroker ctl close_all_connections "moving house" --user worker
  amqbroker ctl --data-dir /srv/amqbroker status
"""


class CtlGroup(BrokerCommand, click.Group):
    """A group whose commands are found with hyphens too, and all take a virtual host, in front of
    them as well."""

    def add_command(self, cmd: click.Command, name: str | None = None) -> None:
        """Add a command. If it needs no virtual host, it ignores the option."""
        if not any("--vhost" in each.opts for each in cmd.params):
            cmd.params.append(
                click.Option(["-p", "--vhost", "_vhost"], expose_value=False, hidden=True)
            )
        super().add_command(cmd, name)

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        """`list-queues` is `list_queues`."""
        return super().get_command(ctx, cmd_name.replace("-", "_"))

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """The command that is meant."""
        instead = ELSEWHERE.get(args[0].replace("-", "_"))
        if instead is not None and not ctx.resilient_parsing:
            ctx.fail(f"There is no '{args[0]}' here: {instead}.")
        name, command, rest = super().resolve_command(ctx, args)
        vhost = ctx.params.get("vhost")
        return name, command, rest if vhost is None else ["--vhost", vhost, *rest]


@click.group(cls=CtlGroup, epilog=_EXAMPLES)
@broker_options
@output_options
@click.option("-p", "--vhost", help="The virtual host, for commands that need one.")
def ctl(vhost: str | None) -> None:
    """Look into a running broker and change it, with the commands of rabbitmqctl.

    The broker is found by its data folder, as amqbroker status finds it. Options may stand before
    or behind a command. Exit codes: 0 done, 64 wrong use, 65 wrong data, 67 no such user, 69 no
    broker, or it refuses, 70 it went wrong, 75 it took too long.
    """


def _command_names(context: click.Context, _option: click.Parameter, incomplete: str) -> list[str]:
    """Commands that begin like this, for a shell."""
    return [name for name in ctl.list_commands(context) if name.startswith(incomplete)]


@click.command("help")
@broker_options
@output_options
@click.argument("command", required=False, shell_complete=_command_names)
@click.pass_context
def help_(context: click.Context, command: str | None) -> None:
    """List all commands, or describe a COMMAND, as its --help."""
    show_help(context, command)


def show_help(context: click.Context, command: str | None) -> None:
    """Print the help of the group that `context` is in, or of one of its commands."""
    above = context.parent
    assert above is not None
    group = above.command
    assert isinstance(group, click.Group)
    if command is None:
        click.echo(group.get_help(above))
        return
    name, found, _ = group.resolve_command(above, [command])
    assert found is not None
    click.echo(found.get_help(click.Context(found, above, name)))


for _command in (
    help_,
    status,
    backup,
    ping,
    environment,
    reload_,
    set_log_level,
    *HEALTH_COMMANDS,
    *LIST_COMMANDS,
    list_feature_flags,
    *QUEUE_COMMANDS,
    *MOVE_COMMANDS,
    *RULE_COMMANDS,
    *DEFINITION_COMMANDS,
    *CLUSTER_COMMANDS,
    *NODE_COMMANDS,
):
    ctl.add_command(_command)
