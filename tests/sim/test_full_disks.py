"""Clients that wait for a full disk on any node are notified."""

import pytest

from tests.sim import full_disks
from tests.support.cases import nightly_after


@pytest.mark.long
@nightly_after(1, "seed", range(3))
def test_clients_waiting_for_a_full_disk_get_connection_blocked(seed):
    full_disks.play(seed)
