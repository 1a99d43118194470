"""Recovery procedures lose no messages confirmed afterwards, and revive no deleted queues."""

import pytest

from tests.sim import mixed


# Each kind of plan is in one of them, and most once showed a mistake.
@pytest.mark.parametrize("seed", range(2))
def test_an_operator_gives_up_only_what_the_others_do_not_have(seed):
    mixed.play("operators", seed)
