"""Recovery procedures lose no messages confirmed afterwards, and revive no deleted queues."""

import pytest

from tests.sim import mixed, operators
from tests.support.cases import nightly_after

pytestmark = pytest.mark.long


@nightly_after(1, "seed", range(2))
def test_recovery_procedures_lose_only_data_that_the_surviving_nodes_lack(seed):
    mixed.play("operators", seed)


@pytest.mark.nightly
def test_a_restore_from_any_backup_sets_newer_queues_aside():
    operators.play_restores(2)


@pytest.mark.nightly
@pytest.mark.parametrize("seed", range(3))
def test_repeated_restores_continue_each_queue_from_its_newest_backup(seed):
    operators.play_repeated_restores(seed)
