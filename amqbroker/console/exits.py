"""Reports the errors of a command, and ends it with an exit code."""

import signal
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final, NoReturn

import click

from amqbroker.text.redaction import text_without_secrets

EXIT_FAILED: Final = 1
EXIT_USAGE: Final = 2


class Failure(SystemExit):
    """Ends a command whose error `lines` have been printed."""

    def __init__(self, code: int, lines: list[str]) -> None:
        super().__init__(code)
        self.lines = lines


def fail(code: int, *lines: str) -> NoReturn:
    """Print `lines` on standard error, with passwords redacted, and exit with `code`."""
    from logging import ERROR  # A command that succeeds starts sooner without it.

    redacted = list(map(text_without_secrets, lines))
    for line in redacted:
        report(ERROR, line)
    raise Failure(code, redacted)


@contextmanager
def interrupted_by(*signals: int) -> Iterator[None]:
    """Treat these signals like Ctrl-C while the block runs, unless they are ignored (`nohup`)."""
    heeded = [number for number in signals if signal.getsignal(number) != signal.SIG_IGN]
    handlers = {number: signal.signal(number, signal.default_int_handler) for number in heeded}
    try:
        yield
    finally:
        for number, handler in handlers.items():
            signal.signal(number, handler)


def report(level: int, line: str) -> None:
    """Print a line on standard error, with the prefix of its log level if systemd reads it."""
    from amqbroker.server.systemd import level_prefixes

    click.echo(f"{level_prefixes(sys.stderr).get(level, '')}amqbroker: {line}", err=True)
