"""RabbitMQ list columns that amqbroker does not track."""

import json

from amqbroker.cli.rabbitmq.lists import UNTRACKED_COLUMNS
from amqbroker.management.access.access_listing import ACCESS_LISTINGS
from amqbroker.management.listings.connections import CONNECTIONS
from amqbroker.management.listings.queues import QUEUES
from amqbroker.testing import Broker
from tests.support.admin.rabbitmqctl import invoke

KINDS = {f"list_{kind.name}": kind for kind in (QUEUES, CONNECTIONS, *ACCESS_LISTINGS)}


def test_no_untracked_column_shadows_a_real_one() -> None:
    for name, columns in UNTRACKED_COLUMNS.items():
        assert not set(columns) & set(KINDS[name].columns), name


def test_an_untracked_column_is_printed_empty(running: Broker) -> None:
    assert invoke(running, "list_vhosts", "cluster_state", "name", "-q").stdout == (
        "cluster_state\tname\n\t/\n"
    )
    assert invoke(running, "list_vhosts", "cluster_state", "-s").stdout == "\n"
    listed = invoke(running, "list_vhosts", "name,cluster_state", "--formatter", "json").stdout
    assert json.loads(listed) == [{"name": "/", "cluster_state": ""}]


def test_list_vhost_limits_always_shows_both_limits(running: Broker) -> None:
    """Ansible sets and compares both `max-connections` and `max-queues`."""
    assert invoke(running, "set_vhost_limits", '{"max-queues": 5}').exit_code == 0
    assert json.loads(invoke(running, "-q", "list_vhost_limits").stdout) == {
        "max-connections": -1,
        "max-queues": 5,
    }
