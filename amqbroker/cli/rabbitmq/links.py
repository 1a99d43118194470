"""The commands of RabbitMQ's shovel and federation plugins.

Unlike RabbitMQ's, the lists cover the whole cluster.
"""

from collections.abc import Iterable, Mapping
from typing import Any, Final

import click

from amqbroker.cli.ctl.links import fetch_links
from amqbroker.cli.rabbitmq.command import Call, Command, arguments
from amqbroker.cli.rabbitmq.output import Rows
from amqbroker.console.client import request
from amqbroker.management.link_fields import (
    FEDERATION,
    SHOVEL,
    federation_fields,
    is_down,
    shovel_fields,
)

# These two map each column to its field in the HTTP API.
_SHOVEL_COLUMNS: Final = {
    **{name: name for name in ("name", "vhost", "type", "state")},
    **{
        f"{end}{suffix}": f"{prefix}{suffix or '_uri'}"
        for end, prefix in (("source", "src"), ("destination", "dest"))
        for suffix in ("", "_protocol", "_queue", "_exchange", "_exchange_key")
    },
    "termination_reason": "reason",
    "last_changed": "timestamp",
}
_FEDERATION_COLUMNS: Final = {
    **{name: name for name in ("id", "vhost", "type", "exchange", "queue", "status", "error")},
    **{name: name for name in ("upstream", "upstream_exchange", "upstream_queue", "uri")},
    "local_connection": "local_connection",
    "last_changed": "timestamp",
}


def _table(columns: Mapping[str, str], links: Iterable[Mapping[str, Any]]) -> Rows:
    rows = [[link.get(field) for field in columns.values()] for link in links]
    return Rows(list(columns), rows, streamed=True)


def _shovel_status(_call: Call) -> Rows:
    return _table(_SHOVEL_COLUMNS, map(shovel_fields, fetch_links(SHOVEL)))


def _federation_status(_call: Call, only_down: bool) -> Rows:
    rows = [row for row in fetch_links(FEDERATION) if is_down(row) or not only_down]
    return _table(_FEDERATION_COLUMNS, map(federation_fields, rows))


def _restart_shovel(call: Call, name: str) -> None:
    request("restart_shovel", vhost=call.vhost, name=name)


def _delete_shovel(call: Call, name: str, **_ignored: bool) -> None:
    request("clear_parameter", vhost=call.vhost, component=SHOVEL, name=name)


def _restart_federation_link(_call: Call, link_id: str) -> None:
    request("restart_federation_link", link_id=link_id)


LINK_COMMANDS: Final = (
    Command("shovel_status", "List shovels.", "Shovel status on node {node}", _shovel_status),
    Command(
        "restart_shovel",
        "Restart a shovel.",
        "Restarting dynamic Shovel {name} in virtual host {vhost} on node {node}",
        _restart_shovel,
        *arguments("name"),
    ),
    Command(
        "delete_shovel",
        "Delete a shovel.",
        "Deleting shovel {name} in vhost {vhost}",
        _delete_shovel,
        *arguments("name"),
        click.Option(["--force"], is_flag=True, help="Ignored."),
    ),
    Command(
        "federation_status",
        "List federation links.",
        "Listing federation links on node {node}...",
        _federation_status,
        click.Option(["--only-down"], is_flag=True, help="Only failed, blocked and paused links."),
    ),
    Command(
        "restart_federation_link",
        "Restart a federation link.",
        "Restarting federation link {link_id} on node {node}",
        _restart_federation_link,
        *arguments("link_id"),
    ),
)
