"""List commands, with RabbitMQ's columns."""

from typing import Any, Final

import click

from amqbroker.cli.ctl.access import fetch_user_permissions
from amqbroker.cli.ctl.lists import fetch_queues, list_queues
from amqbroker.cli.rabbitmq.command import Call, Command, Output, arguments
from amqbroker.cli.rabbitmq.output import Document, Rows, json_text
from amqbroker.console.client import BrokerError, request, request_rows, timeout_or

# RabbitMQ columns that amqbroker does not track. They are left empty, as RabbitMQ does for columns
# that do not apply to a queue type.
UNTRACKED_COLUMNS: Final = {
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
    "list_vhosts": ("cluster_state",),
}
# List-valued columns that apply only to some queue types. For other types, RabbitMQ prints a blank
# instead of [].
TYPE_SPECIFIC_COLUMNS: Final = ("members", "online", "slave_pids", "synchronised_slave_pids")


def _split_columns(words: tuple[str, ...]) -> list[str]:
    """Split column names on spaces and commas."""
    return [name for word in words for name in word.replace(",", " ").split()]


def fetch_list(
    name: str, columns: list[str], **filters: Any
) -> tuple[list[str], list[list[object]]]:
    """Fetch a list's columns and rows, filling untracked columns with empty strings."""
    missing = UNTRACKED_COLUMNS.get(name, ())
    wanted = [column for column in columns if column not in missing]
    try:
        # If only untracked columns were requested, fetch `name` to get the right number of rows.
        needed = wanted or (columns and ["name"])
        if name == "list_queues":
            found, rows = fetch_queues(needed, **filters)
        else:
            found, rows = request_rows(name, columns=needed, **filters)
    except BrokerError as error:
        if error.code != "bad-argument":
            raise
        raise click.UsageError(error.text) from None
    if name == "list_queues":
        rows = [_without_empty_lists(found, row) for row in rows]
    if not columns or wanted == columns:
        return found, rows
    indexes = [found.index(column) if column in wanted else -1 for column in columns]
    return columns, [[row[index] if index >= 0 else "" for index in indexes] for row in rows]


def _without_empty_lists(columns: list[str], row: list[object]) -> list[object]:
    return [
        "" if column in TYPE_SPECIFIC_COLUMNS and value == [] else value
        for column, value in zip(columns, row, strict=True)
    ]


def _list_command(
    name: str, noun: str, banner: str, per_vhost: bool = True, streamed: bool = False
) -> Command:
    """Build a list command with selectable columns."""

    def run(call: Call, columns: tuple[str, ...]) -> Rows:
        vhost = call.vhost if per_vhost else call.only_vhost
        return Rows(*fetch_list(name, _split_columns(columns), vhost=vhost), streamed)

    return Command(name, f"List {noun}.", banner, run, *arguments("[columns...]"))


def _list_queues(call: Call, columns: tuple[str, ...], **flags: bool) -> Rows:
    names, rows = fetch_list("list_queues", _split_columns(columns), vhost=call.vhost, **flags)
    return Rows(names, rows, streamed=True)


def _list_unresponsive_queues(_call: Call, columns: tuple[str, ...], **_ignored: object) -> Rows:
    request("ping")
    return Rows(_split_columns(columns), [], streamed=True)


def _user_list_command(name: str, noun: str, banner: str, has_headers: bool = True) -> Command:
    """Build a command that lists one user's permissions or topic permissions."""

    def run(call: Call, user: str) -> Rows:
        return Rows(*fetch_user_permissions(name, user, call.only_vhost), has_headers=has_headers)

    return Command(name, f"List a user's {noun}.", banner, run, *arguments("user"))


# Limits are printed as a JSON object for one user or virtual host, and as rows with --global.


def _list_user_limits(_call: Call, user: str, everywhere: bool) -> Output:
    columns, rows = request_rows("list_user_limits", user="" if everywhere else user)
    for row in rows:
        row[1] = dict(sorted(_as_dict(row[1]).items()))
    if everywhere:
        return Rows(columns, rows)
    return json_text(rows[0][1])


