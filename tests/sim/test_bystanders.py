"""Consumers are served or told, and replicated queues outlast absences."""

import pytest

from tests.sim.bystanders import runs
from tests.sim.bystanders.watch import watched

pytestmark = pytest.mark.nightly


@pytest.mark.parametrize("seed", range(4))
def test_subscribers_and_transient_messages_outlast_absences(seed):
    runs.play(seed)


def test_a_crash_during_a_return_leaves_no_silent_gap():
    with watched(5):
        runs.play_returns(5)
