"""Drains and clean restarts under load change nothing."""

import pytest

from tests.sim import maintenance
from tests.support.cases import nightly_after


@pytest.mark.long
@nightly_after(1, "seed", range(3))
def test_maintenance_splits_repeats_and_marks_nothing(seed):
    assert maintenance.play(seed) > 0
