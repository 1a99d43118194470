"""A firewall between two nodes delays clients only by seconds, whether it drops or rejects."""

import pytest

from tests.sim import mixed


@pytest.mark.parametrize("seed", range(2))
def test_clients_go_on_when_a_firewall_parts_two_nodes(seed):
    mixed.play("firewalls", seed)
