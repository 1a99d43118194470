"""The cluster tolerates occasional delays on peer connections."""

import pytest

from tests.sim import mixed


@pytest.mark.long
@pytest.mark.parametrize("seed", range(2))
def test_no_confirmed_message_is_lost_when_peer_connections_stall(seed):
    mixed.play("slow-links", seed)
