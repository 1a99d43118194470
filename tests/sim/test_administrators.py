"""Results reported to administrators and clients of unreplicated queues survive failures."""

import pytest

from tests.sim import mixed


@pytest.mark.nightly
@pytest.mark.parametrize("seed", range(2))
def test_confirmed_messages_survive_and_refused_ones_are_marked_redelivered(seed):
    mixed.play("administrators", seed)
