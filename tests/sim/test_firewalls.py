"""A firewall between two nodes delays clients only by seconds, whether it drops or rejects."""

import pytest

from tests.sim import mixed
from tests.support.cases import nightly_after


@pytest.mark.long
@nightly_after(1, "seed", range(2))
def test_publishes_are_confirmed_while_a_firewall_separates_two_nodes(seed):
    assert mixed.play("firewalls", seed) > 0
