"""Commands that change something: users and what they may do, virtual hosts, policies, parameters,
queues, connections.

Each asks the broker for what has the same name, with the parameters by their names.
"""

from __future__ import annotations

from typing import Any, Final

import click

from amqbroker.cli.client import EXIT_DATA, EXIT_SOFTWARE, BrokerError, ask, ask_rows
from amqbroker.cli.common import standard_input
from amqbroker.cli.ctl.definitions import export_definitions, import_definitions
from amqbroker.cli.rabbitmq.command import (
    Banner,
    Call,
    Command,
    Output,
    ToolError,
    arguments,
    decoded,
)
from amqbroker.cli.rabbitmq.output import JSON, Document

# Arguments that are JSON on the command line.
JSON_ARGUMENTS: Final = ("definition", "limits", "value")
ADDED: Final = (
    "Done. Don't forget to grant the user permissions to some virtual hosts! "
    "See 'rabbitmqctl help set_permissions' to learn more."
)


def _change(
    name: str,
    what: str,
    banner: Banner,
    words: str = "",
    *options: click.Parameter,
    vhost_as: str = "",
    said: str = "",
) -> Command:
    """A command whose request has the virtual host as `vhost_as`. `said` is told when it is
    done."""

    def run(call: Call, **given: Any) -> Output:
        asked = {
            key: decoded(value) if key in JSON_ARGUMENTS else value for key, value in given.items()
        }
        if vhost_as:
            asked[vhost_as] = call.vhost
        _ask(call, name, **asked)
        return said.format_map({**given, "vhost": call.vhost}) or None

    return Command(name, what, banner, run, *arguments(words), *options)


def _ask(call: Call, command: str, /, **asked: Any) -> dict[str, object]:
    """The answer; what the administrator should know besides goes to standard error."""
    answer = ask(command, **asked)
    if answer.get("note") and not call.is_quiet:
        click.echo(answer["note"], err=True)
    return answer


# Users.


def _password(given: str | None) -> str:
    if given is not None:
        return given
    text = standard_input("give the password as an argument").readline()
    if not text:
        raise ToolError(EXIT_DATA, "Password is not provided via argument or stdin")
    return text.rstrip("\r\n")


def _add_user(call: Call, name: str, password: str | None, pre_hashed_password: bool) -> Output:
    secret = _password(password)
    kind = "password_hash" if pre_hashed_password else "password"
    try:
        _ask(call, "add_user", name=name, **{kind: secret} if secret else {"no_password": True})
    except BrokerError as error:
        if error.code != "refused":
            raise
        raise ToolError(EXIT_SOFTWARE, error.text) from None
    if call.form == JSON:
        return Document("", {"message": ADDED, "node": call.node, "status": "ok"})
    return None if call.is_quiet else ADDED


def _change_password(
    call: Call, name: str, password: str | None, pre_hashed_password: bool
) -> None:
    secret = _password(password)
    if not secret:
        _ask(call, "clear_password", name=name)
    else:
        kind = "password_hash" if pre_hashed_password else "password"
        _ask(call, "change_password", name=name, **{kind: secret})


def _delete_user(call: Call, name: str) -> None:
    try:
        _ask(call, "delete_user", name=name)
    except BrokerError as error:
        if error.code != "no-such-user":
            raise


def _authenticate_user(_call: Call, name: str, password: str | None) -> str:
    try:
        ask("authenticate_user", name=name, password=_password(password))
    except BrokerError as error:
        if error.code != "bad-data":
            raise
        text = f'Error: failed to authenticate user "{name}"\n{error.text}'
        raise ToolError(EXIT_DATA, text) from None
    return "Success"


PRE_HASHED: Final = click.Option(
    ["--pre-hashed-password"], is_flag=True, help="The password is a hash, as definitions have it."
)

USERS: Final = (
    Command(
        "add_user",
        "Add a user, without permissions for any virtual host. An empty password lets nobody in.",
        'Adding user "{name}" ...',
        _add_user,
        *arguments("name [password]"),
        PRE_HASHED,
    ),
    Command(
        "change_password",
        "Give a user another password.",
        'Changing password for user "{name}" ...',
        _change_password,
        *arguments("name [password]"),
        PRE_HASHED,
    ),
    Command(
        "authenticate_user",
        "Check a user's password.",
        'Authenticating user "{name}" ...',
        _authenticate_user,
        *arguments("name [password]"),
    ),
    _change(
        "clear_password",
        "Take a user's password away.",
        'Clearing password for user "{name}" ...',
        "name",
    ),
    Command(
        "delete_user",
        "Delete a user, if there is one of this name.",
        'Deleting user "{name}" ...',
        _delete_user,
        *arguments("name"),
    ),
    _change(
        "set_user_tags",
        "Replace the tags of a user.",
        'Setting tags for user "{name}" to [{tags}] ...',
        "name [tags...]",
    ),
    _change(
        "set_user_limits",
        "Limit a user; the limits are a JSON object.",
        'Setting user limits to "{limits}" for user "{name}" ...',
        "name limits",
    ),
    _change(
        "clear_user_limits",
        "Remove a limit of a user, or `all`.",
        lambda limit, **_: (
            'Clearing all limits for user "{name}" ...'
            if limit == "all"
            else 'Clearing "{limit}" limit for user "{name}" ...'
        ),
        "name limit",
    ),
)


