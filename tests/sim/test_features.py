"""Queues with random options keep their guarantees under each type of failure."""

import pytest

from tests.sim.features import runs


@pytest.mark.parametrize("kind", runs.KINDS)
def test_all_guarantees_hold(kind):
    assert runs.play(kind, 0) > 0
