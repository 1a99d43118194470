"""Older nodes receive only the arguments and columns that they know."""

from types import SimpleNamespace

import pytest

from amqbroker.admin.call_arguments import split_by_release
from amqbroker.admin.commands.moves import MoveCommands
from amqbroker.admin.commands.queues import QueueCommands
from amqbroker.admin.registry import Commands
from amqbroker.releases import ARGUMENT_RELEASES

COMMANDS = Commands()
QueueCommands(SimpleNamespace(), COMMANDS)
MoveCommands(SimpleNamespace(), COMMANDS)
QUEUE = {"vhost": "/", "name": "q"}


def split(command, **given):
    return split_by_release(COMMANDS[command], COMMANDS[command].check(given), 4)


@pytest.mark.parametrize("more", [{"rate": 1}, {"count": 1}, {"where": {"a": 1}}, {"wait": False}])
def test_version_0_2_refuses_a_move_whose_options_it_would_ignore(more):
    plain = {"rate": 0, "count": 0, "where": {}, "wait": True, "user": ""}
    target = {"destination": "r"}
    assert split("move_messages", **QUEUE, **target) == [QUEUE | target, plain, {}]
    assert split("move_messages", **QUEUE, **target, **more) == [QUEUE, plain | more | target, {}]


def test_each_release_is_asked_only_for_the_columns_that_it_knows():
    columns = ["name", "messages_delayed", "messages_blocked", "oldest_delayed_s"]
    assert split("list_queues", columns=columns) == [
        {"columns": ["name"], "vhost": "", "name": None},
        {"names": None, "columns": ["name", "messages_delayed"]},
        {"columns": columns},
    ]


def test_version_0_3_is_not_sent_newer_arguments():
    assert split("peek", **QUEUE)[1:] == [{}, {"state": "", "offset": None}]


def test_every_since_annotation_names_a_known_release():
    for command in (COMMANDS[name] for name in COMMANDS.names()):
        columns = command.listing.columns.values() if command.listing else ()
        named = {spec.since.release for spec in command.parameters.values()}
        assert named | {column.since for column in columns} <= {0, *ARGUMENT_RELEASES}
