"""No confirmed message is lost when a leader omits settled messages from replication."""

import pytest

from tests.sim import local_clients
from tests.support.cases import nightly_after


@pytest.mark.long
@nightly_after(1, "seed", range(4))
def test_no_confirmed_message_is_lost_with_clients_on_the_leader(seed):
    local_clients.play(seed)
