"""`ctl` commands that export and import definitions in RabbitMQ's format."""

import json
import re
from typing import TYPE_CHECKING, Any, Final

import click

from amqbroker.cli.ctl.command import ctl_command
from amqbroker.cli.ctl.lists import optional_vhost
from amqbroker.cli.rabbitmqadmin import write_private
from amqbroker.console.client import (
    EXIT_DATA,
    EXIT_USAGE,
    Response,
    request_long_running,
)
from amqbroker.console.definitions import exported_definitions
from amqbroker.console.exits import fail
from amqbroker.console.inputs import standard_input
from amqbroker.console.output import json_document, print_info, print_warnings, wants_json
from amqbroker.console.progress import show_time_during

if TYPE_CHECKING:
    from amqbroker.rabbitmq_versions import Version

STDIO: Final = "-"


def _parse_version(
    _context: click.Context, _option: click.Parameter, text: str | None
) -> Version | None:
    from amqbroker.rabbitmq_versions import OLDEST_VERSION

    if text is None:
        return None
    match = re.fullmatch(r"([0-9]{1,3})\.([0-9]{1,3})(\.[0-9]+)?", text)
    if match is None or (version := (int(match[1]), int(match[2]))) < OLDEST_VERSION:
        raise click.BadParameter("must be a version of RabbitMQ from 3.10 on, such as 4.2")
    return version


@ctl_command()
@click.option(
    "--for-rabbitmq",
    "version",
    metavar="VERSION",
    callback=_parse_version,
    help="Omit the settings that this version of RabbitMQ rejects, such as 3.13 or 4.2.",
)
@optional_vhost("Export only this virtual host's policies, parameters and topology.")
@click.argument("file", default=STDIO)
def export_definitions(version: Version | None, vhost: str, file: str) -> None:
    """Export definitions in RabbitMQ's format, as JSON or YAML.

    Writes users, virtual hosts, permissions, policies, queues, exchanges and bindings to FILE, or
    to standard output if FILE is - or omitted. The file contains password hashes, so it is made
    readable only by its owner.

    A FILE whose name ends in .yaml or .yml gets YAML, and any other gets JSON.
    """
    document = exported_definitions(vhost)
    if version is not None:
        document = _adapt_to_rabbitmq(document, version)
    if file.lower().endswith((".yaml", ".yml")):
        from amqbroker.management.definitions.yaml_files import to_yaml

        text = to_yaml(document)
        if version is not None:
            print_warnings(["RabbitMQ reads only JSON: for it, export to a .json file"])
    else:
        text = json_document(document) + "\n"
    if file == STDIO:
        click.echo(text, nl=False)
        return
    try:
        write_private(file, text.encode())
    except OSError as error:
        fail(EXIT_USAGE, f"{file}: cannot be written: {error.strerror}")
    counts = {name: len(items) for name, items in document.items() if isinstance(items, list)}
    print_info(f"{file}: {_format_counts(counts) or 'nothing'}")


def _adapt_to_rabbitmq(document: dict[str, Any], version: Version) -> Response:
    """Return the definitions that RabbitMQ accepts, and report what else a rollback needs."""
    from amqbroker.management.definitions.rollback import Rollback, has_unreadable_hash

    rollback = Rollback(document, version)
    lines = [f"omitted {text}" for text in rollback.omissions] + rollback.schedule_warnings()
    lines += [
        f"user '{user['name']}' needs a new password, because RabbitMQ cannot read its hash"
        for user in document.get("users", ())
        if has_unreadable_hash(user, version)
    ]
    lines += [f"RabbitMQ needs the plugin {name}" for name in rollback.required_plugins()]
    print_warnings(lines)
    return rollback.document


@ctl_command()
@optional_vhost("Import into this virtual host, and change nothing outside it.")
@click.option(
    "--strict",
    is_flag=True,
    help="Import nothing if an unsupported setting would change which messages a queue keeps or "
    "refuses.",
)
@click.argument("file", default=STDIO)
def import_definitions(vhost: str, strict: bool, file: str) -> None:
    """Import definitions from RabbitMQ or amqbroker.

    Reads JSON or YAML from FILE, or from standard input if FILE is - or omitted. The whole file is
    validated first: if it has an error, nothing changes and the exit code is 65. Existing queues
    and exchanges are left unchanged.

    Unsupported settings are reported on standard error. The last lines list the queues where this
    changes which messages are kept or refused.
    """
    import_document(read_definitions(file), vhost, strict)


def import_document(document: dict[str, object], vhost: str = "", strict: bool = False) -> None:
    """Import parsed definitions, and print the result."""
    show_time_during("import_definitions", "Importing")
    result = request_long_running(
        "import_definitions", definitions=document, vhost=vhost, strict=strict
    )
    if wants_json():
        click.echo(json.dumps(result, ensure_ascii=False))
        return
    imported = result.get("imported")
    counts = imported if isinstance(imported, dict) else {}
    print_warnings(result.get("notes"))
    print_info(f"imported: {_format_counts(counts) or 'nothing new'}")
    print_warnings(result.get("losses"))


def _format_counts(counts: dict[str, int]) -> str:
    from amqbroker.management.definitions.export import format_counts

    return format_counts(counts)


def read_definitions(file: str) -> dict[str, object]:
    """Read definitions from a file or from standard input, or exit."""
    from amqbroker.management.definitions.files import read_document

    try:
        if file == STDIO:
            return read_document(standard_input("specify a FILE").buffer)
        with open(file, "rb") as stream:
            return read_document(stream)
    except OSError as error:
        fail(EXIT_USAGE, f"{file}: cannot be read: {error.strerror}")
    except ValueError as error:
        fail(EXIT_DATA, f"{file}: {error}")
