"""Handovers of queues with a steady flow of dead letters."""

import pytest

from tests.sim import discard_handovers
from tests.sim.bystanders.watch import watched

pytestmark = pytest.mark.nightly


@pytest.mark.parametrize("seed", [0, 1, 2, 4, 6, 7])
def test_a_handover_neither_loses_nor_duplicates_dead_letters(seed):
    assert discard_handovers.play(seed) > 0


def test_a_returning_leader_keeps_the_attempts_that_others_have_counted():
    with watched(109):
        assert discard_handovers.play(109) > 0
