"""The decorator that declares `ctl` commands."""

from amqbroker.cli.ctl.command import COMMANDS
from amqbroker.cli.ctl.group import ctl


def test_each_declared_command_is_in_the_group_under_a_name_of_its_own():
    assert sorted(command.name for command in COMMANDS) == sorted(ctl.commands)


def test_every_command_has_the_broker_and_output_options():
    for command in COMMANDS:
        options = {option for parameter in command.params for option in parameter.opts}
        assert {"--data-dir", "--timeout", "--formatter", "--quiet"} <= options, command.name
