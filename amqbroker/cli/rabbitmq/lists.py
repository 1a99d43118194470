"""Commands that list, in RabbitMQ's columns."""

from __future__ import annotations

from typing import Any, Final

import click

from amqbroker.cli.client import BrokerError, ask, ask_rows, timeout_or
from amqbroker.cli.ctl.lists import ask_queues
from amqbroker.cli.rabbitmq.command import Call, Command, Output, arguments
from amqbroker.cli.rabbitmq.output import Document, Rows, json_text

# What RabbitMQ counts and this broker does not. These columns are empty, as RabbitMQ leaves them
# where a type of queue does not have them.
NOT_COUNTED: Final = {
    "list_queues": (
        *("disk_reads", "disk_writes", "head_message_timestamp"),
        *("message_bytes_persistent", "message_bytes_ready"),
        *("messages_persistent", "messages_ready_ram"),
        *("messages_unacknowledged_ram", "pid"),
    ),
    "list_connections": (
        *("peer_cert_issuer", "peer_cert_subject", "peer_cert_validity"),
        *("ssl_hash", "ssl_key_exchange"),
    ),
    "list_vhosts": ("cluster_state", "protected_from_deletion"),
}
# Lists that RabbitMQ leaves empty where a type of queue does not have them.
OF_ONE_TYPE: Final = ("members", "online", "slave_pids", "synchronised_slave_pids")


def _columns(words: tuple[str, ...]) -> list[str]:
    """Between spaces or commas."""
    return [name for word in words for name in word.replace(",", " ").split()]


def listed(name: str, columns: list[str], **asked: object) -> tuple[list[str], list[list[object]]]:
    """Columns and rows of a list of the broker; what it does not count is empty."""
    missing = NOT_COUNTED.get(name, ())
    wanted = [column for column in columns if column not in missing]
    try:
        # Some column is needed for rows to be made.
        needed = wanted or (columns and ["name"])
        if name == "list_queues":
            found, rows = ask_queues(needed, str(asked["vhost"]))
        else:
            found, rows = ask_rows(name, columns=needed, **asked)
    except BrokerError as error:
        if error.code != "bad-argument":
            raise
        raise click.UsageError(error.text) from None
    if name == "list_queues":
        rows = [_without_empty_lists(found, row) for row in rows]
    if not columns or wanted == columns:
        return found, rows
    places = [found.index(column) if column in wanted else -1 for column in columns]
    return columns, [[row[place] if place >= 0 else "" for place in places] for row in rows]


def _without_empty_lists(columns: list[str], row: list[object]) -> list[object]:
    return [
        "" if column in OF_ONE_TYPE and value == [] else value
        for column, value in zip(columns, row, strict=True)
    ]


def _list(
    name: str, what: str, banner: str, of_vhost: bool = True, streamed: bool = False
) -> Command:
    """A list with columns of one's choice."""

    def run(call: Call, columns: tuple[str, ...], **_which: bool) -> Rows:
        vhost = call.vhost if of_vhost else ""
        return Rows(*listed(name, _columns(columns), vhost=vhost), streamed)

    return Command(name, f"List {what}.", banner, run, *arguments("[columns...]"))


def _list_queues(call: Call, columns: tuple[str, ...], **which: bool) -> Rows:
    names, rows = listed("list_queues", _columns(columns), vhost=call.vhost)
    is_none = which["offline"] and not (which["online"] or which["local"])
    return Rows(names, [] if is_none else rows, streamed=True)


def _list_unresponsive_queues(_call: Call, columns: tuple[str, ...], **_which: object) -> Rows:
    ask("ping")
    return Rows(_columns(columns), [], streamed=True)


def _of_user(name: str, what: str, banner: str, has_headers: bool = True) -> Command:
    """A list of one user."""

    def run(_call: Call, user: str) -> Rows:
        return Rows(*ask_rows(name, name=user), has_headers=has_headers)

    return Command(name, f"List {what} of a user.", banner, run, *arguments("user"))


# Limits: a JSON object for one, rows for all.


def _list_user_limits(_call: Call, user: str, everywhere: bool) -> Output:
    columns, rows = ask_rows("list_user_limits", user="" if everywhere else user)
    for row in rows:
        row[1] = dict(sorted(_object(row[1]).items()))
    if everywhere:
        return Rows(columns, rows)
    return json_text(rows[0][1])


