"""`ctl --help` lists every command in its section."""

import re

from click.testing import CliRunner

from amqbroker.cli.ctl.group import ctl
from amqbroker.cli.ctl.sections import SECTIONS


def test_every_command_is_in_one_section() -> None:
    assert sorted(name for names in SECTIONS.values() for name in names) == sorted(ctl.commands)


def test_help_lists_each_command_under_its_heading() -> None:
    output = CliRunner().invoke(ctl, ["--help"]).output
    for heading, names in SECTIONS.items():
        section = output.partition(f"\n{heading}:\n")[2].partition("\n\n")[0]
        assert re.findall(r"^  (\w+)", section, re.MULTILINE) == list(names)
