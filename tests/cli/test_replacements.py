"""Hints for unsupported commands of RabbitMQ's tools."""

import re
from pathlib import Path

from amqbroker.cli.ctl.group import ctl
from amqbroker.cli.rabbitmq.tool import rabbitmqctl
from amqbroker.cli.replacements import REPLACEMENTS
from amqbroker.config import environment_variables

KNOWN = Path(__file__).parent / "rabbitmq" / "known.txt"
# The commands that the source of RabbitMQ 4.4 adds to the recorded ones.
NEWER = (
    *("grow_to_count", "transfer_leadership"),
    *("list_channel_interceptors", "set_channel_interceptor_priorities"),
    *("sole_connection_force_delete", "sole_connection_status"),
)


def test_every_rabbitmq_command_exists_or_has_a_replacement_hint() -> None:
    known = [*KNOWN.read_text(encoding="utf-8").split(), *NEWER]
    there = {*rabbitmqctl.commands, *ctl.commands, *REPLACEMENTS}
    assert [name for name in known if name not in there] == []
    assert [name for name in REPLACEMENTS if name not in known] == []


def test_replacement_hints_name_only_existing_commands_and_settings() -> None:
    settings = set(environment_variables().values())
    for name, instead in REPLACEMENTS.items():
        assert name not in ctl.commands
        paths = re.findall(r"\b[a-z]+\.[a-z_]+\b", instead)
        assert all(tuple(path.split(".")) in settings for path in paths), instead
        commands = re.findall(r"\b[a-z]+_[a-z_]+\b", re.sub(r"\w+\.\w+", "", instead))
        assert all(command in ctl.commands for command in commands), instead
