"""`ctl` commands that publish and inspect messages."""

import json
from base64 import b64encode
from collections.abc import Callable
from pathlib import Path
from tempfile import NamedTemporaryFile
from typing import Any, Final

import click

from amqbroker.cli.ctl.command import ctl_command
from amqbroker.cli.ctl.lists import complete_queue, vhost_option
from amqbroker.cli.ctl.message_view import print_messages
from amqbroker.console.client import (
    EXIT_SOFTWARE,
    EXIT_UNAVAILABLE,
    EXIT_USAGE,
    request,
    request_rows,
)
from amqbroker.console.exits import fail
from amqbroker.console.inputs import standard_input
from amqbroker.console.output import print_info, wants_table
from amqbroker.queues.state_names import STATES
from amqbroker.text.json_reader import read_json
from amqbroker.transfer.filter_syntax import HEADER_FIELDS, parse_filter

# The number of body bytes shown of a message that stays in its queue, in the default format.
PREVIEW_BODY_BYTES: Final = 100

INTEGER_PROPERTIES: Final = ("delivery_mode", "priority", "timestamp")
# The longest digit string that is parsed as an integer. Every 64-bit integer is shorter.
NUMBER_DIGITS_MAX: Final = 32

type Filter = dict[str, Any]


def pairs_option[Command: Callable[..., Any]](
    name: str, parameter: str, text: str
) -> Callable[[Command], Command]:
    """Return a repeatable NAME=VALUE option."""
    return click.option(
        name, parameter, metavar="NAME=VALUE", multiple=True, callback=_check_pairs, help=text
    )


def read_filter(_context: click.Context, _parameter: click.Parameter, text: str) -> Filter:
    """Parse the text form of a filter."""
    try:
        return parse_filter(text)
    except ValueError as error:
        raise click.BadParameter(str(error)) from None


def filter_options[Command: Callable[..., Any]](function: Command) -> Command:
    """Add the options --where and --header, which `combine_filters` combines."""
    text = "Match this header; use NAME:=VALUE for a JSON value. Can be repeated."
    where = click.option(
        "--where",
        metavar="FILTER",
        default="",
        callback=read_filter,
        help="Match this filter; see search_messages --help.",
    )
    return where(pairs_option("--header", "headers", text)(function))


def combine_filters(where: Filter, headers: list[str], **options: str | None) -> Filter:
    """Add the conditions of other options to those of --where."""
    given = {"headers": parse_headers(headers) or None, **options}
    added = {field: value for field, value in given.items() if value is not None}
    for field in added:
        if field in where or (field == "headers" and not where.keys().isdisjoint(HEADER_FIELDS)):
            raise click.UsageError(f"give the condition on {field} in --where only")
    return where | added


def _check_pairs(
    _context: click.Context, option: click.Parameter, given: tuple[str, ...]
) -> list[str]:
    for pair in given:
        if "=" not in pair:
            raise click.BadParameter(f"{pair!r} is not of the form NAME=VALUE")
    return list(given)


@ctl_command()
@vhost_option
@click.option("--exchange", default="", help="Target exchange (default: the default exchange).")
@click.option(
    "--file", "file", metavar="FILE", help="Read the body from a file, or - for standard input."
)
@pairs_option(
    "--property",
    "properties",
    "Message property, such as content_type=text/plain or priority=5. Can be repeated.",
)
@pairs_option(
    "--header",
    "headers",
    "String header; use NAME:=VALUE for a JSON value. Can be repeated.",
)
@click.option("--persistent", is_flag=True, help="Shorthand for --property delivery_mode=2.")
@click.option("--confirm", is_flag=True, help="Wait for the publisher confirm.")
@click.argument("routing_key")
@click.argument("body", required=False)
def publish(
    vhost: str,
    exchange: str,
    file: str | None,
    properties: list[str],
    headers: list[str],
    persistent: bool,
    confirm: bool,
    routing_key: str,
    body: str | None,
) -> None:
    """Publish a message.

    Without --exchange, ROUTING_KEY is a queue name. The body comes from BODY, --file or standard
    input. Exits with 69 if the message is unroutable.
    """
    parsed = _parse_properties(properties, headers)
    if persistent:
        parsed["delivery_mode"] = 2
    result = request(
        "publish",
        vhost=vhost,
        exchange=exchange,
        routing_key=routing_key,
        properties=parsed,
        body_base64=b64encode(_read_body(body, file)).decode(),
        confirm=confirm,
    )
    if not result.get("routed"):
        fail(EXIT_UNAVAILABLE, "the message was unroutable and has been dropped")
    print_info("published and confirmed" if result.get("confirmed") else "published")


