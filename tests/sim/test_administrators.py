"""Results reported to administrators and clients of unreplicated queues survive failures."""

import pytest

from tests.sim import mixed


# Each run once showed a mistake.
@pytest.mark.parametrize("seed", range(2))
def test_what_was_confirmed_is_there_and_what_was_refused_is_marked(seed):
    mixed.play("administrators", seed)
