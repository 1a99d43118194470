"""The commands of RabbitMQ's shovel and federation plugins."""

import json

from tests.cli.ctl.test_links import running
from tests.cli.rabbitmq.commands import invoke

__all__ = ["running"]


def listed(running, *command):
    return json.loads(invoke(running, *command, "--formatter", "json").stdout)


def test_links_are_listed_restarted_and_deleted(running):
    [shovel] = listed(running, "shovel_status")
    wanted = {"name": "s", "source": "amqp://", "source_queue": "in", "destination_queue": "out"}
    assert wanted.items() <= shovel.items()
    [link] = listed(running, "federation_status", "--only-down")
    assert (link["exchange"], link["queue"], link["status"]) == ("amq.fanout", "", "error")
    for command in (
        ("restart_federation_link", link["id"]),
        ("restart_shovel", "s"),
        ("delete_shovel", "s"),
    ):
        assert invoke(running, *command).exit_code == 0
    assert listed(running, "shovel_status") == []
