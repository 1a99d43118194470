"""Prints command results as tables, JSON, CSV or TSV.

Values other than strings are written as JSON in every format, so a boolean is always `true` or
`false`, and an argument table is a JSON object in its cell. Errors and progress go to standard
error.
"""

import csv
import io
import json
import sys
from collections.abc import Callable
from typing import Final, TextIO, final, override

import click

FORMATS: Final = ("table", "json", "csv", "tsv")
# Accepted as an alias of "table", for compatibility with rabbitmqctl.
PRETTY_TABLE: Final = "pretty_table"
FORMULA_STARTS: Final = ("=", "+", "-", "@", "\t", "\r")

_FORMAT_KEY: Final = "amqbroker.format"
_QUIET_KEY: Final = "amqbroker.quiet"
_NO_HEADERS_KEY: Final = "amqbroker.no_headers"

type Row = list[object]


def output_options[Command: Callable[..., None]](command: Command) -> Command:
    """Add the output options. As in rabbitmqctl, every command accepts them."""
    command = click.option(
        "-q",
        "--quiet",
        is_flag=True,
        expose_value=False,
        callback=_store_in_meta(_QUIET_KEY),
        help="Suppress informational messages.",
    )(command)
    command = click.option(
        "-s",
        "--silent",
        "--no-table-headers",
        is_flag=True,
        expose_value=False,
        callback=_store_in_meta(_NO_HEADERS_KEY),
        help="Omit column headers.",
    )(command)
    command = click.option(
        "--json",
        is_flag=True,
        expose_value=False,
        callback=_store_json,
        help="Shorthand for --formatter json.",
    )(command)
    return click.option(
        "--formatter",
        type=click.Choice((*FORMATS, PRETTY_TABLE)),
        expose_value=False,
        callback=_store_format,
        help="Output format. Results that are not lists are printed as text or JSON.",
    )(command)


def _store_in_meta(key: str) -> Callable[[click.Context, click.Parameter, object], None]:
    """Return a click callback that stores an option's value in `context.meta`.

    The group and its commands share `meta`, so the option can come before or after the command
    name.
    """

    def store(context: click.Context, _option: click.Parameter, value: object) -> None:
        if value:
            context.meta[key] = value

    return store


def _store_format(context: click.Context, _option: click.Parameter, value: str | None) -> None:
    if value:
        context.meta[_FORMAT_KEY] = "table" if value == PRETTY_TABLE else value


def _store_json(context: click.Context, _option: click.Parameter, value: bool) -> None:
    if value:
        context.meta[_FORMAT_KEY] = "json"


def print_warnings(lines: object) -> None:
    """Print a list of warnings on standard error."""
    for line in lines if isinstance(lines, list) else []:
        click.echo(f"amqbroker: {printable(str(line))}", err=True)


def print_info(text: str) -> None:
    """Print an informational message, unless --quiet was given.

    With JSON output, the message is wrapped in an object.
    """
    if not is_quiet():
        click.echo(json.dumps({"message": printable(text)}) if wants_json() else text)


def is_quiet() -> bool:
    """Return whether --quiet was given."""
    return bool(click.get_current_context().meta.get(_QUIET_KEY))


def wants_json() -> bool:
    """Return whether JSON output was requested."""
    return bool(click.get_current_context().meta.get(_FORMAT_KEY) == "json")


def wants_table() -> bool:
    """Return whether the output is in the default, human-readable format."""
    return bool(click.get_current_context().meta.get(_FORMAT_KEY, "table") == "table")


def wants_headers() -> bool:
    """Return False if --silent asks for nothing but rows."""
    return not click.get_current_context().meta.get(_NO_HEADERS_KEY)


def print_rows(columns: list[str], rows: list[Row]) -> None:
    """Print rows in the selected format."""
    meta = click.get_current_context().meta
    text = format_rows(columns, rows, meta.get(_FORMAT_KEY, "table"), wants_headers())
    if text:
        # Otherwise click would remove colour sequences from the values in a pipe.
        click.echo(text, color=True)


def print_more_rows(columns: list[str], rows: list[Row], *, is_first: bool) -> None:
    """Print a part of an endless list. As JSON, each row is one line."""
    form = click.get_current_context().meta.get(_FORMAT_KEY, "table")
    if form == "json":
        lines = (
            json.dumps(dict(zip(columns, row, strict=True)), ensure_ascii=False) for row in rows
        )
        text = "\n".join(lines).encode(errors="backslashreplace").decode()
        click.echo(_for_terminal(text, _JSON_ESCAPES))
    else:
        click.echo(format_rows(columns, rows, form, is_first and wants_headers()), color=True)


