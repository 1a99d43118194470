"""A node that resumes after a freeze confirms only data that the other nodes have."""

import pytest

from tests.sim import mixed


# Each run once broke a promise.
@pytest.mark.parametrize("seed", range(2))
def test_a_node_that_stood_still_promises_nothing_alone(seed):
    mixed.play("frozen", seed)