def _set_permissions_globally(call: Call, **given: str) -> None:
    for row in ask_rows("list_vhosts", columns=["name"])[1]:
        _ask(call, "set_permissions", vhost=row[0], **given)


PERMISSIONS: Final = (
    Command(
        "set_permissions_globally",
        "Let a user enter all virtual hosts that there are.",
        'Setting permissions for user "{name}" in all virtual hosts ...',
        _set_permissions_globally,
        *arguments("name configure write read"),
    ),
    _change(
        "set_permissions",
        "Let a user enter a virtual host.",
        'Setting permissions for user "{name}" in vhost "{vhost}" ...',
        "name configure write read",
        vhost_as="vhost",
    ),
    _change(
        "clear_permissions",
        "Remove a user's permissions for a virtual host.",
        'Clearing permissions for user "{name}" in vhost "{vhost}" ...',
        "name",
        vhost_as="vhost",
    ),
    _change(
        "set_topic_permissions",
        "Restrict a user on a topic exchange.",
        'Setting topic permissions on "{exchange}" for user "{name}" in vhost "{vhost}" ...',
        "name exchange write read",
        vhost_as="vhost",
    ),
    _change(
        "clear_topic_permissions",
        "Take the restrictions on an exchange, or on all, off a user.",
        lambda exchange, **_: (
            "Clearing topic permissions"
            + (' on "{exchange}"' if exchange else "")
            + ' for user "{name}" in vhost "{vhost}" ...'
        ),
        "name [exchange]",
        vhost_as="vhost",
    ),
)


# Virtual hosts.


def _tags(_context: click.Context, _option: click.Parameter, text: str | None) -> list[str] | None:
    return None if text is None else [word.strip() for word in text.split(",") if word.strip()]


METADATA: Final = (
    click.Option(["--description"], help="What it is for."),
    click.Option(["--tags"], callback=_tags, help="Tags, separated by commas."),
    click.Option(["--default-queue-type"], help="classic or quorum."),
)

VHOSTS: Final = (
    _change("add_vhost", "Add a virtual host.", 'Adding vhost "{name}" ...', "name", *METADATA),
    _change(
        "update_vhost_metadata",
        "Change the description, the tags or the default queue type of a virtual host.",
        'Updating metadata of vhost "{name}" ...',
        "name",
        *METADATA,
    ),
    _change("delete_vhost", "Delete a virtual host.", 'Deleting vhost "{name}" ...', "name"),
    _change(
        "set_vhost_tags",
        "Replace the tags of a virtual host.",
        'Setting tags for virtual host "{name}" to [{tags}] ...',
        "name [tags...]",
    ),
    _change(
        "set_vhost_limits",
        "Limit a virtual host; the limits are a JSON object.",
        'Setting vhost limits to "{limits}" for vhost "{vhost}" ...',
        "limits",
        vhost_as="name",
    ),
    _change(
        "clear_vhost_limits",
        "Remove all limits of a virtual host.",
        'Clearing vhost "{vhost}" limits ...',
        vhost_as="name",
    ),
    _change(
        "trace_on",
        "Copy all messages of a virtual host to amq.rabbitmq.trace.",
        'Starting tracing for vhost "{vhost}" ...',
        vhost_as="vhost",
        said="Trace enabled for vhost {vhost}",
    ),
    _change(
        "trace_off",
        "End trace_on.",
        'Stopping tracing for vhost "{vhost}" ...',
        vhost_as="vhost",
        said="Trace disabled for vhost {vhost}",
    ),
)


# Policies and parameters.


def _policies(kind: str, what: str, override: str) -> tuple[Command, Command]:
    return (
        _change(
            f"set_{kind}",
            f"Set {what}; the definition is a JSON object.",
            f'Setting {override} "{{name}}" for pattern "{{pattern}}" to "{{definition}}" with '
            'priority "{priority}" for vhost "{vhost}" ...',
            "name pattern definition",
            click.Option(["--priority"], type=int, default=0, help="The highest one holds."),
            click.Option(
                ["--apply-to"],
                default="all",
                help="queues, classic_queues, quorum_queues, exchanges or all.",
            ),
            vhost_as="vhost",
        ),
        _change(
            f"clear_{kind}",
            f"Remove {what}.",
            f'Clearing {kind.replace("_", " ")} "{{name}}" on vhost "{{vhost}}" ...',
            "name",
            vhost_as="vhost",
        ),
    )


