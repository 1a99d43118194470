"""`ctl` commands for shovels and federation links."""

from typing import Any, Final

import click

from amqbroker.cli.ctl.command import ctl_command
from amqbroker.cli.ctl.lists import vhost_option
from amqbroker.console.client import request, request_rows
from amqbroker.console.output import print_info, print_rows, wants_json
from amqbroker.management.link_fields import (
    FEDERATION,
    SHOVEL,
    federation_fields,
    is_down,
    shovel_fields,
)

_PROGRESS_COLUMNS: Final = ("forwarded", "pending", "backlog", "node", "reason")

_any_vhost_option = click.option("-p", "--vhost", default="", help="Only this virtual host.")
_component_argument = click.argument(
    "component",
    metavar="COMPONENT",
    type=click.Choice((SHOVEL, "federation-upstream", "federation-upstream-set")),
)


def fetch_links(kind: str, vhost: str = "") -> list[dict[str, Any]]:
    """Fetch the rows of `list_links` for one kind of link."""
    columns, rows = request_rows("list_links", vhost=vhost, kind=kind)
    return [dict(zip(columns, row, strict=True)) for row in rows]


def _print_links(links: list[dict[str, Any]], *columns: str) -> None:
    """Print these fields of each link, or all fields as JSON."""
    names = list(
        dict.fromkeys(name for link in links for name in link) if wants_json() else columns
    )
    print_rows(names, [[link.get(name) for name in names] for link in links])


@ctl_command()
@_any_vhost_option
def shovel_status(vhost: str) -> None:
    """List the shovels of the cluster with their state.

    With --json, prints all fields of the HTTP API, including the URIs.
    """
    shovels = [shovel_fields(row) for row in fetch_links(SHOVEL, vhost)]
    _print_links(shovels, "vhost", "name", "state", *_PROGRESS_COLUMNS, "dropped")


@ctl_command()
@_any_vhost_option
@click.option("--only-down", is_flag=True, help="Only failed, blocked and paused links.")
def federation_status(vhost: str, only_down: bool) -> None:
    """List the federation links of the cluster with their state.

    With --json, prints all fields of the HTTP API, including the URIs.
    """
    rows = [row for row in fetch_links(FEDERATION, vhost) if is_down(row) or not only_down]
    links = [{**link, "name": link[link["type"]]} for link in map(federation_fields, rows)]
    _print_links(links, "id", "vhost", "type", "name", "upstream", "status", *_PROGRESS_COLUMNS)


@ctl_command()
@vhost_option
@click.argument("name")
def restart_shovel(vhost: str, name: str) -> None:
    """Reconnect both ends of a shovel."""
    _print_restart(request("restart_shovel", vhost=vhost, name=name), f"shovel '{name}'")


@ctl_command()
@click.argument("link_id", metavar="ID")
def restart_federation_link(link_id: str) -> None:
    """Reconnect a federation link, by the id that federation_status shows."""
    _print_restart(request("restart_federation_link", link_id=link_id), f"link {link_id}")


def _print_restart(result: dict[str, Any], link: str) -> None:
    print_info(f"{link} restarted" if result["restarted"] else f"no node is running {link} now")


@ctl_command()
@vhost_option
@click.argument("name")
def delete_shovel(vhost: str, name: str) -> None:
    """Delete a shovel.

    Messages in its source queue stay there. A shovel from an exchange has a queue of its own, which
    is deleted with its messages.
    """
    request("clear_parameter", vhost=vhost, component=SHOVEL, name=name)
    print_info(f"shovel '{name}' deleted")


@ctl_command()
@vhost_option
@_component_argument
@click.argument("name")
def pause_link(vhost: str, component: str, name: str) -> None:
    """Stop a shovel, or the links of an upstream, until resume_link.

    COMPONENT is shovel, federation-upstream or federation-upstream-set. The pause survives
    restarts.
    """
    request("pause_link", vhost=vhost, component=component, name=name)
    print_info(f"{component} '{name}' paused")


@ctl_command()
@vhost_option
@_component_argument
@click.argument("name")
def resume_link(vhost: str, component: str, name: str) -> None:
    """Start a paused shovel, or the links of a paused upstream.

    COMPONENT is shovel, federation-upstream or federation-upstream-set.
    """
    request("resume_link", vhost=vhost, component=component, name=name)
    print_info(f"{component} '{name}' resumed")
