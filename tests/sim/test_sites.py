"""Links between two clusters keep their guarantees while nodes, networks and destinations fail."""

import pytest

from tests.sim.sites import runs
from tests.support.cases import nightly_after


@pytest.mark.long
@nightly_after(1, "kind", runs.KINDS)
def test_link_guarantees_hold_under_each_kind_of_failure(kind):
    assert runs.play(kind, 2) > 0
