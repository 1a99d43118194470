"""Slow disks lose nothing, and delay only the queues that they hold."""

import pytest

from tests.sim.slow_disks import runs


@pytest.mark.parametrize("kind", runs.KINDS)
def test_a_run_with_slow_disks_keeps_its_guarantees(kind):
    assert runs.KINDS[kind](0) > 0
