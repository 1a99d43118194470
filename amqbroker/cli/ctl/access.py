"""`ctl` commands for users, permissions, virtual hosts, policies and parameters.

Each command sends the control socket command of the same name, so the click parameters must be
named after the control socket command's arguments.
"""

import os
from collections.abc import Callable
from typing import Any, Final

import click

from amqbroker.cli.ctl.command import ctl_command
from amqbroker.cli.ctl.lists import Row, complete_vhost, optional_vhost, vhost_option
from amqbroker.console.client import complete_from_list, request, request_rows
from amqbroker.console.inputs import password_from, standard_input
from amqbroker.console.output import print_info, print_rows, print_warnings

# A click.option() or click.argument() decorator.
type Parameter = Callable[[Any], Any]


def _command(
    name: str, help_text: str, callback: Callable[..., None], *parameters: Parameter
) -> None:
    """Declare a command from `parameters` and the common options."""
    for parameter in reversed(parameters):
        callback = parameter(callback)
    ctl_command(name, help=help_text)(callback)


def _change_command(name: str, help_text: str, success: str, *parameters: Parameter) -> None:
    """Declare a command that forwards its parameters to the broker.

    `success` is the message to print afterwards. It is a format string whose fields are the
    command's parameters.
    """

    def callback(**given: object) -> None:
        note = request(name, **given).get("note")
        print_info(success.format_map(given))
        if note:
            print_warnings([note])

    _command(name, help_text, callback, *parameters)


def _parse_json(_context: click.Context, option: click.Parameter, text: str) -> object:
    """Parse a JSON argument."""
    # Imported lazily, so that the other commands start faster.
    from amqbroker.text.json_reader import read_json

    try:
        return read_json(text)
    except ValueError as error:
        raise click.BadParameter(f"{text!r} is not valid JSON: {error}") from None


def parse_json_object(context: click.Context, option: click.Parameter, text: str) -> object:
    """Parse an argument that must be a JSON object."""
    value = _parse_json(context, option, text)
    if not isinstance(value, dict):
        raise click.BadParameter(f'{text!r} is not a JSON object, such as {{"max-length": 10}}')
    return value


def _drop_empty_arguments(
    _context: click.Context, option: click.Parameter, given: tuple[str, ...]
) -> list[str]:
    """Drop empty arguments, which scripts pass to mean an empty list."""
    return [word for word in given if word]


def _split_on_commas(
    _context: click.Context, option: click.Parameter, text: str | None
) -> list[str] | None:
    """Split a comma-separated option. Return None if it was not given."""
    return None if text is None else [word.strip() for word in text.split(",") if word.strip()]


def complete_user(context: click.Context, _option: click.Parameter, incomplete: str) -> list[str]:
    """Complete a user name."""
    return complete_from_list(context, "list_users", "user", incomplete)


NAME: Final = click.argument("name")
USER: Final = click.argument("name", metavar="USER", shell_complete=complete_user)
VHOST: Final = click.argument("name", metavar="VHOST", shell_complete=complete_vhost)
# A --vhost option whose value is sent to the broker as the argument `name`.
VHOST_AS_NAME_OPTION: Final = click.option(
    "-p",
    "--vhost",
    "name",
    shell_complete=complete_vhost,
    default="/",
    show_default=True,
    help="The virtual host.",
)
TAGS: Final = click.argument("tags", metavar="[TAG]...", nargs=-1, callback=_drop_empty_arguments)
LIMITS: Final = click.argument("limits", callback=parse_json_object)
PATTERNS: Final = tuple(click.argument(each) for each in ("configure", "write", "read"))
VALUE: Final = click.argument("value", callback=_parse_json)
EXCHANGE: Final = click.argument("exchange")


# Passwords.


def _read_password(given: str | None) -> str:
    """Return the password: `given` if it is not None, or else a line read from stdin.

    If stdin is a terminal, prompt for the password.
    """
    if given is not None:
        return given
    stdin = standard_input("give the password as an argument")
    if not stdin.isatty():
        return password_from(stdin) or ""
    entered = click.prompt("Password", hide_input=True, confirmation_prompt=True, err=True)
    return str(entered)


PASSWORD: Final = click.argument("password", required=False)
PASSWORD_HASH_OPTION: Final = click.option(
    "--pre-hashed-password",
    "password_hash",
    metavar="HASH",
    help="Use a password hash: RabbitMQ's format, as in definitions files, or $argon2id$...",
)


