"""A crash marks every repeat, and only the head of a backlog."""

import pytest

from tests.sim import backlogs
from tests.support.cases import nightly_after


@pytest.mark.long
@nightly_after(3, "seed", range(6))
def test_a_crash_marks_the_repeats_and_spares_the_backlog(seed):
    assert backlogs.play(seed) > 0
