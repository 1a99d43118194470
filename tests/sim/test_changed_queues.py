"""Pausing or reconfiguring a queue takes effect on all nodes, despite failures."""

import pytest

from tests.sim import mixed
from tests.support.cases import nightly_after


@pytest.mark.long
@nightly_after(1, "seed", range(5))
def test_acknowledged_queue_settings_apply_on_all_nodes_despite_failures(seed):
    mixed.play("changed-queues", seed)
