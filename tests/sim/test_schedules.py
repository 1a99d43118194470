"""Scheduled messages survive node failures."""

import pytest

from tests.sim import mixed


@pytest.mark.nightly
@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("name", ["schedules", "delivery-times"])
def test_no_scheduled_message_is_early_or_lost(name, seed):
    mixed.play(name, seed)
