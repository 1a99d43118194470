"""The commands of RabbitMQ's shovel and federation plugins."""

import json

from tests.support.admin.rabbitmqctl import invoke


def listed(linked, *command):
    return json.loads(invoke(linked, *command, "--formatter", "json").stdout)


def test_links_are_listed_restarted_and_deleted(linked):
    [shovel] = listed(linked, "shovel_status")
    wanted = {"name": "s", "source": "amqp://", "source_queue": "in", "destination_queue": "out"}
    assert wanted.items() <= shovel.items()
    [link] = listed(linked, "federation_status", "--only-down")
    assert (link["exchange"], link["queue"], link["status"]) == ("amq.fanout", "", "error")
    for command in (
        ("restart_federation_link", link["id"]),
        ("restart_shovel", "s"),
        ("delete_shovel", "s"),
    ):
        assert invoke(linked, *command).exit_code == 0
    assert listed(linked, "shovel_status") == []
