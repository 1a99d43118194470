"""Runs `amqbroker ctl` in-process against a test broker."""

from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from types import SimpleNamespace
from unittest.mock import patch

from click.testing import CliRunner, Result

from amqbroker import cli
from amqbroker.testing import Broker


def invoke(running: Broker, *args: str, stdin: str | bytes = "") -> Result:
    """Run a ctl command against `running`."""
    given = ["ctl", "--data-dir", running.config.data_dir, *args]
    return CliRunner().invoke(cli.main, given, input=stdin)


@contextmanager
def while_tail_waits(steps: Iterable[object]) -> Iterator[None]:
    """Make `ctl tail` take the next step whenever it would sleep, and get a Ctrl-C at the end."""
    remaining = iter(steps)

    def sleep(_seconds: float) -> None:
        if next(remaining, KeyboardInterrupt) is KeyboardInterrupt:
            raise KeyboardInterrupt

    with patch("amqbroker.cli.ctl.tail.time", SimpleNamespace(sleep=sleep)):
        yield
