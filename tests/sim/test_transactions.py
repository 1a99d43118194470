"""Moving messages in transactions loses none, even while disks are full."""

import pytest

from tests.sim import mixed


# Each of these seeds once exposed a bug.
@pytest.mark.parametrize("seed", range(2))
def test_a_transaction_never_loses_both_the_acked_message_and_the_published_one(seed):
    mixed.play("transactions", seed)


@pytest.mark.parametrize("seed", range(2))
def test_no_data_is_deleted_before_a_nearly_full_disk_stores_its_replacement(seed):
    mixed.play("small-disks", seed)
