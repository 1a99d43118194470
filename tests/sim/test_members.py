"""Members agree on every acknowledged change despite failures, and recover afterwards."""

import pytest

from tests.sim.members import play


@pytest.mark.parametrize("seed", range(10))
def test_members_agree_on_acknowledged_changes_and_recover_from_faults(seed):
    play(seed)
