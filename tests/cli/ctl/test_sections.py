"""`ctl --help` and docs/CTL.md list the same commands in the same sections."""

from __future__ import annotations

import re
from collections.abc import Sequence
from pathlib import Path

import click
from click.testing import CliRunner

from amqbroker.cli.ctl.group import ctl
from amqbroker.cli.ctl.sections import SECTIONS

ROOT = Path(__file__).parents[3]
# Commands that RabbitMQ's tools lack.
OWN = (
    *("backup", "cancel_move", "change_queue", "delete_stream_offset", "get", "let_lead"),
    *("list_blocked_groups", "list_moves", "list_stream_offsets", "migrate", "move_messages"),
    *("pause_queue", "peek", "publish", "reload", "renew_cluster", "resume_queue", "retry_now"),
    *("set_stream_offset", "take_over"),
)


def table(names: Sequence[str]) -> str:
    """Return the table that docs/CTL.md must have for these commands."""
    lines = ["| Command | Description |", "|---|---|"]
    for name in names:
        command = ctl.commands[name]
        words = [f"`{name}`"]
        words += [
            parameter.make_metavar(click.Context(command))
            for parameter in command.params
            if isinstance(parameter, click.Argument)
        ]
        lines.append(f"| {' '.join(words)} | {command.get_short_help_str(300)} |")
    return "\n".join(lines)


def test_every_command_is_in_one_section() -> None:
    assert sorted(name for names in SECTIONS.values() for name in names) == sorted(ctl.commands)


def test_help_has_sections() -> None:
    output = CliRunner().invoke(ctl, ["--help"]).output
    assert all(f"\n{heading}:\n" in output for heading in SECTIONS)


def test_the_page_has_every_command() -> None:
    page = (ROOT / "docs" / "CTL.md").read_text(encoding="utf-8")
    for heading, names in SECTIONS.items():
        expected = f"### {heading}\n\n{table(names)}\n\n"
        assert expected in page, expected
    _, _, after = page.partition("RabbitMQ does not have ")
    assert tuple(re.findall(r"`(\w+)`", after.partition(".")[0])) == OWN
