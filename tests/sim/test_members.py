"""Members agree on every acknowledged change despite failures, and recover afterwards."""

from tests.sim.members import play
from tests.support.cases import long_after


@long_after(2, "seed", range(10))
def test_members_agree_on_acknowledged_changes_and_recover_from_faults(seed):
    play(seed)
