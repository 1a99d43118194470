"""Adding mirrors to queues that already contain messages."""

import pytest

from tests.sim import mixed


@pytest.mark.parametrize("seed", [4, 5])
def test_persistent_messages_stay_when_the_next_nodes_lead(seed):
    mixed.play("late-mirrors", seed)