def format_rows(columns: list[str], rows: list[Row], form: str, has_headers: bool = True) -> str:
    """Format rows as text, without a trailing newline.

    Only a terminal gets escapes in CSV and TSV, because a program could not reverse them.
    """
    if form == "json":
        objects = [dict(zip(columns, row, strict=True)) for row in rows]
        return _for_terminal(json_document(objects), _JSON_ESCAPES)
    if form == "table":
        return _format_table(columns, [list(map(format_cell, row)) for row in rows], has_headers)
    headers = [columns] if has_headers else []
    cells = headers + [
        [without_formula(value, format_cell(value)) for value in row] for row in rows
    ]
    if form == "csv":
        return _for_terminal("\n".join(map(_csv_line, cells)), _CSV_ESCAPES)
    lines = ("\t".join(cell.translate(_TSV_SEPARATORS) for cell in row) for row in cells)
    return _for_terminal("\n".join(lines), _TSV_ESCAPES)


def without_formula(value: object, cell: str) -> str:
    """Return a value's cell, with an apostrophe before text that a spreadsheet would evaluate.

    A spreadsheet may first remove quotes and spaces.
    """
    is_formula = isinstance(value, str) and cell.lstrip('" ').startswith(FORMULA_STARTS)
    return f"'{cell}" if is_formula else cell


def _csv_line(cells: list[str]) -> str:
    # With the default line terminator, every Python version quotes a carriage return.
    out = io.StringIO()
    csv.writer(out).writerow(cells)
    return out.getvalue().removesuffix("\r\n")


# The escape sequence for each control character. Names chosen by clients may contain control
# characters, which must not reach a terminal.
_CONTROL_ESCAPES: Final = {code: f"\\x{code:02x}" for code in (*range(32), *range(127, 160))}
# These characters reorder the text around them.
_BIDI_ESCAPES: Final = {
    code: f"\\u{code:04x}" for code in (*range(0x202A, 0x202F), *range(0x2066, 0x206A))
}
_TSV_ESCAPES: Final = _CONTROL_ESCAPES | _BIDI_ESCAPES | str.maketrans({"\t": "\t", "\n": "\n"})
_TSV_SEPARATORS: Final = str.maketrans("\t\n\r", "   ")
_CSV_ESCAPES: Final = _TSV_ESCAPES | {ord("\r"): "\r"}
_JSON_ESCAPES: Final = {code: f"\\u{code:04x}" for code in _TSV_ESCAPES if code >= 127}


def _for_terminal(text: str, escapes: dict[int, str]) -> str:
    return text.translate(escapes) if sys.stdout and sys.stdout.isatty() else text


@final
class _Terminal(io.TextIOWrapper):
    """A text stream that escapes control characters other than tabs and line feeds."""

    def __init__(self, original: io.TextIOWrapper) -> None:
        super().__init__(original.buffer, original.encoding, original.errors, line_buffering=True)
        self.original = original

    @override
    def write(self, text: str) -> int:
        super().write(str.translate(text, _TSV_ESCAPES))
        return len(text)


def guard_terminal() -> None:
    """Keep all control sequences in a command's output from the terminal, whatever prints them."""
    for name in ("stdout", "stderr"):
        stream = getattr(sys, name)
        if type(stream) is io.TextIOWrapper and stream.isatty():
            setattr(sys, name, _Terminal(stream))


def progress_stream() -> TextIO:
    """Return standard error without that guard, for a display that moves the cursor."""
    return sys.stderr.original if isinstance(sys.stderr, _Terminal) else sys.stderr


def escape_controls(text: str) -> str:
    """Replace control characters with hexadecimal escapes."""
    return _for_terminal(text.translate(_CONTROL_ESCAPES), _BIDI_ESCAPES)


def _format_table(columns: list[str], cells: list[list[str]], has_headers: bool) -> str:
    from tabulate import tabulate

    return tabulate(
        [[escape_controls(cell) for cell in row] for row in cells],
        headers=columns if has_headers else (),
        tablefmt="simple" if has_headers else "plain",
        disable_numparse=True,
        preserve_whitespace=True,
    )


def format_cell(value: object) -> str:
    """Format a value for a table cell."""
    if isinstance(value, str):
        return printable(value)
    if value is None:
        return ""
    return printable(json.dumps(value, ensure_ascii=False))


def json_document(value: object) -> str:
    """Format JSON, with escapes for the bytes of names that are not UTF-8, as the HTTP API does."""
    text = json.dumps(value, ensure_ascii=False, indent=1)
    return text.encode(errors="backslashreplace").decode()


def printable(text: str) -> str:
    """Replace surrogate escapes, which stand for invalid bytes in names, with U+FFFD."""
    return text.encode("utf-8", "surrogateescape").decode("utf-8", "replace")


def json_option[Command: Callable[..., None]](command: Command) -> Command:
    """Add the --json flag."""
    return click.option("--json", "as_json", is_flag=True, help="Print one JSON object per line.")(
        command
    )


def print_json(kind: str, **fields: object) -> None:
    """Print one JSON object on a single line."""
    text = json.dumps({"kind": kind, **fields}, ensure_ascii=False, default=str)
    click.echo(printable(text))
