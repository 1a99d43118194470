"""A leader takes its mirrors through the states of the table, and refuses a shortcut."""

import pytest

from amqbroker.cluster.replication.mirror_states import OUT_OF_SYNC, TRANSITIONS, MirrorState
from tests.support.cluster.access import queue
from tests.support.cluster.memory import MemoryCluster
from tests.support.cluster.replicas import declared, in_sync


def states_until(cluster, condition):
    """Run the cluster, and return the states that `b` gives to its mirror `c` after each turn."""
    led, states = queue(cluster, "b").replicator, []

    def record():
        if "c" in led.mirrors and states[-1:] != [led.mirrors["c"].state]:
            states.append(led.mirrors["c"].state)
        return condition()

    cluster.until(record)
    return states


def without_c():
    cluster = MemoryCluster(front="a")
    ch = declared(cluster, "b")
    cluster.nodes["c"].stop()
    cluster.until(lambda: in_sync(cluster, "b") == "ab")
    ch.publish(b"missed", key="q")
    cluster.nodes["c"].start()
    return cluster


def test_only_a_joining_mirror_enters_the_in_sync_set():
    assert set(TRANSITIONS) == set(MirrorState)
    following = {each for state in OUT_OF_SYNC for each in TRANSITIONS[state]}
    assert following - set(OUT_OF_SYNC) == {MirrorState.JOINING}


def test_a_returning_mirror_catches_up_and_joins():
    cluster = without_c()
    states = states_until(cluster, lambda: in_sync(cluster, "b") == "abc")
    assert states[-3:] == [MirrorState.CAUGHT_UP, MirrorState.JOINING, MirrorState.IN_SYNC]


def test_a_leader_notices_a_mirror_that_is_recorded_without_its_proposal():
    cluster = without_c()
    led = queue(cluster, "b").replicator
    cluster.until(lambda: "c" in led.mirrors and led.mirrors["c"].state is MirrorState.CAUGHT_UP)
    with pytest.raises(AssertionError, match="from 'caught up' to 'in sync'"):
        led.update_placement(led.placement.next_version(["b", "a", "c"], led.placement.replicas))
