"""Runs `amqbroker ctl` in-process against a test broker."""

from __future__ import annotations

from click.testing import CliRunner, Result

from amqbroker import cli
from amqbroker.testing import Broker


def invoke(running: Broker, *args: str, stdin: str | bytes = "") -> Result:
    """Run a ctl command against `running`."""
    given = ["ctl", "--data-dir", running.config.data_dir, *args]
    return CliRunner().invoke(cli.main, given, input=stdin)
