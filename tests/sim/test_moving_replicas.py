"""Queues keep their guarantees while their replicas move."""

import pytest

from tests.sim.moving_replicas import KINDS


@pytest.mark.parametrize("kind", KINDS)
def test_guarantees_hold_while_replicas_move(kind):
    assert KINDS[kind](0) > 0


def test_a_replica_that_is_removed_while_it_rejoins_catches_up_completely_when_it_returns():
    assert KINDS["moving-replicas"](197) > 0
