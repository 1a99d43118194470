"""Scheduled messages survive node failures."""

import pytest

from tests.sim import mixed


@pytest.mark.nightly
@pytest.mark.parametrize("seed", range(3))
def test_no_scheduled_message_is_early_or_lost(seed):
    mixed.play("schedules", seed)
