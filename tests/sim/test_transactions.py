"""Moving messages in transactions loses none, even while disks are full."""

import pytest

from tests.sim import mixed


# Each run once showed a mistake.
@pytest.mark.parametrize("seed", range(2))
def test_one_of_input_and_output_is_left(seed):
    mixed.play("transactions", seed)


@pytest.mark.parametrize("seed", range(2))
def test_nothing_goes_for_what_a_full_disk_refuses(seed):
    mixed.play("small-disks", seed)
