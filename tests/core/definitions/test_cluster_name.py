"""The cluster name that the handshake announces."""

import pytest

from amqbroker.management.parameters import clear_global_parameter, set_global_parameter
from tests.support.node import MemoryNode
from tests.support.peer import Peer


def announced(node):
    return Peer(node.transport()).greet().server_properties["cluster_name"]


@pytest.mark.parametrize(
    ("value", "name"), [("east", "east"), (7, "7"), ("a\ud800", "a?"), ("ü" * 5000, "ü" * 127)]
)
def test_the_handshake_announces_the_cluster_name_parameter(value, name):
    node = MemoryNode()
    set_global_parameter(node.broker, "cluster_name", value)
    assert announced(node) == name
    clear_global_parameter(node.broker, "cluster_name")
    assert announced(node) == "amqbroker"
