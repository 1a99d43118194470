"""Links between two clusters keep their guarantees while nodes, networks and destinations fail."""

import pytest

from tests.sim.sites import runs


@pytest.mark.parametrize("kind", runs.KINDS)
def test_link_guarantees_hold_under_each_kind_of_failure(kind):
    assert runs.play(kind, 2) > 0


def test_a_link_that_requeues_during_a_failover_uses_up_no_attempt():
    assert runs.play("failing-sources", 71002) > 0
