"""Links between two clusters keep their guarantees while nodes, wires and destinations fail."""

import pytest

from tests.sim.sites import runs


@pytest.mark.parametrize("kind", runs.KINDS)
def test_all_guarantees_hold(kind):
    assert runs.play(kind, 2) > 0