def _list_vhost_limits(call: Call, everywhere: bool) -> Output:
    columns, rows = ask_rows("list_vhost_limits", vhost="" if everywhere else call.vhost)
    for row in rows:
        row[1] = {"max-connections": -1, "max-queues": -1, **_object(row[1])}
    if everywhere:
        return Rows(columns, rows)
    if not rows:
        return Document("", [])
    text = json_text(rows[0][1])
    return Document(text, {"node": call.node, "result": "ok", "value": text})


def _object(value: Any) -> dict[str, object]:
    return dict(value)


EVERYWHERE: Final = click.Option(["--global", "everywhere"], is_flag=True, help="Those of all.")

LISTS: Final = (
    _list("list_users", "users", "Listing users ...", of_vhost=False),
    _list("list_vhosts", "virtual hosts", "Listing vhosts ...", of_vhost=False, streamed=True),
    _list("list_permissions", "permissions", 'Listing permissions for vhost "{vhost}" ...'),
    _list(
        "list_topic_permissions",
        "topic permissions",
        'Listing topic permissions for vhost "{vhost}" ...',
    ),
    _of_user("list_user_permissions", "permissions", 'Listing permissions for user "{user}" ...'),
    _of_user(
        "list_user_topic_permissions",
        "topic permissions",
        'Listing topic permissions for user "{user}" ...',
        has_headers=False,
    ),
    Command(
        "list_user_limits",
        "Show the limits of a user.",
        lambda user, everywhere: (
            "Listing limits for all users ..."
            if everywhere
            else 'Listing limits for user "{user}" ...'
        ),
        _list_user_limits,
        click.Option(["--user"], default="guest", help="The user."),
        EVERYWHERE,
    ),
    Command(
        "list_vhost_limits",
        "Show the limits of a virtual host.",
        lambda everywhere: (
            "Listing limits for all vhosts ..."
            if everywhere
            else 'Listing limits for vhost "{vhost}" ...'
        ),
        _list_vhost_limits,
        EVERYWHERE,
    ),
    _list("list_policies", "policies", 'Listing policies for vhost "{vhost}" ...'),
    _list(
        "list_operator_policies",
        "operator policies",
        'Listing operator policy overrides for vhost "{vhost}" ...',
    ),
    _list(
        "list_parameters",
        "runtime parameters",
        'Listing runtime parameters for vhost "{vhost}" ...',
    ),
    _list(
        "list_global_parameters",
        "global runtime parameters",
        "Listing global runtime parameters ...",
        of_vhost=False,
    ),
    _list(
        "list_feature_flags",
        "feature flags",
        "Listing feature flags ...",
        of_vhost=False,
        streamed=True,
    ),
    Command(
        "list_queues",
        "List queues.",
        lambda **_: (
            f"Timeout: {timeout_or(60.0)} seconds ...\nListing queues for vhost {{vhost}} ..."
        ),
        _list_queues,
        *arguments("[columns...]"),
        click.Option(["--online"], is_flag=True, help="Those of nodes that run."),
        click.Option(["--offline"], is_flag=True, help="Those of nodes that do not run."),
        click.Option(["--local"], is_flag=True, help="Those of this node."),
    ),
    Command(
        "list_unresponsive_queues",
        "List queues that do not answer: none, while the broker does.",
        "Listing unresponsive queues for vhost {vhost} ...",
        _list_unresponsive_queues,
        *arguments("[columns...]"),
        click.Option(["--local"], is_flag=True, help="Those of this node."),
        click.Option(["--queue-timeout"], type=int, default=0, help="Taken, not needed."),
    ),
    _list("list_exchanges", "exchanges", "Listing exchanges for vhost {vhost} ...", streamed=True),
    _list("list_bindings", "bindings", "Listing bindings for vhost {vhost}...", streamed=True),
    _list("list_consumers", "consumers", "Listing consumers in vhost {vhost} ...", streamed=True),
    _list(
        "list_connections", "connections", "Listing connections ...", of_vhost=False, streamed=True
    ),
    _list("list_channels", "channels", "Listing channels ...", of_vhost=False, streamed=True),
)
