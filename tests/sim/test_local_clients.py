"""No confirmed message is lost when a leader omits settled messages from replication."""

import pytest

from tests.sim import local_clients


@pytest.mark.parametrize("seed", range(4))
def test_nothing_confirmed_is_lost(seed):
    local_clients.play(seed)
