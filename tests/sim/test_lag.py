"""A lagging node loses nothing, and soon delays nobody."""

import pytest

from tests.sim.lag import availability, demotions, runs
from tests.support.cluster.access import queue
from tests.support.cluster.replicas import declared

pytestmark = pytest.mark.long


@pytest.mark.nightly
def test_no_confirmed_message_is_lost_with_lag_and_other_faults():
    assert runs.with_other_faults(0, steps=500) > 0


@pytest.mark.nightly
@pytest.mark.parametrize("seed", range(4), ids=["mirror", "leader", "controller", "both"])
def test_latencies_return_to_normal_despite_a_slow_disk(seed):
    assert runs.one_laggard(seed) > 0


@pytest.mark.nightly
@pytest.mark.parametrize("seed", range(4))
def test_a_queue_stays_available_beside_a_node_that_stays_slow(seed):
    assert availability.play(seed) > 0


@pytest.mark.nightly
def test_nobody_is_demoted_if_all_nodes_are_slow():
    assert runs.equal_lag(0) > 0


def test_every_full_member_has_every_acknowledged_change():
    assert sum(demotions.play(seed) for seed in range(3)) > 0


@pytest.mark.nightly
def test_a_burst_costs_only_its_own_queue_the_standby():
    cluster = runs.loaded_cluster(leader="a", client_nodes="a")
    ch = declared(cluster, "a", "big")
    cluster.administered.cluster.queue_leaders.window_bytes = 2 << 20
    cluster.play(0.2)
    cluster.set_syncs("c", 0.5)
    cluster.play(4.0)
    before = {name: queue(cluster, "a", name).replicator.mirrors["c"] for name in ("q", "big")}
    for _ in range(60):
        ch.publish(bytes(1 << 18), key="big")
        cluster.play(0.01)
    assert [name for name, mirror in before.items() if mirror.is_following()] == ["q"]
    since = cluster.now
    cluster.nodes["b"].stop()
    cluster.play(4.0)
    limit_s = availability.SYNCS_AFTER_LOST_MIRROR * 0.5 + availability.TICKS_S
    assert cluster.clients[0].longest_wait(since) < limit_s
