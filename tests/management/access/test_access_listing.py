"""Lists of users, permissions, virtual hosts, policies and parameters."""

import pytest

from amqbroker.management import parameters, policies
from amqbroker.management.access import users, vhosts
from amqbroker.management.access.access_listing import ACCESS_LISTINGS
from amqbroker.management.errors import ManagementError
from tests.support.node import MemoryNode, core

KINDS = {kind.name: kind for kind in ACCESS_LISTINGS}


def rows(node: MemoryNode, name: str, *columns: str, vhost: str = "/") -> list[list[object]]:
    """Return all rows of a listing."""
    return list(KINDS[name].rows(node.broker, list(columns), vhost))


@pytest.fixture
def node() -> MemoryNode:
    """A node with one object of every kind."""
    made = MemoryNode()
    broker = core(made.node)
    users.set_topic_permissions(broker, "/", "alice", "amq.topic", "^a", "^b")
    users.set_user_limits(broker, "alice", {"max-channels": 5})
    vhosts.set_vhost_limits(broker, "other", {"max-queues": 7})
    policies.set_policy(broker, "/", "p", "^q", {"max-length": 10}, 3, "queues")
    policies.set_operator_policy(broker, "other", "o", ".*", {"expires": 1000})
    parameters.set_parameter(broker, "/", "federation", "s", {"a": [1]})
    parameters.set_global_parameter(broker, "g", "v")
    return made


def test_each_list_has_rabbitmqctls_columns(node: MemoryNode) -> None:
    assert ["alice", []] in rows(node, "users")
    assert rows(node, "vhosts", vhost="") == [["/"], ["other"]]
    assert ["alice", "^mine-", "^mine-", "^mine-"] in rows(node, "permissions")
    assert rows(node, "topic_permissions") == [["alice", "amq.topic", "^a", "^b"]]
    assert rows(node, "vhost_limits", vhost="") == [["other", {"max-queues": 7}]]
    assert rows(node, "vhost_limits") == []
    assert rows(node, "policies") == [["/", "p", "^q", "queues", {"max-length": 10}, 3]]
    assert rows(node, "operator_policies", "vhost", "name", vhost="") == [["other", "o"]]
    assert rows(node, "parameters") == [["federation", "s", {"a": [1]}]]
    assert ["g", "v"] in rows(node, "global_parameters")


def test_an_empty_vhost_name_lists_all_virtual_hosts(node: MemoryNode) -> None:
    found = rows(node, "permissions", "vhost", "user", vhost="")
    assert ["other", "stranger"] in found
    assert ["/", "guest"] in found


@pytest.mark.parametrize("name", KINDS)
def test_every_column_has_a_value(node: MemoryNode, name: str) -> None:
    columns = list(KINDS[name].columns)
    (row, *_) = rows(node, name, *columns, vhost="")
    assert len(row) == len(columns)
    with pytest.raises(ManagementError, match="have no column 'x'"):
        rows(node, name, "x")
