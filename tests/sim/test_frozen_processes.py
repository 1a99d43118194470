"""A node that resumes after a freeze confirms only data that the other nodes have."""

import pytest

from tests.sim import mixed


@pytest.mark.nightly
@pytest.mark.parametrize("seed", range(2))
def test_a_resumed_node_confirms_only_data_that_other_nodes_have(seed):
    mixed.play("frozen", seed)
