"""Slow disks lose nothing, and delay only the queues that they hold."""

import pytest

from tests.sim.slow_disks import runs

pytestmark = pytest.mark.long


def test_no_confirmed_message_is_lost_with_slow_disks_and_other_faults():
    assert runs.with_other_faults(0, steps=400) > 0


@pytest.mark.nightly
def test_one_slow_disk_delays_only_its_own_queues():
    assert runs.one_slow_disk(0) > 0