def _parse_properties(properties: list[str], headers: list[str]) -> dict[str, object]:
    parsed: dict[str, object] = {}
    for pair in properties:
        name, _, value = pair.partition("=")
        # Overlong numbers are sent as strings, so that the broker reports the valid range.
        number = (
            name in INTEGER_PROPERTIES
            and value.isascii()
            and value.isdigit()
            and len(value) <= NUMBER_DIGITS_MAX
        )
        parsed[name] = int(value) if number else value
    table = parse_headers(headers)
    if table:
        parsed["headers"] = table
    return parsed


def parse_headers(headers: list[str]) -> dict[str, object]:
    """Parse NAME=VALUE (string) and NAME:=VALUE (JSON) headers."""
    table: dict[str, object] = {}
    for pair in headers:
        name, _, value = pair.partition("=")
        if name.endswith(":"):
            try:
                table[name[:-1]] = read_json(value)
            except ValueError:
                raise click.BadParameter(f"{value!r} is not valid JSON in {pair!r}") from None
        else:
            table[name] = value
    return table


def _read_body(body: str | None, file: str | None) -> bytes:
    if body is not None and file is not None:
        raise click.UsageError("give either a body or --file, not both")
    if body is not None:
        return body.encode("utf-8", "surrogateescape")
    if file is None or file == "-":
        return standard_input("give a body or --file").buffer.read()
    try:
        return Path(file).read_bytes()
    except OSError as error:
        fail(EXIT_USAGE, f"{file}: cannot be read: {error.strerror}")


@ctl_command()
@vhost_option
@click.option("--count", default=1, show_default=True, help="Maximum number of messages.")
@click.option(
    "--ack/--requeue", default=False, help="Remove the messages, or leave them (the default)."
)
@click.argument("name", metavar="QUEUE", shell_complete=complete_queue)
def get(vhost: str, count: int, ack: bool, name: str) -> None:
    """Show a queue's next messages, or remove them.

    With --ack, the messages are removed, and their bodies are printed whole in every format. A
    body that the format would alter is printed as base64. Without --ack, nothing changes.
    """
    limit = {} if ack else preview_limit()
    columns, rows = request_rows("get", vhost=vhost, name=name, count=count, ack=ack, **limit)
    try:
        print_messages(columns, rows, is_removed=ack)
    except OSError as error:
        if not (ack and rows):
            raise
        with NamedTemporaryFile("w", prefix="messages-", suffix=".json", delete=False) as file:
            json.dump([dict(zip(columns, row, strict=True)) for row in rows], file)
        text = f"cannot print the removed messages: {error.strerror}. They are in {file.name}"
        fail(EXIT_SOFTWARE, text)


@ctl_command()
@vhost_option
@click.option("--count", default=10, show_default=True, help="Maximum number of messages.")
@click.option(
    "--state",
    type=click.Choice(STATES),
    help="Show messages in this state (default: ready and blocked).",
)
@click.option(
    "--offset",
    type=click.IntRange(min=0),
    help="Start at this offset of a stream (default: the oldest message).",
)
@filter_options
@click.argument("name", metavar="QUEUE", shell_complete=complete_queue)
def peek(
    vhost: str,
    count: int,
    state: str | None,
    offset: int | None,
    where: Filter,
    headers: list[str],
    name: str,
) -> None:
    """Show a queue's messages without affecting them."""
    given = {"state": state, "offset": offset, "where": combine_filters(where, headers) or None}
    filters: dict[str, Any] = {key: value for key, value in given.items() if value is not None}
    print_messages(
        *request_rows("peek", vhost=vhost, name=name, count=count, **preview_limit(), **filters),
        if_empty="no messages" if filters else "no messages are ready; --state shows the others",
    )


def preview_limit() -> dict[str, Any]:
    """Return the argument that truncates bodies in the default format, which says that it does."""
    return {"body_bytes_max": PREVIEW_BODY_BYTES} if wants_table() else {}