def _password_command(name: str, help_text: str, success: str) -> None:
    """Declare a command that sets a user's password or password hash."""

    def callback(password: str | None, password_hash: str | None, **given: str) -> None:
        if password is not None and password_hash is not None:
            raise click.UsageError("give either a password or --pre-hashed-password, not both")
        if password_hash is None:
            note = request(name, password=_read_password(password), **given).get("note")
        else:
            note = request(name, password_hash=password_hash, **given).get("note")
        print_info(success.format_map(given))
        if note:
            click.echo(f"amqbroker: {note}", err=True)

    _command(name, help_text, callback, PASSWORD_HASH_OPTION, USER, PASSWORD)


def _authenticate(name: str, password: str | None) -> None:
    request("authenticate_user", name=name, password=_read_password(password))
    print_info(f"the password of user '{name}' is correct")


def _hash_password(password: str | None, hashing_algorithm: str | None) -> None:
    from amqbroker.auth import passwords

    algorithm = (hashing_algorithm or "sha256").lower().replace("sha-", "sha").replace("-", "_")
    if algorithm not in passwords.RABBIT_ALGORITHMS:
        raise click.UsageError(f"unsupported hashing algorithm: {hashing_algorithm}")
    given = _read_password(password)
    if not given:
        raise click.UsageError("the password must not be empty")
    encoded = given.encode("utf-8", "surrogateescape")
    # Scripts put the output of rabbitmqctl into definitions, as a hash of RabbitMQ's.
    if hashing_algorithm is None and "ctl" in click.get_current_context().command_path.split():
        click.echo(passwords.hash_password(encoded, os.urandom(passwords.SALT_SIZE)))
    else:
        salt = os.urandom(passwords.rabbit_salt_size(algorithm))
        click.echo(passwords.rabbit_hash(encoded, salt, algorithm))


_password_command(
    "add_user",
    "Add a user. The user has no permissions until you run set_permissions. If PASSWORD is "
    "omitted, it is read from standard input or prompted for.",
    "user '{name}' added; grant access with set_permissions",
)
_password_command(
    "change_password",
    "Change a user's password. If PASSWORD is omitted, it is read from standard input or "
    "prompted for.",
    "password of user '{name}' changed",
)
_command(
    "authenticate_user",
    "Check a user's password. Exits with 65 if it is wrong.",
    _authenticate,
    USER,
    PASSWORD,
)
_command(
    "hash_password",
    "Print the hash of a password. Use it for --pre-hashed-password, the password_hash "
    "setting or a definitions file. Does not require a running broker.",
    _hash_password,
    PASSWORD,
    click.option(
        "--hashing-algorithm",
        metavar="NAME",
        help="Print one of RabbitMQ's hashes: sha256, sha512, md5 or pbkdf2_sha256.",
    ),
)

_change_command(
    "clear_password",
    "Disable password login for a user.",
    "password of user '{name}' cleared",
    USER,
)
_change_command(
    "delete_user",
    "Delete a user and close their connections.",
    "user '{name}' deleted",
    USER,
)
_change_command(
    "set_user_tags",
    "Replace a user's tags.",
    "tags of user '{name}' set to {tags}",
    USER,
    TAGS,
)
_change_command(
    "set_user_limits",
    "Set a user's connection, channel and publish rate limits. LIMITS is a JSON object, such as "
    '\'{"max-connections": 10, "max-publish-rate": 500}\'. The keys are max-connections, '
    "max-channels, max-publish-rate (messages per second) and max-publish-byte-rate (bytes per "
    "second).",
    "set the limits of user '{name}'",
    USER,
    LIMITS,
)
_change_command(
    "clear_user_limits",
    "Remove one or all of a user's limits.",
    "limits of user '{name}' cleared: {limit}",
    USER,
    click.argument("limit", default="all"),
)
_change_command(
    "set_permissions",
    "Set a user's permissions in a virtual host. CONFIGURE, WRITE and READ are regular "
    "expressions that match queue and exchange names.",
    "permissions of user '{name}' set in vhost '{vhost}'",
    vhost_option,
    USER,
    *PATTERNS,
)
_change_command(
    "clear_permissions",
    "Revoke a user's access to a virtual host.",
    "permissions of user '{name}' cleared in vhost '{vhost}'",
    vhost_option,
    USER,
)
_change_command(
    "set_topic_permissions",
    "Set a user's topic permissions on an exchange. WRITE and READ are regular expressions "
    "that match routing keys.",
    "topic permissions of user '{name}' set on exchange '{exchange}' in vhost '{vhost}'",
    vhost_option,
    USER,
    EXCHANGE,
    *PATTERNS[1:],
)
_change_command(
    "clear_topic_permissions",
    "Remove a user's topic permissions. Without EXCHANGE, this applies to all exchanges in "
    "the virtual host.",
    "topic permissions of user '{name}' cleared",
    vhost_option,
    USER,
    click.argument("exchange", required=False),
)


# Virtual hosts.

