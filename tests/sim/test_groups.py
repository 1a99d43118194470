"""Workers share a queue with message groups while nodes fail."""

import pytest

from tests.sim import mixed


@pytest.mark.nightly
@pytest.mark.parametrize("seed", range(4))
def test_each_group_is_processed_in_order_despite_node_failures(seed):
    mixed.play("groups", seed)
