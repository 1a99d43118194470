"""Moving messages in transactions loses none, even while disks are full."""

import pytest

from tests.sim import mixed
from tests.support.cases import nightly_after

pytestmark = pytest.mark.long


@pytest.mark.nightly
@pytest.mark.parametrize("seed", range(2))
def test_a_transaction_never_loses_both_the_acked_message_and_the_published_one(seed):
    mixed.play("transactions", seed)


@nightly_after(1, "seed", range(2))
def test_a_moved_message_stays_on_a_nearly_full_disk_until_its_new_copy_is_durable(seed):
    mixed.play("small-disks", seed)
