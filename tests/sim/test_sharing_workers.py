"""A channel-wide prefetch limit survives faults and leader changes."""

import pytest

from tests.sim import mixed


@pytest.mark.nightly
@pytest.mark.parametrize("seed", range(2))
def test_faults_neither_leak_nor_multiply_prefetch_credit(seed):
    mixed.play("sharing", seed)
