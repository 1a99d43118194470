"""Commands of `amqbroker ctl` that list what the broker has, in columns of one's choice."""

from __future__ import annotations

from typing import Final

import click

from amqbroker.cli.client import ask_rows, broker_options, suggestions
from amqbroker.cli.output import output_options, show_rows
from amqbroker.management.down_queues import DOWN, FIGURES, reason

Row = list[object]


def vhost_names(context: click.Context, _option: click.Parameter, incomplete: str) -> list[str]:
    """Virtual hosts that begin like this, for a shell."""
    return suggestions(context, "list_vhosts", "name", incomplete)


def queue_names(context: click.Context, _option: click.Parameter, incomplete: str) -> list[str]:
    """Queues of the virtual host that was given."""
    vhost = context.params.get("vhost") or "/"
    return suggestions(context, "list_queues", "name", incomplete, vhost=vhost)


vhost_option = click.option(
    "-p",
    "--vhost",
    shell_complete=vhost_names,
    default="/",
    show_default=True,
    help="The virtual host.",
)


def _names(_context: click.Context, _option: click.Parameter, given: tuple[str, ...]) -> list[str]:
    """Columns, between spaces or commas."""
    return [name for word in given for name in word.replace(",", " ").split()]


columns_argument = click.argument("columns", metavar="[COLUMN]...", nargs=-1, callback=_names)


def _vhost_list(name: str, what: str) -> click.Command:
    """A command that lists things of one virtual host, or of all."""

    @click.command(name, help=f"List {what} of a virtual host, in columns of your choice.")
    @broker_options
    @output_options
    @vhost_option
    @click.option("--all-vhosts", is_flag=True, help="List those of all virtual hosts.")
    @columns_argument
    def command(vhost: str, all_vhosts: bool, columns: list[str]) -> None:
        show_rows(*ask_rows(name, columns=columns, vhost="" if all_vhosts else vhost))

    return command


def ask_queues(columns: list[str], vhost: str) -> tuple[list[str], list[Row]]:
    """The columns and the rows of queues. Figures of those that are down are None, and standard
    error says where their messages are."""
    wanted = columns or ["name", "messages"]
    _, rows = ask_rows("list_queues", columns=[*wanted, "state", "leader"], vhost=vhost)
    down: dict[str, int] = {}
    for row in rows:
        leader, state = str(row.pop()), row.pop()
        if state == DOWN:
            down[leader] = down.get(leader, 0) + 1
            row[:] = [
                None if name in FIGURES else value for name, value in zip(wanted, row, strict=True)
            ]
    for node, count in down.items():
        click.echo(reason(count, node), err=True)
    return wanted, rows


@click.command("list_queues")
@broker_options
@output_options
@vhost_option
@click.option("--all-vhosts", is_flag=True, help="List those of all virtual hosts.")
@click.option("--online", is_flag=True, help="Those of nodes that run: all of them.")
@click.option("--offline", is_flag=True, help="Those of nodes that do not run: none.")
@click.option("--local", is_flag=True, help="Those of this node: all of them.")
@columns_argument
def list_queues(
    vhost: str, all_vhosts: bool, online: bool, offline: bool, local: bool, columns: list[str]
) -> None:
    """List the queues of a virtual host, in columns of your choice."""
    names, rows = ask_queues(columns, "" if all_vhosts else vhost)
    show_rows(names, [] if offline and not (online or local) else rows)


def _node_list(name: str, what: str) -> click.Command:
    """A command that lists things of the whole broker, or of one virtual host."""

    @click.command(name, help=f"List {what}, in columns of your choice.")
    @broker_options
    @output_options
    @click.option(
        "-p", "--vhost", shell_complete=vhost_names, default="", help="Only this virtual host's."
    )
    @click.option("--global", "everywhere", is_flag=True, help="All, which is the default.")
    @columns_argument
    def command(vhost: str, everywhere: bool, columns: list[str]) -> None:
        show_rows(*ask_rows(name, columns=columns, vhost="" if everywhere else vhost))

    return command


@click.command("list_user_limits")
@broker_options
@output_options
@click.option("--user", default="", help="Only those of this user.")
@click.option("--global", "everywhere", is_flag=True, help="All, which is the default.")
def list_user_limits(user: str, everywhere: bool) -> None:
    """List the limits of users."""
    columns, rows = ask_rows("list_user_limits", user="" if everywhere else user)
    show_rows(columns, rows)


# Not for a report: it is the same for every broker of a version.
list_feature_flags = _node_list("list_feature_flags", "RabbitMQ's feature flags")

LIST_COMMANDS: Final = (
    list_queues,
    _vhost_list("list_exchanges", "the exchanges"),
    _vhost_list("list_bindings", "the bindings"),
    _vhost_list("list_consumers", "the consumers"),
    _node_list("list_connections", "connections"),
    _node_list("list_channels", "channels"),
    _node_list("list_users", "users"),
    _node_list("list_vhosts", "virtual hosts"),
    _vhost_list("list_permissions", "the permissions"),
    _vhost_list("list_topic_permissions", "the topic permissions"),
    list_user_limits,
    _node_list("list_vhost_limits", "the limits of virtual hosts"),
    _vhost_list("list_policies", "the policies"),
    _vhost_list("list_operator_policies", "the operator policies"),
    _vhost_list("list_parameters", "the runtime parameters"),
    _node_list("list_global_parameters", "global runtime parameters"),
)
