"""Pausing or reconfiguring a queue takes effect on all nodes, despite failures."""

import pytest

from tests.sim import mixed


# In run 28 a node served clients before it had applied the last change.
@pytest.mark.parametrize("seed", [0, 1, 28])
def test_all_nodes_act_on_the_settings_that_were_confirmed(seed):
    mixed.play("changed-queues", seed)
