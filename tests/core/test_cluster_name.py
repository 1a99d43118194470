"""The cluster name that the handshake announces."""

import pytest

from amqbroker.management.parameters import clear_global_parameter, set_global_parameter
from tests.core.house import House, core
from tests.semantics.peer import Peer


def announced(house):
    return Peer(house.transport()).greet().server_properties["cluster_name"]


@pytest.mark.parametrize(
    ("value", "name"), [("east", "east"), (7, "7"), ("a\ud800", "a?"), ("ü" * 5000, "ü" * 127)]
)
def test_the_handshake_follows_the_global_parameter(value, name):
    house = House()
    set_global_parameter(core(house.node), "cluster_name", value)
    assert announced(house) == name
    clear_global_parameter(core(house.node), "cluster_name")
    assert announced(house) == "amqbroker"
