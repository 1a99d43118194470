"""Handovers of queues with a steady flow of dead letters."""

import pytest

from tests.sim import discard_handovers

# A node resends publishes that the leader has already refused and dead-lettered.
RESENT_BEFORE_REFUSAL = 102


@pytest.mark.parametrize("seed", [0, 1, 2, 4, 6, 7, RESENT_BEFORE_REFUSAL])
def test_a_handover_neither_loses_nor_duplicates_dead_letters(seed):
    assert discard_handovers.play(seed) > 0
