"""The guarantees hold when the nodes process one queue per turn."""

import pytest

from tests.sim import fan_outs, paced

pytestmark = pytest.mark.long


@pytest.mark.nightly
@pytest.mark.parametrize("seed", range(len(paced.KINDS)))
def test_the_guarantees_hold_with_the_smallest_budget(seed):
    paced.play(seed)


def test_a_fan_out_over_several_turns_reaches_all_its_queues():
    assert fan_outs.play(0) > 0
