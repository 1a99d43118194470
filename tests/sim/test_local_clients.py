"""No confirmed message is lost when a leader omits settled messages from replication."""

import pytest

from tests.sim import local_clients


@pytest.mark.parametrize("seed", range(4))
def test_no_confirmed_message_is_lost_with_clients_on_the_leader(seed):
    local_clients.play(seed)