METADATA: Final = (
    click.option("--description", help="Description of the virtual host."),
    click.option("--tags", callback=_split_on_commas, help="Comma-separated tags."),
    click.option("--default-queue-type", help="classic, quorum or stream."),
)

_change_command(
    "add_vhost",
    "Add a virtual host. No user has access until you run set_permissions.",
    "vhost '{name}' added",
    *METADATA,
    VHOST,
)
_change_command(
    "update_vhost_metadata",
    "Change a virtual host's metadata. The metadata is its description, tags and default "
    "queue type.",
    "vhost '{name}' changed",
    *METADATA,
    VHOST,
)
_change_command(
    "set_vhost_tags",
    "Replace a virtual host's tags.",
    "tags of vhost '{name}' set to {tags}",
    VHOST,
    TAGS,
)
_change_command(
    "delete_vhost",
    "Delete a virtual host and everything in it. Its connections are closed.",
    "vhost '{name}' deleted",
    VHOST,
)
_change_command(
    "enable_vhost_deletion_protection",
    "Protect a virtual host from deletion. Its contents can still be deleted.",
    "vhost '{name}' is protected from deletion",
    VHOST,
)
_change_command(
    "disable_vhost_deletion_protection",
    "Allow the deletion of a virtual host again.",
    "vhost '{name}' can be deleted",
    VHOST,
)
_change_command(
    "set_vhost_limits",
    "Set a virtual host's limits. LIMITS is a JSON object, such as "
    '\'{"max-connections": 100, "max-queues": 1000}\'.',
    "set the limits of vhost '{name}'",
    VHOST_AS_NAME_OPTION,
    LIMITS,
)
_change_command(
    "clear_vhost_limits",
    "Remove a virtual host's limits.",
    "limits of vhost '{name}' cleared",
    VHOST_AS_NAME_OPTION,
)


# Policies and parameters.


def _policy_commands(kind: str, noun: str, note: str = "") -> None:
    _change_command(
        f"set_{kind}",
        f"Set {noun}. PATTERN is a regular expression, and DEFINITION is a JSON object.{note}",
        "policy '{name}' set in vhost '{vhost}'",
        vhost_option,
        click.option(
            "--priority",
            default=0,
            show_default=True,
            help="If several policies match, the highest priority wins.",
        ),
        click.option(
            "--apply-to",
            default="all",
            show_default=True,
            help="queues, classic_queues, quorum_queues, streams, exchanges or all.",
        ),
        NAME,
        click.argument("pattern"),
        click.argument("definition", callback=parse_json_object),
    )
    _change_command(
        f"clear_{kind}",
        f"Remove {noun}.",
        "policy '{name}' removed from vhost '{vhost}'",
        vhost_option,
        NAME,
    )


COMPONENT: Final = click.argument("component")

_change_command(
    "set_parameter",
    "Set a virtual host's runtime parameter. VALUE is JSON.",
    "parameter '{name}' of {component} set in vhost '{vhost}'",
    vhost_option,
    COMPONENT,
    NAME,
    VALUE,
)
_change_command(
    "clear_parameter",
    "Remove a virtual host's runtime parameter.",
    "parameter '{name}' of {component} removed from vhost '{vhost}'",
    vhost_option,
    COMPONENT,
    NAME,
)
_change_command(
    "set_global_parameter",
    "Set a global runtime parameter. VALUE is JSON.",
    "global parameter '{name}' set",
    NAME,
    VALUE,
)
_change_command(
    "clear_global_parameter",
    "Remove a global runtime parameter.",
    "global parameter '{name}' removed",
    NAME,
)


# Per-user lists.


def fetch_user_permissions(command: str, user: str, vhost: str) -> tuple[list[str], list[Row]]:
    """Fetch a user's permissions or topic permissions in one virtual host, or in all."""
    columns, rows = request_rows(command, name=user)
    return columns, [row for row in rows if vhost in ("", row[0])]


def _user_list_command(command: str, noun: str) -> None:
    def callback(vhost: str, name: str) -> None:
        print_rows(*fetch_user_permissions(command, name, vhost))

    only = optional_vhost("Limit the list to this virtual host.")
    _command(command, f"List a user's {noun}.", callback, only, USER)


_change_command(
    "enable_feature_flag",
    "Enable a RabbitMQ feature flag. NAME can be `all`. This exists for compatibility: "
    "supported flags are always enabled.",
    "feature flag '{name}' is enabled",
    NAME,
)
_policy_commands("policy", "a policy")
_policy_commands("operator_policy", "an operator policy", " It can only set limits.")
_user_list_command("list_user_permissions", "permissions in all virtual hosts")
_user_list_command("list_user_topic_permissions", "topic permissions")
