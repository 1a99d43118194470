"""Pausing or reconfiguring a queue takes effect on all nodes, despite failures."""

import pytest

from tests.sim import mixed


# With seed 28, a node has not applied the last change yet. With 2113, a removed node hears from its
# restarted controller while ZooKeeper is down. With 2155, a removed node has newer definitions than
# the running controller last reported.
@pytest.mark.parametrize("seed", [0, 1, 28, 2113, 2155])
def test_acknowledged_queue_settings_apply_on_all_nodes_despite_failures(seed):
    mixed.play("changed-queues", seed)
