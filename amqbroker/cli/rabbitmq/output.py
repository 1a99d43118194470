"""The output formats of RabbitMQ's tools: tab-separated columns, JSON, CSV and Erlang terms."""

import csv
import io
import json
import sys
from collections.abc import Sequence
from typing import Final, final

from amqbroker.console.output import escape_controls, format_rows, printable, without_formula
from amqbroker.exchanges.terms import field_type
from amqbroker.management.erlang import json_term

TABLE: Final = "table"
JSON: Final = "json"
CSV: Final = "csv"
ERLANG: Final = "erlang"
PRETTY_TABLE: Final = "pretty_table"
FORMATS: Final = (TABLE, JSON, CSV, ERLANG, PRETTY_TABLE)

# Columns that hold AMQP field tables. Objects in other columns are user-supplied JSON.
TABLE_COLUMNS: Final = ("arguments", "client_properties")


@final
class Rows:
    """A tabular result.

    `streamed` is true for lists that RabbitMQ prints row by row. An empty streamed list prints
    nothing, whereas any other empty list prints a blank line.
    """

    def __init__(
        self,
        columns: Sequence[str],
        rows: Sequence[Sequence[object]],
        streamed: bool = False,
        has_headers: bool = True,
    ) -> None:
        self.columns = columns
        self.rows = rows
        self.is_streamed = streamed
        self.has_headers = has_headers


@final
class Document:
    """A result with a human-readable form (`text`, optional) and a JSON form (`value`)."""

    def __init__(self, text: str | None, value: object) -> None:
        self.text = text
        self.value = value


def rows_text(table: Rows, form: str, has_headers: bool) -> str | None:
    """Format rows without a trailing newline. Return None if nothing should be printed."""
    columns, rows = table.columns, table.rows
    if form == JSON:
        objects = [json_text(_row_json(columns, row)) for row in rows]
        if not rows and not table.is_streamed:
            return "[]"
        return "\n".join(["[", *_with_leading_commas(objects), "]"])
    if not rows:
        return None if table.is_streamed else ""
    if form == ERLANG:
        terms = ",\n ".join(_row_as_erlang_term(columns, row) for row in rows)
        return f"[{terms}]"
    cells = [
        [_format_cell(column, value) for column, value in zip(columns, row, strict=True)]
        for row in rows
    ]
    if form == PRETTY_TABLE:
        return format_rows(list(columns), [list(row) for row in cells], TABLE, has_headers)
    if form == CSV:
        cells = [
            list(map(without_formula, *pair, strict=False))
            for pair in zip(rows, cells, strict=True)
        ]
    if sys.stdout.isatty():
        # A tab or a line break in a name would forge a column or a row.
        cells = [list(map(escape_controls, row)) for row in cells]
    if has_headers and table.has_headers:
        cells.insert(0, list(columns))
    if form == CSV:
        out = io.StringIO()
        csv.writer(out, quoting=csv.QUOTE_ALL, lineterminator="\n").writerows(cells)
        return out.getvalue().removesuffix("\n")
    return "\n".join("\t".join(row) for row in cells)


def json_text(value: object) -> str:
    """Serialize a value as compact JSON, as RabbitMQ does."""
    return printable(json.dumps(value, ensure_ascii=False, separators=(",", ":")))


def _with_leading_commas(objects: list[str]) -> list[str]:
    return [text if index == 0 else f",{text}" for index, text in enumerate(objects)]


def _row_json(columns: Sequence[str], row: Sequence[object]) -> dict[str, object]:
    fields: dict[str, object] = {}
    for column, value in zip(columns, row, strict=True):
        if column in TABLE_COLUMNS and isinstance(value, dict):
            fields[column] = _with_type_tags(value)
        elif isinstance(value, dict) or column == "value":
            fields[column] = json_text(value)
        else:
            fields[column] = "" if value is None else value
    return fields


def _with_type_tags(value: object) -> object:
    """Convert a field table to nested [name, type, value] lists."""
    if isinstance(value, dict):
        return [[name, field_type(item), _with_type_tags(item)] for name, item in value.items()]
    if isinstance(value, list):
        return [[field_type(item), _with_type_tags(item)] for item in value]
    return value


def _row_as_erlang_term(columns: Sequence[str], row: Sequence[object]) -> str:
    pairs = [f"{{{column},{json_term(value)}}}" for column, value in zip(columns, row, strict=True)]
    return f"[{','.join(pairs)}]"


def _format_cell(column: str, value: object) -> str:
    """Format a value for a tab-separated cell."""
    if value is None:
        return ""
    if isinstance(value, str) and column != "value":
        return printable(value)
    if column in TABLE_COLUMNS:
        return _untagged_erlang_term(value)
    if isinstance(value, list) and column != "value":
        return f"[{', '.join(_format_cell('', item) for item in value)}]"
    return json_text(value)


def _untagged_erlang_term(value: object) -> str:
    """Format a field value as RabbitMQ's tools do: an Erlang term without type tags."""
    if isinstance(value, dict):
        pairs = [
            f"{{{json_text(name)},{_untagged_erlang_term(item)}}}" for name, item in value.items()
        ]
        return f"[{','.join(pairs)}]"
    if isinstance(value, list):
        return f"[{','.join(map(_untagged_erlang_term, value))}]"
    return json_text(value)
