"""At-least-once dead letters survive missing targets and node failures."""

import pytest

from tests.sim import mixed


@pytest.mark.nightly
@pytest.mark.parametrize("seed", range(3))
def test_every_rejected_message_reaches_a_queue(seed):
    mixed.play("dead-letters", seed)
