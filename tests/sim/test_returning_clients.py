"""Clients of a dead node can resume immediately on another node."""

import pytest

from tests.sim import mixed, returning_clients
from tests.support.cases import nightly_after

pytestmark = pytest.mark.long


@pytest.mark.nightly
@pytest.mark.parametrize("seed", range(2))
def test_a_single_node_failure_only_pauses_the_clients_of_other_nodes(seed):
    returning_clients.one_by_one(seed)


@nightly_after(1, "seed", range(2))
def test_reconnecting_clients_get_all_replies_and_messages_despite_faults(seed):
    mixed.play("returning", seed)
