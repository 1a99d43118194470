"""Queues keep their guarantees while their replicas move."""

import pytest

from tests.sim.moving_replicas import KINDS


@pytest.mark.nightly
@pytest.mark.parametrize("kind", KINDS)
def test_guarantees_hold_while_replicas_move(kind):
    assert KINDS[kind](0) > 0
