"""Handovers of queues with a steady flow of dead letters."""

import pytest

from tests.sim import discard_handovers


@pytest.mark.parametrize("seed", range(3))
def test_a_handover_duplicates_no_dead_letter(seed):
    assert discard_handovers.play(seed) > 0
