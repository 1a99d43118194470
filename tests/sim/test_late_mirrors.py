"""Adding mirrors to queues that already contain messages."""

import pytest

from tests.sim import mixed


@pytest.mark.nightly
@pytest.mark.parametrize("seed", [4, 5])
def test_all_messages_survive_failovers_to_mirrors_added_later(seed):
    mixed.play("late-mirrors", seed)
