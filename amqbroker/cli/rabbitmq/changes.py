"""Commands that change users, permissions, virtual hosts, policies, queues and connections.

Most forward their parameters to the control socket command of the same name.
"""

from __future__ import annotations

from typing import Any, Final

import click

from amqbroker.cli.client import EXIT_DATA, EXIT_SOFTWARE, BrokerError, request, request_rows
from amqbroker.cli.common import standard_input
from amqbroker.cli.ctl.definitions import export_definitions, import_definitions
from amqbroker.cli.rabbitmq.command import (
    Banner,
    Call,
    Command,
    Output,
    ToolError,
    arguments,
    parse_json,
)
from amqbroker.cli.rabbitmq.output import JSON, Document

# Arguments that are parsed as JSON.
JSON_ARGUMENTS: Final = ("definition", "limits", "value")
USER_ADDED_TEXT: Final = (
    "Done. Don't forget to grant the user permissions to some virtual hosts! "
    "See 'rabbitmqctl help set_permissions' to learn more."
)


def _change_command(
    name: str,
    help_text: str,
    banner: Banner,
    usage: str = "",
    *options: click.Parameter,
    vhost_as: str = "",
    success: str = "",
) -> Command:
    """Build a command that forwards its parameters to the broker.

    `vhost_as` names the request argument that receives --vhost. `success` is printed afterwards.
    """

    def run(call: Call, **given: Any) -> Output:
        payload = {
            key: parse_json(value) if key in JSON_ARGUMENTS else value
            for key, value in given.items()
        }
        if vhost_as:
            payload[vhost_as] = call.vhost
        _request(call, name, **payload)
        return success.format_map({**given, "vhost": call.vhost}) or None

    return Command(name, help_text, banner, run, *arguments(usage), *options)


def _request(call: Call, command: str, /, **payload: Any) -> dict[str, object]:
    """Send a command and return its result, printing any note from the broker on standard error."""
    result = request(command, **payload)
    if result.get("note") and not call.is_quiet:
        click.echo(result["note"], err=True)
    return result


# Users.


def _read_password(given: str | None) -> str:
    if given is not None:
        return given
    text = standard_input("give the password as an argument").readline()
    if not text:
        raise ToolError(EXIT_DATA, "Password is not provided via argument or stdin")
    return text.rstrip("\r\n")


def _add_user(call: Call, name: str, password: str | None, pre_hashed_password: bool) -> Output:
    secret = _read_password(password)
    kind = "password_hash" if pre_hashed_password else "password"
    try:
        _request(call, "add_user", name=name, **{kind: secret} if secret else {"no_password": True})
    except BrokerError as error:
        if error.code != "refused":
            raise
        raise ToolError(EXIT_SOFTWARE, error.text) from None
    if call.output_format == JSON:
        return Document("", {"message": USER_ADDED_TEXT, "node": call.node, "status": "ok"})
    return None if call.is_quiet else USER_ADDED_TEXT


def _change_password(
    call: Call, name: str, password: str | None, pre_hashed_password: bool
) -> None:
    secret = _read_password(password)
    if not secret:
        _request(call, "clear_password", name=name)
    else:
        kind = "password_hash" if pre_hashed_password else "password"
        _request(call, "change_password", name=name, **{kind: secret})


def _delete_user(call: Call, name: str) -> None:
    try:
        _request(call, "delete_user", name=name)
    except BrokerError as error:
        if error.code != "no-such-user":
            raise


def _authenticate_user(_call: Call, name: str, password: str | None) -> str:
    try:
        request("authenticate_user", name=name, password=_read_password(password))
    except BrokerError as error:
        if error.code != "bad-data":
            raise
        text = f'Error: failed to authenticate user "{name}"\n{error.text}'
        raise ToolError(EXIT_DATA, text) from None
    return "Success"


PRE_HASHED_OPTION: Final = click.Option(
    ["--pre-hashed-password"],
    is_flag=True,
    help="Treat the password as a hash, in the format of definitions files.",
)

USER_COMMANDS: Final = (
    Command(
        "add_user",
        "Add a user. The user starts with no permissions. An empty password disables password "
        "login.",
        'Adding user "{name}" ...',
        _add_user,
        *arguments("name [password]"),
        PRE_HASHED_OPTION,
    ),
    Command(
        "change_password",
        "Change a user's password.",
        'Changing password for user "{name}" ...',
        _change_password,
        *arguments("name [password]"),
        PRE_HASHED_OPTION,
    ),
    Command(
        "authenticate_user",
        "Check a user's password.",
        'Authenticating user "{name}" ...',
        _authenticate_user,
        *arguments("name [password]"),
    ),
    _change_command(
        "clear_password",
        "Disable password login for a user.",
        'Clearing password for user "{name}" ...',
        "name",
    ),
    Command(
        "delete_user",
        "Delete a user. Succeeds if the user does not exist.",
        'Deleting user "{name}" ...',
        _delete_user,
        *arguments("name"),
    ),
    _change_command(
        "set_user_tags",
        "Replace a user's tags.",
        'Setting tags for user "{name}" to [{tags}] ...',
        "name [tags...]",
    ),
    _change_command(
        "set_user_limits",
        "Set a user's limits from a JSON object.",
        'Setting user limits to "{limits}" for user "{name}" ...',
        "name limits",
    ),
    _change_command(
        "clear_user_limits",
        "Remove one or `all` of a user's limits.",
        lambda limit, **_: (
            'Clearing all limits for user "{name}" ...'
            if limit == "all"
            else 'Clearing "{limit}" limit for user "{name}" ...'
        ),
        "name limit",
    ),
)


