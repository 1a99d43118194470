"""Prints the messages of `ctl peek`, `get` and `search_messages` as one block each.

A table does not suit messages: the headers of a dead letter alone are hundreds of columns wide.
"""

import textwrap
from base64 import b64decode, b64encode
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from typing import Any, Final

import click

from amqbroker.console.output import (
    Row,
    escape_controls,
    format_cell,
    print_more_rows,
    print_rows,
    wants_json,
    wants_table,
    without_formula,
)
from amqbroker.text.formats import format_count

WIDTH: Final = 100
LABEL_WIDTH: Final = 18
# The longest duration that is shown, which `timedelta` can represent.
SECONDS_MAX: Final = 10**12
X_DEATH_HEADER: Final = "x-death"
# Prefixes of the headers that only repeat the oldest or the newest entry of x-death.
DEATH_SUMMARY_PREFIXES: Final = ("x-first-death-", "x-last-death-")

type Fields = Iterator[tuple[str, object]]


def print_messages(
    columns: list[str], rows: list[Row], if_empty: str = "no messages", is_removed: bool = False
) -> None:
    """Print messages as blocks, or as rows if a machine-readable format was selected.

    The output is the only copy of a message that `is_removed`, so it must be exact.
    """
    messages = [dict(zip(columns, row, strict=True)) for row in rows]
    if is_removed and not wants_json():
        messages = [_with_exact_body(each) for each in messages]
    if not wants_table():
        print_rows(columns, [list(each.values()) for each in messages])
        return
    blocks = [format_message(number, each, is_removed) for number, each in enumerate(messages, 1)]
    if blocks:
        click.echo("\n\n".join(blocks))
    else:
        click.echo(if_empty, err=True)


def print_next_messages(messages: list[dict[str, Any]], first_number: int) -> None:
    """Print the next messages of an endless series."""
    if wants_table():
        blocks = (format_message(*numbered) for numbered in enumerate(messages, first_number))
        click.echo("\n\n".join(blocks) + "\n")
    else:
        rows = [list(each.values()) for each in messages]
        print_more_rows(list(messages[0]), rows, is_first=first_number == 1)


def _with_exact_body(message: dict[str, Any]) -> dict[str, Any]:
    """Encode a body as base64 if the selected format would alter it beyond recovery."""
    text = message["payload"]
    if wants_table():
        # Its own backslashes could not be told from those of escapes.
        is_exact = text.isprintable() or "\\" not in text
    else:
        is_exact = text.isprintable() and without_formula(text, text) == text
    if is_exact or message["payload_encoding"] == "base64":
        return message
    return message | {"payload": b64encode(text.encode()).decode(), "payload_encoding": "base64"}


def format_message(number: int, message: dict[str, Any], is_exact: bool = False) -> str:
    """Format a message as labelled lines, which are wrapped unless it `is_exact`."""
    lines = [f"Message {number}"]
    for label, value in _message_fields(message):
        text = f"{label:<{LABEL_WIDTH - 1}} {escape_controls(format_cell(value))}"
        if is_exact:
            lines.append(f"  {text}")
            continue
        if len(text) + 2 <= WIDTH:
            lines.append(f"  {text}".rstrip(" "))
            continue
        lines += textwrap.wrap(
            text,
            WIDTH,
            initial_indent="  ",
            subsequent_indent=" " * (LABEL_WIDTH + 2),
            break_on_hyphens=False,
        )
    return "\n".join(lines)


def _message_fields(message: dict[str, Any]) -> Fields:
    fields = dict(message)
    payload, encoding = fields.pop("payload"), fields.pop("payload_encoding")
    size = fields.pop("payload_bytes")
    properties = dict(fields.pop("properties"))
    headers = properties.pop("headers", None) or {}

    if "ref" in fields:
        yield from _location_fields(fields)
    yield "body", payload
    is_binary = encoding == "base64"
    printed = len(b64decode(payload) if is_binary else payload.encode())
    notes = ", base64" if is_binary else ""
    notes += f", first {printed:,} shown (--json shows more)" if printed < size else ""
    yield "size", format_count(size, "byte") + notes
    yield "exchange", fields.pop("exchange") or "amq.default"
    yield from ((name, value) for name, value in fields.items() if value is not None)
    yield from properties.items()
    yield from _header_fields(headers)


def _location_fields(fields: dict[str, Any]) -> Fields:
    """Remove the fields that only a search result has, and yield them in a readable form."""
    queue, exchange = fields.pop("queue"), fields.pop("delayed_exchange")
    place = f"queue '{queue}'" if exchange is None else f"delayed exchange '{exchange}'"
    medium = "on disk" if fields.pop("on_disk") else "in memory"
    yield "found in", f"{place} on node {fields.pop('node')}, {medium}"
    yield "state", f"{fields.pop('state')}: {fields.pop('why')}"
    holder = fields.pop("holder")
    if holder is not None:
        tag = holder["consumer_tag"]
        parts = [f"consumer '{tag}'" if tag else "basic.get", f"user '{holder['user']}'"]
        parts += [holder["client"], holder["channel"], f"for {holder['held_s']:.0f} s"]
        yield "held by", ", ".join(filter(None, parts))
    for name, label in (("age_s", "age"), ("due_in_s", "due in"), ("expires_in_s", "expires in")):
        if (seconds := fields.pop(name)) is not None:
            yield label, str(timedelta(seconds=min(round(seconds), SECONDS_MAX)))
    yield "ref", fields.pop("ref")


def _header_fields(headers: dict[str, Any]) -> Fields:
    deaths = headers.get(X_DEATH_HEADER)
    # Publishers can set x-death to anything. An unusual value is printed like any other header.
    history = [_format_death(each) for each in deaths] if isinstance(deaths, list) else []
    has_history = bool(history) and all(history)
    if has_history:
        yield from (("dead-lettered", line) for line in history)
    for name, value in headers.items():
        if not (
            has_history and (name == X_DEATH_HEADER or name.startswith(DEATH_SUMMARY_PREFIXES))
        ):
            yield "header", f"{name}: {format_cell(value)}"


def _format_death(death: object) -> str:
    """Describe one x-death entry, or return "" if it is malformed."""
    if not isinstance(death, dict) or not {"queue", "reason"} <= death.keys():
        return ""
    details = dict(death)
    text = f"{details.pop('reason')} in queue '{details.pop('queue')}'"
    if isinstance(details.get("attempts"), int):
        text += f" after {format_count(details.pop('attempts'), 'attempt')}"
    if isinstance(details.get("count"), int):
        text += f", {format_count(details.pop('count'), 'time')}"
    if isinstance(details.get("time"), int) and 0 <= details["time"] < 2**32:
        when = datetime.fromtimestamp(details.pop("time"), UTC)
        text += f", at {when:%Y-%m-%d %H:%M:%S} UTC"
    if details.get("exchange") == "":
        del details["exchange"]
    return text + "".join(f", {name} {format_cell(value)}" for name, value in details.items())
