"""Members agree on every acknowledged change despite failures, and recover afterwards."""

import pytest

from tests.sim.members import play


# In the last one a controller tells a node all definitions, and another one is elected before the
# turn ends in which it changed one.
@pytest.mark.parametrize("seed", range(10))
def test_members_agree_and_go_on(seed):
    play(seed)
