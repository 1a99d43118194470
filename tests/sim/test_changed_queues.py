"""Pausing or reconfiguring a queue takes effect on all nodes, despite failures."""

import pytest

from tests.sim import mixed


@pytest.mark.parametrize("seed", range(5))
def test_acknowledged_queue_settings_apply_on_all_nodes_despite_failures(seed):
    mixed.play("changed-queues", seed)
