"""The `ctl list_*` commands with selectable columns."""

from collections.abc import Callable
from typing import Final

import click

from amqbroker.cli.ctl.command import ctl_command
from amqbroker.console.client import complete_from_list, request, request_rows
from amqbroker.console.output import print_rows

type Row = list[object]


def complete_vhost(context: click.Context, _option: click.Parameter, incomplete: str) -> list[str]:
    """Complete a virtual host name."""
    return complete_from_list(context, "list_vhosts", "name", incomplete)


def complete_queue(context: click.Context, _option: click.Parameter, incomplete: str) -> list[str]:
    """Complete a queue name in the selected virtual host."""
    vhost = context.params.get("vhost") or "/"
    return complete_from_list(context, "list_queues", "name", incomplete, vhost=vhost)


vhost_option = click.option(
    "-p",
    "--vhost",
    shell_complete=complete_vhost,
    default="/",
    show_default=True,
    help="The virtual host.",
)


def optional_vhost[Command: Callable[..., None]](text: str) -> Callable[[Command], Command]:
    """Return the option --vhost of a command that otherwise concerns all virtual hosts."""
    return click.option("-p", "--vhost", shell_complete=complete_vhost, default="", help=text)


def _split_columns(
    _context: click.Context, _option: click.Parameter, given: tuple[str, ...]
) -> list[str]:
    """Split column names on spaces and commas."""
    return [name for word in given for name in word.replace(",", " ").split()]


columns_argument = click.argument(
    "columns", metavar="[COLUMN]...", nargs=-1, callback=_split_columns
)


def _vhost_list_command(name: str, noun: str) -> click.Command:
    """Build a list command that defaults to the virtual host `/`."""

    @ctl_command(name, help=f"List {noun}.")
    @vhost_option
    @click.option("--all-vhosts", is_flag=True, help="Include all virtual hosts.")
    @columns_argument
    def command(vhost: str, all_vhosts: bool, columns: list[str]) -> None:
        print_rows(*request_rows(name, columns=columns, vhost="" if all_vhosts else vhost))

    return command


def fetch_queues(
    columns: list[str], vhost: str, online: bool = False, offline: bool = False, local: bool = False
) -> tuple[list[str], list[Row]]:
    """Fetch the queue list's columns and rows, sorted by virtual host and name.

    For a queue that is down, the statistics are None, and a warning on standard error names the
    node that holds the queue's messages. If any flag is set, a queue must match one of them.
    """
    from amqbroker.management.listings.down_queues import (
        DOWN,
        LEADER_ONLY_COLUMNS,
        down_queues_notice,
    )

    wanted = columns or ["name", "messages"]
    extra = ["vhost", "name", "state", "leader"]
    _, rows = request_rows("list_queues", columns=[*wanted, *extra], vhost=vhost)
    if online or offline or local:
        # A single broker has no name in a cluster, and leads all queues.
        node = request("cluster_status")["node"] if local else None
        rows = [
            row for row in rows if (offline if row[-2] == DOWN else online) or node in ("", row[-1])
        ]
    rows.sort(key=lambda row: (str(row[-4]), str(row[-3])))
    down: dict[str, int] = {}
    for row in rows:
        state, leader = row[-2], str(row[-1])
        del row[-len(extra) :]
        if state == DOWN:
            down[leader] = down.get(leader, 0) + 1
            row[:] = [
                None if name in LEADER_ONLY_COLUMNS else value
                for name, value in zip(wanted, row, strict=True)
            ]
    for node, count in down.items():
        click.echo(down_queues_notice(count, node), err=True)
    return wanted, rows


@ctl_command()
@vhost_option
@click.option("--all-vhosts", is_flag=True, help="Include all virtual hosts.")
@click.option("--online", is_flag=True, help="List the queues that are running.")
@click.option("--offline", is_flag=True, help="List the queues that are down.")
@click.option("--local", is_flag=True, help="List the queues that this node leads.")
@columns_argument
def list_queues(
    vhost: str, all_vhosts: bool, online: bool, offline: bool, local: bool, columns: list[str]
) -> None:
    """List queues."""
    print_rows(*fetch_queues(columns, "" if all_vhosts else vhost, online, offline, local))


def _global_list_command(name: str, noun: str, has_vhost: bool = True) -> click.Command:
    """Build a list command that defaults to all virtual hosts."""

    @click.option("--global", "everywhere", is_flag=True, help="List all (the default).")
    @columns_argument
    def command(everywhere: bool, columns: list[str], vhost: str = "") -> None:
        print_rows(*request_rows(name, columns=columns, vhost=vhost))

    if has_vhost:
        command = optional_vhost("Limit the list to this virtual host.")(command)
    return ctl_command(name, help=f"List {noun}.")(command)


@ctl_command()
@click.option("--user", default="", help="Limit the list to this user.")
@click.option("--global", "everywhere", is_flag=True, help="List all (the default).")
def list_user_limits(user: str, everywhere: bool) -> None:
    """List user limits."""
    columns, rows = request_rows("list_user_limits", user="" if everywhere else user)
    print_rows(columns, rows)


# The lists that `report` prints.
LIST_COMMANDS: Final = (
    list_queues,
    _vhost_list_command("list_exchanges", "exchanges"),
    _vhost_list_command("list_bindings", "bindings"),
    _vhost_list_command("list_consumers", "consumers"),
    _global_list_command("list_connections", "connections"),
    _global_list_command("list_channels", "channels"),
    _global_list_command("list_users", "users"),
    _global_list_command("list_vhosts", "virtual hosts"),
    _vhost_list_command("list_permissions", "permissions"),
    _vhost_list_command("list_topic_permissions", "topic permissions"),
    list_user_limits,
    _global_list_command("list_vhost_limits", "virtual host limits"),
    _vhost_list_command("list_policies", "policies"),
    _vhost_list_command("list_operator_policies", "operator policies"),
    _vhost_list_command("list_parameters", "runtime parameters"),
    _global_list_command("list_global_parameters", "global runtime parameters", has_vhost=False),
)
# `report` omits the feature flags, which depend only on the broker's version.
_global_list_command("list_feature_flags", "RabbitMQ's feature flags", has_vhost=False)
