"""Runs a few seeds of service/."""

import pytest

from tests.sim.service.runs import KINDS
from tests.support.cases import nightly_after


@pytest.mark.long
@nightly_after(1, "seed", range(12))
@pytest.mark.parametrize("kind", KINDS)
def test_a_cluster_that_could_serve_does_and_one_that_cannot_says_so(kind, seed):
    assert KINDS[kind](seed) > 0
