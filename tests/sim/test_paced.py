"""The guarantees hold when the nodes process one queue per turn."""

import pytest

from tests.sim import paced


@pytest.mark.parametrize("seed", range(len(paced.KINDS)))
def test_the_guarantees_hold_with_the_smallest_budget(seed):
    paced.play(seed)