def _list_vhost_limits(call: Call, everywhere: bool) -> Output:
    columns, rows = request_rows("list_vhost_limits", vhost="" if everywhere else call.vhost)
    for row in rows:
        row[1] = {"max-connections": -1, "max-queues": -1, **_as_dict(row[1])}
    if everywhere:
        return Rows(columns, rows)
    if not rows:
        return Document("", [])
    text = json_text(rows[0][1])
    return Document(text, {"node": call.node, "result": "ok", "value": text})


def _as_dict(value: Any) -> dict[str, object]:
    return dict(value)


GLOBAL_OPTION: Final = click.Option(
    ["--global", "everywhere"], is_flag=True, help="List all limits."
)

LISTS: Final = (
    _list_command("list_users", "users", "Listing users ...", per_vhost=False),
    _list_command(
        "list_vhosts", "virtual hosts", "Listing vhosts ...", per_vhost=False, streamed=True
    ),
    _list_command("list_permissions", "permissions", 'Listing permissions for vhost "{vhost}" ...'),
    _list_command(
        "list_topic_permissions",
        "topic permissions",
        'Listing topic permissions for vhost "{vhost}" ...',
    ),
    _user_list_command(
        "list_user_permissions", "permissions", 'Listing permissions for user "{user}" ...'
    ),
    _user_list_command(
        "list_user_topic_permissions",
        "topic permissions",
        'Listing topic permissions for user "{user}" ...',
        has_headers=False,
    ),
    Command(
        "list_user_limits",
        "Show a user's limits.",
        lambda user, everywhere: (
            "Listing limits for all users ..."
            if everywhere
            else 'Listing limits for user "{user}" ...'
        ),
        _list_user_limits,
        click.Option(["--user"], default="guest", help="The user."),
        GLOBAL_OPTION,
    ),
    Command(
        "list_vhost_limits",
        "Show a virtual host's limits.",
        lambda everywhere: (
            "Listing limits for all vhosts ..."
            if everywhere
            else 'Listing limits for vhost "{vhost}" ...'
        ),
        _list_vhost_limits,
        GLOBAL_OPTION,
    ),
    _list_command("list_policies", "policies", 'Listing policies for vhost "{vhost}" ...'),
    _list_command(
        "list_operator_policies",
        "operator policies",
        'Listing operator policy overrides for vhost "{vhost}" ...',
    ),
    _list_command(
        "list_parameters",
        "runtime parameters",
        'Listing runtime parameters for vhost "{vhost}" ...',
    ),
    _list_command(
        "list_global_parameters",
        "global runtime parameters",
        "Listing global runtime parameters ...",
        per_vhost=False,
    ),
    _list_command(
        "list_feature_flags",
        "feature flags",
        "Listing feature flags ...",
        per_vhost=False,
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
        *(each for each in list_queues.params if each.name in ("online", "offline", "local")),
    ),
    Command(
        "list_unresponsive_queues",
        "List unresponsive queues. Always empty, because queues respond whenever the broker does.",
        "Listing unresponsive queues for vhost {vhost} ...",
        _list_unresponsive_queues,
        *arguments("[columns...]"),
        click.Option(["--local"], is_flag=True, help="Ignored."),
        click.Option(["--queue-timeout"], type=int, default=0, help="Ignored."),
    ),
    _list_command(
        "list_exchanges", "exchanges", "Listing exchanges for vhost {vhost} ...", streamed=True
    ),
    _list_command(
        "list_bindings", "bindings", "Listing bindings for vhost {vhost}...", streamed=True
    ),
    _list_command(
        "list_consumers", "consumers", "Listing consumers in vhost {vhost} ...", streamed=True
    ),
    _list_command(
        "list_connections", "connections", "Listing connections ...", per_vhost=False, streamed=True
    ),
    _list_command(
        "list_channels", "channels", "Listing channels ...", per_vhost=False, streamed=True
    ),
)
