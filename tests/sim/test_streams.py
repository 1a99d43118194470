"""Streams keep their guarantees under each type of failure, and through forced recoveries."""

import pytest

from tests.sim import mixed
from tests.sim.streams import runs


@pytest.mark.parametrize("kind", runs.KINDS)
def test_all_guarantees_hold(kind):
    assert runs.play(kind, 1) > 0


def test_all_guarantees_hold_beside_queues_and_random_faults():
    assert mixed.play("streams", 0, steps=600) > 0
