"""Lets an installation finish, or return to the previous settings, without its SSH connection."""

import io
import signal
import sys
from typing import Any, override

from amqbroker.console.output import guard_terminal


class _Output(io.FileIO):
    """Discards what nobody reads any more."""

    @override
    def write(self, data: Any) -> int:
        try:
            return super().write(data)
        except OSError:
            return len(data)


def survive_hangup() -> None:
    """Also make SIGTERM raise KeyboardInterrupt, so that a drained node is revived."""
    # A terminal signals its whole process group, and only an ignored signal is inherited.
    signal.signal(signal.SIGHUP, signal.SIG_IGN)
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    if sys.stdout is sys.__stdout__ or sys.stdout.isatty():
        sys.stdout, sys.stderr = (
            io.TextIOWrapper(_Output(number, "w", closefd=False), write_through=True)
            for number in (1, 2)
        )
        guard_terminal()
