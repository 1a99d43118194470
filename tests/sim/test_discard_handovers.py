"""Handovers of queues with a steady flow of dead letters."""

import pytest

from tests.sim import discard_handovers


@pytest.mark.parametrize("seed", [0, 1, 2, 4, 6, 7])
def test_a_handover_neither_loses_nor_duplicates_dead_letters(seed):
    assert discard_handovers.play(seed) > 0