RULES: Final = (
    *_policies("policy", "a policy", "policy"),
    *_policies("operator_policy", "an operator policy", "operator policy override"),
    _change(
        "set_parameter",
        "Set a runtime parameter; the value is JSON.",
        'Setting runtime parameter "{name}" for component "{component}" to "{value}" in vhost '
        '"{vhost}" ...',
        "component name value",
        vhost_as="vhost",
    ),
    _change(
        "clear_parameter",
        "Remove a runtime parameter.",
        'Clearing runtime parameter "{name}" for component "{component}" on vhost "{vhost}" ...',
        "component name",
        vhost_as="vhost",
    ),
    _change(
        "set_global_parameter",
        "Set a global runtime parameter; the value is JSON.",
        'Setting global runtime parameter "{name}" to "{value}" ...',
        "name value",
    ),
    _change(
        "clear_global_parameter",
        "Remove a global runtime parameter.",
        'Clearing global runtime parameter "{name}" ...',
        "name",
    ),
)


# Queues and connections.


def _deleting_queue(name: str, if_empty: bool, if_unused: bool) -> str:
    conditions = {"queue is empty": if_empty, "queue is unused": if_unused}
    held = " and ".join(text for text, wanted in conditions.items() if wanted)
    return "Deleting queue '{name}' on vhost '{vhost}'" + (f" if {held}" if held else "") + " ..."


def _delete_queue(call: Call, name: str, if_empty: bool, if_unused: bool) -> str:
    answer = ask(
        "delete_queue", vhost=call.vhost, name=name, if_empty=if_empty, if_unused=if_unused
    )
    return f"Queue was successfully deleted with {answer['messages']} ready messages"


def _close_connections(
    call: Call, reason: str, everywhere: bool, limit: int, per_connection_delay: int
) -> str:
    vhost = "" if everywhere else call.vhost
    answer = ask("close_all_connections", reason=reason, vhost=vhost, limit=limit)
    return f"Closed {answer['connections']} connections"


def _close_of_user(_call: Call, user: str, reason: str) -> None:
    ask("close_all_connections", reason=reason, user=user)


OPERATIONS: Final = (
    _change(
        "purge_queue",
        "Drop all ready messages of a queue.",
        "Purging queue '{name}' in vhost '{vhost}' ...",
        "name",
        vhost_as="vhost",
    ),
    Command(
        "delete_queue",
        "Delete a queue.",
        _deleting_queue,
        _delete_queue,
        *arguments("name"),
        click.Option(["-e", "--if-empty"], is_flag=True, help="Only if it has no ready message."),
        click.Option(["-u", "--if-unused"], is_flag=True, help="Only if it has no consumer."),
    ),
    _change(
        "close_connection",
        "Close a connection, by its pid in list_connections.",
        "Closing connection {connection}, reason: {reason}...",
        "connection reason",
    ),
    Command(
        "close_all_connections",
        "Close all connections of a virtual host.",
        "Closing all connections in vhost {vhost}, reason: {reason}...",
        _close_connections,
        *arguments("reason"),
        click.Option(["--global", "everywhere"], is_flag=True, help="Those of all virtual hosts."),
        click.Option(["--limit"], type=int, default=0, help="At most so many; 0 is all."),
        click.Option(["--per-connection-delay"], type=int, default=0, help="Taken, not needed."),
    ),
    Command(
        "close_all_user_connections",
        "Close all connections of a user.",
        "Closing connections of user {user}, reason: {reason}...",
        _close_of_user,
        *arguments("user reason"),
    ),
    _change(
        "set_log_level",
        "Log more or less: debug, info, warning or error.",
        'Setting log level to "{level}" ...',
        "level",
    ),
)


# Definitions.


def _export(_call: Call, file: str, **_taken: str) -> None:
    click.get_current_context().invoke(export_definitions, file=file)


def _import(_call: Call, file: str, **_taken: str) -> None:
    click.get_current_context().invoke(import_definitions, file=file)


FORMAT: Final = click.Option(["--format"], type=click.Choice(["json", "JSON"]), help="json.")

DEFINITIONS: Final = (
    Command(
        "export_definitions",
        "Write all definitions to a file; - is standard output.",
        'Exporting definitions in JSON to a file at "{file}" ...',
        _export,
        *arguments("file"),
        FORMAT,
    ),
    Command(
        "import_definitions",
        "Import definitions from a file; - is standard input.",
        'Importing definitions in JSON from a file at "{file}" ...',
        _import,
        click.Argument(["file"], default="-"),
        FORMAT,
        click.Option(["--skip-if-unchanged"], is_flag=True, help="Taken, not needed."),
    ),
)

CHANGES: Final = (*USERS, *PERMISSIONS, *VHOSTS, *RULES, *OPERATIONS, *DEFINITIONS)
