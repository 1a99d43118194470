"""The command lists in `--help`."""

import pytest
from click.testing import CliRunner

from amqbroker import cli


@pytest.mark.parametrize("group", [(), ("ctl",), ("journal",), ("rabbitmqctl",)])
def test_help_truncates_no_summary(group: tuple[str, ...]) -> None:
    usage, *lines = CliRunner().invoke(cli.main, [*group, "--help"]).output.splitlines()
    assert usage.startswith("Usage")
    assert [line for line in lines if line.endswith("...")] == []
