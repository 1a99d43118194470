"""Reads documents and passwords from standard input."""

import sys
from typing import Final, TextIO

import click

from amqbroker.text.decoding import decode_text

PASSWORD_BYTES_MAX: Final = 65_536


def standard_input(hint: str) -> TextIO:
    """Return stdin. If stdin is closed, raise a usage error that includes `hint`."""
    found: TextIO | None = sys.stdin
    if found is None:
        raise click.UsageError(f"standard input is closed: {hint}")
    return found


def password_from(stdin: TextIO) -> str | None:
    """Return the first line of a pipe or file without its line end, or None if there is none."""
    try:
        if len(data := stdin.buffer.readline(PASSWORD_BYTES_MAX + 1)) > PASSWORD_BYTES_MAX:
            raise ValueError(f"the line is longer than {PASSWORD_BYTES_MAX:,} bytes")
        line = decode_text(data)
    except ValueError as error:
        raise click.UsageError(f"the password on standard input: {error}") from None
    return line.rstrip("\r\n") if line else None