def _set_permissions_globally(call: Call, **given: str) -> None:
    for row in request_rows("list_vhosts", columns=["name"])[1]:
        _request(call, "set_permissions", vhost=row[0], **given)


PERMISSION_COMMANDS: Final = (
    Command(
        "set_permissions_globally",
        "Set a user's permissions in all virtual hosts.",
        'Setting permissions for user "{name}" in all virtual hosts ...',
        _set_permissions_globally,
        *arguments("name configure write read"),
    ),
    _change_command(
        "set_permissions",
        "Set a user's permissions in a virtual host.",
        'Setting permissions for user "{name}" in vhost "{vhost}" ...',
        "name configure write read",
        vhost_as="vhost",
    ),
    _change_command(
        "clear_permissions",
        "Revoke a user's access to a virtual host.",
        'Clearing permissions for user "{name}" in vhost "{vhost}" ...',
        "name",
        vhost_as="vhost",
    ),
    _change_command(
        "set_topic_permissions",
        "Set a user's topic permissions on an exchange.",
        'Setting topic permissions on "{exchange}" for user "{name}" in vhost "{vhost}" ...',
        "name exchange write read",
        vhost_as="vhost",
    ),
    _change_command(
        "clear_topic_permissions",
        "Remove a user's topic permissions. Without EXCHANGE, this applies to all exchanges.",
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


def _parse_tags(
    _context: click.Context, _option: click.Parameter, text: str | None
) -> list[str] | None:
    return None if text is None else [word.strip() for word in text.split(",") if word.strip()]


METADATA: Final = (
    click.Option(["--description"], help="Description of the virtual host."),
    click.Option(["--tags"], callback=_parse_tags, help="Comma-separated tags."),
    click.Option(["--default-queue-type"], help="classic, quorum or stream."),
)

VHOST_COMMANDS: Final = (
    _change_command(
        "add_vhost", "Add a virtual host.", 'Adding vhost "{name}" ...', "name", *METADATA
    ),
    _change_command(
        "update_vhost_metadata",
        "Change a virtual host's metadata.",
        'Updating metadata of vhost "{name}" ...',
        "name",
        *METADATA,
    ),
    _change_command(
        "delete_vhost", "Delete a virtual host.", 'Deleting vhost "{name}" ...', "name"
    ),
    _change_command(
        "set_vhost_tags",
        "Replace a virtual host's tags.",
        'Setting tags for virtual host "{name}" to [{tags}] ...',
        "name [tags...]",
    ),
    _change_command(
        "set_vhost_limits",
        "Set a virtual host's limits from a JSON object.",
        'Setting vhost limits to "{limits}" for vhost "{vhost}" ...',
        "limits",
        vhost_as="name",
    ),
    _change_command(
        "clear_vhost_limits",
        "Remove a virtual host's limits.",
        'Clearing vhost "{vhost}" limits ...',
        vhost_as="name",
    ),
    _change_command(
        "trace_on",
        "Start tracing to amq.rabbitmq.trace.",
        'Starting tracing for vhost "{vhost}" ...',
        vhost_as="vhost",
        success="Trace enabled for vhost {vhost}",
    ),
    _change_command(
        "trace_off",
        "Stop tracing.",
        'Stopping tracing for vhost "{vhost}" ...',
        vhost_as="vhost",
        success="Trace disabled for vhost {vhost}",
    ),
)


# Policies and parameters.


def _policy_commands(kind: str, noun: str, override: str) -> tuple[Command, Command]:
    return (
        _change_command(
            f"set_{kind}",
            f"Set {noun}. DEFINITION is a JSON object.",
            f'Setting {override} "{{name}}" for pattern "{{pattern}}" to "{{definition}}" with '
            'priority "{priority}" for vhost "{vhost}" ...',
            "name pattern definition",
            click.Option(
                ["--priority"],
                type=int,
                default=0,
                help="If several policies match, the highest priority wins.",
            ),
            click.Option(
                ["--apply-to"],
                default="all",
                help="queues, classic_queues, quorum_queues, streams, exchanges or all.",
            ),
            vhost_as="vhost",
        ),
        _change_command(
            f"clear_{kind}",
            f"Remove {noun}.",
            f'Clearing {kind.replace("_", " ")} "{{name}}" on vhost "{{vhost}}" ...',
            "name",
            vhost_as="vhost",
        ),
    )


POLICY_AND_PARAMETER_COMMANDS: Final = (
    *_policy_commands("policy", "a policy", "policy"),
    *_policy_commands("operator_policy", "an operator policy", "operator policy override"),
    _change_command(
        "set_parameter",
        "Set a runtime parameter. VALUE is JSON.",
        'Setting runtime parameter "{name}" for component "{component}" to "{value}" in vhost '
        '"{vhost}" ...',
        "component name value",
        vhost_as="vhost",
    ),
    _change_command(
        "clear_parameter",
        "Remove a runtime parameter.",
        'Clearing runtime parameter "{name}" for component "{component}" on vhost "{vhost}" ...',
        "component name",
        vhost_as="vhost",
    ),
    _change_command(
        "set_global_parameter",
        "Set a global runtime parameter. VALUE is JSON.",
        'Setting global runtime parameter "{name}" to "{value}" ...',
        "name value",
    ),
    _change_command(
        "clear_global_parameter",
        "Remove a global runtime parameter.",
        'Clearing global runtime parameter "{name}" ...',
        "name",
    ),
)


# Queues and connections.


def _delete_queue_banner(name: str, if_empty: bool, if_unused: bool) -> str:
    conditions = {"queue is empty": if_empty, "queue is unused": if_unused}
    required = " and ".join(text for text, wanted in conditions.items() if wanted)
    return (
        "Deleting queue '{name}' on vhost '{vhost}'"
        + (f" if {required}" if required else "")
        + " ..."
    )


def _delete_queue(call: Call, name: str, if_empty: bool, if_unused: bool) -> str:
    result = request(
        "delete_queue", vhost=call.vhost, name=name, if_empty=if_empty, if_unused=if_unused
    )
    return f"Queue was successfully deleted with {result['messages']} ready messages"


def _close_connections(
    call: Call, reason: str, everywhere: bool, limit: int, per_connection_delay: int
) -> str:
    vhost = "" if everywhere else call.vhost
    result = request("close_all_connections", reason=reason, vhost=vhost, limit=limit)
    return f"Closed {result['connections']} connections"


def _close_user_connections(_call: Call, user: str, reason: str) -> None:
    request("close_all_connections", reason=reason, user=user)


OPERATION_COMMANDS: Final = (
    _change_command(
        "purge_queue",
        "Delete a queue's waiting messages.",
        "Purging queue '{name}' in vhost '{vhost}' ...",
        "name",
        vhost_as="vhost",
    ),
    Command(
        "delete_queue",
        "Delete a queue.",
        _delete_queue_banner,
        _delete_queue,
        *arguments("name"),
        click.Option(
            ["-e", "--if-empty"], is_flag=True, help="Fail if the queue has ready messages."
        ),
        click.Option(["-u", "--if-unused"], is_flag=True, help="Fail if the queue has consumers."),
    ),
    _change_command(
        "close_connection",
        "Close a connection. CONNECTION is a pid from list_connections.",
        "Closing connection {connection}, reason: {reason}...",
        "connection reason",
    ),
    Command(
        "close_all_connections",
        "Close all connections to a virtual host.",
        "Closing all connections in vhost {vhost}, reason: {reason}...",
        _close_connections,
        *arguments("reason"),
        click.Option(["--global", "everywhere"], is_flag=True, help="Include all virtual hosts."),
        click.Option(["--limit"], type=int, default=0, help="Maximum number to close (0: all)."),
        click.Option(["--per-connection-delay"], type=int, default=0, help="Ignored."),
    ),
    Command(
        "close_all_user_connections",
        "Close all of a user's connections.",
        "Closing connections of user {user}, reason: {reason}...",
        _close_user_connections,
        *arguments("user reason"),
    ),
    _change_command(
        "set_log_level",
        "Set the log level. LEVEL is debug, info, warning or error.",
        'Setting log level to "{level}" ...',
        "level",
    ),
)


# Definitions.


def _export_definitions(_call: Call, file: str, **_ignored: str) -> None:
    click.get_current_context().invoke(export_definitions, file=file)


def _import_definitions(_call: Call, file: str, **_ignored: str) -> None:
    click.get_current_context().invoke(import_definitions, file=file)


FORMAT: Final = click.Option(
    ["--format"], type=click.Choice(["json", "JSON"]), help="Only JSON is supported."
)

DEFINITION_COMMANDS: Final = (
    Command(
        "export_definitions",
        "Export definitions to a file. Use - for standard output.",
        'Exporting definitions in JSON to a file at "{file}" ...',
        _export_definitions,
        *arguments("file"),
        FORMAT,
    ),
    Command(
        "import_definitions",
        "Import definitions from a file. Use - for standard input.",
        'Importing definitions in JSON from a file at "{file}" ...',
        _import_definitions,
        click.Argument(["file"], default="-"),
        FORMAT,
        click.Option(["--skip-if-unchanged"], is_flag=True, help="Ignored."),
    ),
)

CHANGE_COMMANDS: Final = (
    *USER_COMMANDS,
    *PERMISSION_COMMANDS,
    *VHOST_COMMANDS,
    *POLICY_AND_PARAMETER_COMMANDS,
    *OPERATION_COMMANDS,
    *DEFINITION_COMMANDS,
)
