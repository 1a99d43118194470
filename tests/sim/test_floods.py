"""Heavy traffic for a silent node is held back, and never dropped unnoticed."""

import pytest

from tests.sim.bystanders import floods
from tests.support.cases import nightly_after


@pytest.mark.long
@nightly_after(1, "seed", range(8))
@pytest.mark.parametrize("play", [floods.play_return, floods.play_death])
def test_nothing_is_dropped_before_the_deadline_or_unlisted_after_it(play, seed):
    assert play(seed) > 0
