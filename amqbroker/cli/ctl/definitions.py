"""Commands of `amqbroker ctl` for definitions: RabbitMQ's JSON, out of a broker and into one."""

from __future__ import annotations

import json
import os
from pathlib import Path
from typing import Final

import click

from amqbroker.cli.client import EXIT_DATA, EXIT_USAGE, Answer, ask_long, ask_rows, broker_options
from amqbroker.cli.common import fail, standard_input
from amqbroker.cli.ctl.lists import vhost_names
from amqbroker.cli.output import output_options, printable, say, wants_json

# RabbitMQ's files have these, also when they are empty.
SECTIONS: Final = (
    "users",
    "vhosts",
    "permissions",
    "topic_permissions",
    "parameters",
    "global_parameters",
    "policies",
    "queues",
    "exchanges",
    "bindings",
)
STANDARD: Final = "-"


@click.command("export_definitions")
@broker_options
@output_options
@click.argument("file", default=STANDARD)
def export_definitions(file: str) -> None:
    """Write users, virtual hosts, permissions, policies, queues, exchanges and bindings to a FILE
    that RabbitMQ and amqbroker can import; - or nothing is standard output.

    The hashes of passwords are in it: only its owner can read the file.
    """
    document: Answer = {}
    lists: dict[str, list[object]] = {name: [] for name in SECTIONS}
    _, rows = ask_rows("export_definitions")
    for section, item in rows:
        if section == "" and isinstance(item, dict):
            document.update(item)
        else:
            lists.setdefault(str(section), []).append(item)
    document.update(lists)
    text = printable(json.dumps(document, ensure_ascii=False, indent=1)) + "\n"
    if file == STANDARD:
        click.echo(text, nl=False)
        return
    try:
        descriptor = os.open(file, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600)
        with open(descriptor, "w", encoding="utf-8") as out:
            out.write(text)
    except OSError as error:
        fail(EXIT_USAGE, f"{file}: cannot be written: {error.strerror}")
    say(f"{file}: {_counted({name: len(items) for name, items in lists.items()}) or 'nothing'}")


@click.command("import_definitions")
@broker_options
@output_options
@click.option(
    "-p",
    "--vhost",
    default="",
    shell_complete=vhost_names,
    help="The virtual host of what names none, as in RabbitMQ's files of one virtual host.",
)
@click.option(
    "--strict",
    is_flag=True,
    help="Import nothing if a queue would keep or refuse other messages than the FILE says.",
)
@click.argument("file", default=STANDARD)
def import_definitions(vhost: str, strict: bool, file: str) -> None:
    """Import a FILE of definitions, of RabbitMQ or of amqbroker; - or nothing is standard input.

    The whole file is checked first: with a mistake in it nothing is changed, and the exit code is
    65. What cannot be honoured is named on standard error; the last lines name the queues that keep
    or refuse other messages by that. Queues and exchanges that are there already stay as they are.
    """
    answer = ask_long("import_definitions", definitions=_read(file), vhost=vhost, strict=strict)
    if wants_json():
        click.echo(json.dumps(answer, ensure_ascii=False))
        return
    imported = answer.get("imported")
    counts = imported if isinstance(imported, dict) else {}
    _warn(answer.get("notes"))
    say(f"imported: {_counted(counts) or 'nothing new'}")
    _warn(answer.get("losses"))


def _warn(lines: object) -> None:
    for line in lines if isinstance(lines, list) else []:
        click.echo(f"amqbroker: {printable(str(line))}", err=True)


def _counted(counts: dict[str, int]) -> str:
    from amqbroker.management.definitions.export import counted

    return counted(counts)


def _read(file: str) -> dict[str, object]:
    from amqbroker.management.definitions.export import read_document

    try:
        if file == STANDARD:
            octets = standard_input("name a FILE").buffer.read()
        else:
            octets = Path(file).read_bytes()
        return read_document(octets)
    except OSError as error:
        fail(EXIT_USAGE, f"{file}: cannot be read: {error.strerror}")
    except ValueError as error:
        fail(EXIT_DATA, f"{file}: {error}")


DEFINITION_COMMANDS: Final = (export_definitions, import_definitions)
