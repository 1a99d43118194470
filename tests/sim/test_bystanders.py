"""Consumers are served or told, and replicated queues outlast absences."""

import pytest

from tests.sim.bystanders import healthy, runs, silences
from tests.sim.bystanders.watch import watched
from tests.support.cases import nightly_after


@pytest.mark.nightly
@pytest.mark.parametrize("seed", range(4))
def test_subscribers_and_transient_messages_outlast_absences(seed):
    runs.play(seed)


@pytest.mark.nightly
def test_a_crash_during_a_return_leaves_no_silent_gap():
    with watched(5):
        runs.play_returns(5)


@pytest.mark.long
@nightly_after(2, "seed", range(8))
@pytest.mark.parametrize("play", [silences.play_return, silences.play_death])
def test_a_silent_node_costs_applications_only_time(play, seed):
    assert play(seed) > 0


@pytest.mark.nightly
@pytest.mark.parametrize("seed", range(6))
def test_the_clients_of_healthy_nodes_notice_only_the_failover(seed):
    assert healthy.play(seed) > 0
