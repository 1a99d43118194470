"""Pausing or reconfiguring a queue takes effect on all nodes, despite failures."""

import pytest

from tests.sim import mixed


# Seed 28 once made a node serve clients before it had applied the last change.
@pytest.mark.parametrize("seed", [0, 1, 28])
def test_acknowledged_queue_settings_apply_on_all_nodes_despite_failures(seed):
    mixed.play("changed-queues", seed)
