"""With the default settings, a cluster of any size keeps every confirmed message that it can."""

from unittest.mock import Mock

import pytest
from pamqp.commands import Basic

from amqbroker.cluster.replication.critical_queues import awaits_replica, lagging_queues
from amqbroker.cluster.replication.succession import Succession
from amqbroker.commands.handlers.health import HealthCommands
from amqbroker.management.policies import set_policy
from tests.support.cluster.access import broker, channel, queue
from tests.support.cluster.defaults import DefaultCluster
from tests.support.cluster.disk_faults import (
    confirmed,
    has_logged,
    lead,
    power_cut,
    revert,
    snapshot,
    start_in_turn,
    stop_in_turn,
)
from tests.support.cluster.versions import PREVIOUS_VERSION, run_version
from tests.support.interpreted import needs_interpreted
from tests.support.messages import PERSISTENT

LIMIT = 1_000_000


def declare(cluster, node="a", name="q"):
    channel(cluster, node).declare_queue(name, durable=True)
    cluster.advance(1.0)


def in_sync(cluster, name="q"):
    placement = queue(cluster, "a", name).placement
    return "a" if placement is None else "".join(sorted(placement.in_sync))


def lacks_replicas(cluster, node):
    own = broker(cluster, node)
    nodes = own.cluster.nodes
    return bool(lagging_queues(own, nodes)) or awaits_replica(own, nodes, queue(cluster, node))


def measure(cluster, node, spare_bytes):
    broker(cluster, node).alarms.disk_free_limit = LIMIT
    cluster.nodes[node].node.disk_measured(LIMIT + spare_bytes, cluster.now)


@pytest.mark.parametrize("names", ["ab", "abc"])
def test_a_durable_classic_queue_outlives_its_node(names):
    cluster = DefaultCluster(names)
    declare(cluster)
    confirmed(cluster, "b", range(3))
    cluster.nodes["a"].stop()
    cluster.advance(5.0)
    confirmed(cluster, "b", range(3, 6))
    assert len(channel(cluster, "b").get_bodies("q")) == 6


@pytest.mark.parametrize("names", ["a", "ab"])
@pytest.mark.parametrize("is_clean", [False, True])
def test_a_small_cluster_lacks_no_replica_and_its_last_node_restarts_alone(names, is_clean):
    cluster = DefaultCluster(names)
    declare(cluster)
    confirmed(cluster, "a", range(3))
    assert in_sync(cluster) == names
    assert not any(lacks_replicas(cluster, node) for node in names)
    if is_clean:
        for node in reversed(names):
            cluster.stop_cleanly(node)
            cluster.advance(5.0)
    power_cut(cluster)
    start_in_turn(cluster, "a")
    confirmed(cluster, "a", range(3, 6))
    assert len(channel(cluster, "a").get_bodies("q")) == 6


@pytest.mark.long
def test_a_node_with_a_reverted_disk_never_continues_alone():
    cluster = DefaultCluster()
    declare(cluster)
    files = snapshot(cluster, "a")
    confirmed(cluster, "a", range(3))
    power_cut(cluster)
    revert(cluster, "a", files)
    start_in_turn(cluster, "a")
    cluster.advance(600.0)
    start_in_turn(cluster, "bc")
    assert len(channel(cluster, "b").get_bodies("q")) == 3


def test_mirrors_that_are_added_while_their_leader_rejoins_mark_no_message():
    cluster = DefaultCluster(copies=1)
    declare(cluster, "c")
    confirmed(cluster, "c", range(3))
    cluster.stop_cleanly("c")
    cluster.advance(10.0)
    set_policy(broker(cluster, "a"), "/", "p", "^q$", {"ha-mode": "all"})
    cluster.nodes["c"].start()
    cluster.advance(10.0)
    ch = channel(cluster, "a")
    assert in_sync(cluster) == "abc"
    assert [ch.get("q").method.redelivered for _ in range(3)] == [False] * 3


def test_a_queue_keeps_and_gets_mirrors_beside_an_older_node():
    cluster = DefaultCluster()
    declare(cluster)
    run_version(cluster, "c", PREVIOUS_VERSION)
    declare(cluster, name="new")
    cluster.advance(5.0)
    assert (in_sync(cluster), in_sync(cluster, "new")) == ("abc", "abc")


@pytest.mark.long
def test_added_replicas_wait_for_disk_space_and_leave_half_of_it():
    cluster = DefaultCluster(copies=1)
    for name in ("q", "r", "small"):
        declare(cluster, name=name)
        ch = channel(cluster, "a")
        for _ in range(1 if name == "small" else 10):
            ch.publish(bytes(100_000), key=name, properties=PERSISTENT)
    measure(cluster, "b", 3_000_000)
    set_policy(cluster.administered, "/", "p", "", {"ha-mode": "all"})
    cluster.advance(5.0)
    assert sorted(in_sync(cluster, name) for name in "qr") == ["abc", "ac"]
    assert in_sync(cluster, "small") == "abc"
    for name in "qr":
        confirmed(cluster, "b", range(3), name)
    measure(cluster, "b", 10_000_000)
    cluster.advance(5.0)
    assert [in_sync(cluster, name) for name in "qr"] == ["abc", "abc"]
    assert not broker(cluster, "b").cluster.mirrored_queues.disk_budget.waiting_queues


def fill(cluster, name="q", count=10):
    declare(cluster, name=name)
    ch = channel(cluster, "a")
    for _ in range(count):
        ch.publish(bytes(100_000), key=name, properties=PERSISTENT)


def with_waiting_replica(names="abc", policy=None):
    """Return a cluster whose queue is in sync on a and b, while c lacks room for its replica."""
    cluster = DefaultCluster(names, copies=1)
    fill(cluster)
    measure(cluster, "c", 1_000_000)
    definition = {"ha-mode": "exactly", "ha-params": 3} | (policy or {})
    set_policy(cluster.administered, "/", "p", "", definition)
    cluster.advance(2.0)
    assert in_sync(cluster) == "ab"
    return cluster


def is_confirmed(cluster):
    ch = channel(cluster, "a")
    ch.confirm()
    ch.publish(key="q", properties=PERSISTENT)
    return isinstance(ch.expect((Basic.Ack, Basic.Nack)), Basic.Ack)


def test_a_replica_counts_towards_the_default_minimum_once_it_has_been_in_sync():
    cluster = with_waiting_replica()
    stop_in_turn(cluster, "b")
    assert is_confirmed(cluster)
    measure(cluster, "c", 10_000_000)
    start_in_turn(cluster, "b")
    assert in_sync(cluster) == "abc"
    stop_in_turn(cluster, "bc")
    assert not is_confirmed(cluster)


@needs_interpreted
def test_nothing_is_confirmed_without_a_replica_that_an_older_controller_made_eligible(monkeypatch):
    cluster = with_waiting_replica()
    with monkeypatch.context() as patch:
        patch.setattr(Succession, "is_protected", lambda *_: True)
        stop_in_turn(cluster, "b")
    assert queue(cluster, "a").placement.eligible == ["b"]
    assert not is_confirmed(cluster)


def test_a_waiting_replica_does_not_keep_a_spare_node_from_restoring_the_minimum():
    cluster = with_waiting_replica("abcd", {"min-in-sync": 2})
    stop_in_turn(cluster, "b")
    assert in_sync(cluster) == "ad"
    assert is_confirmed(cluster)


def test_a_node_that_gets_its_first_replica_is_ready_although_another_lacks_room():
    cluster = DefaultCluster(copies=1)
    fill(cluster)
    measure(cluster, "b", 1_000_000)
    probes = [HealthCommands(cluster.nodes[node].node, Mock(), Mock()) for node in "bc"]
    set_policy(cluster.administered, "/", "p", "", {"ha-mode": "all"})
    cluster.advance(2.0)
    assert in_sync(cluster) == "ac"
    assert [probe._catching_up_reason() for probe in probes] == ["", ""]


def used_bytes(cluster, node):
    disk = cluster.nodes[node]._disk
    return sum(map(len, [*disk.files.values(), *disk.segments.values()]))


@pytest.mark.long
@pytest.mark.parametrize("takes_lead", [False, True])
def test_a_restart_grants_added_replicas_no_more_space(takes_lead):
    cluster, names, room = DefaultCluster(copies=1), "qrstuv", 5_000_000
    for name in names:
        fill(cluster, name)
    measure(cluster, "b", room)
    set_policy(cluster.administered, "/", "p", "", {"ha-mode": "all"})
    for _ in range(3):
        for _ in range(4):
            cluster.advance(1.0)
            measure(cluster, "b", room - used_bytes(cluster, "b"))
        copied = [name for name in names if "b" in in_sync(cluster, name)]
        assert len(copied) == 2
        if takes_lead:
            lead(cluster, "b", copied[0])
            cluster.advance(1.0)
        cluster.nodes["b"].stop()
        cluster.nodes["b"].start()
        measure(cluster, "b", room - used_bytes(cluster, "b"))


@pytest.mark.long
def test_an_interrupted_copy_needs_room_for_its_remainder():
    cluster = DefaultCluster(copies=1)
    fill(cluster, count=100)
    measure(cluster, "b", 30_000_000)
    set_policy(cluster.administered, "/", "p", "", {"ha-mode": "all"})
    cluster.until(lambda: used_bytes(cluster, "b") > 1_000_000)
    cluster.nodes["b"].stop()
    cluster.nodes["b"].start()
    measure(cluster, "b", 10_000_000)
    cluster.advance(5.0)
    assert in_sync(cluster) == "ac"
    measure(cluster, "b", 30_000_000)
    cluster.advance(2.0)
    assert in_sync(cluster) == "abc"


@pytest.mark.long
def test_a_short_queue_gets_its_replica_on_a_disk_that_is_more_than_half_full():
    cluster = DefaultCluster(copies=1)
    fill(cluster, "long", 30)
    declare(cluster, "b")
    confirmed(cluster, "b", range(3))
    measure(cluster, "a", 1_000_000)
    set_policy(cluster.administered, "/", "p", "", {"ha-mode": "all"})
    cluster.advance(2.0)
    assert in_sync(cluster) == "abc"


@pytest.mark.long
def test_a_new_leader_states_the_size_of_a_waiting_replica():
    cluster = DefaultCluster(copies=1)
    fill(cluster)
    measure(cluster, "b", 1_000_000)
    set_policy(cluster.administered, "/", "p", "", {"ha-mode": "all"})
    cluster.advance(2.0)
    lead(cluster, "c")
    cluster.advance(2.0)
    assert (queue(cluster, "a").leader, in_sync(cluster)) == ("c", "ac")


@pytest.mark.long
def test_a_replacement_may_take_most_of_the_room_but_raises_no_alarm():
    cluster = DefaultCluster("abcd")
    fill(cluster, count=10)
    assert in_sync(cluster) == "abc"
    measure(cluster, "d", 900_000)
    cluster.nodes["b"].stop()
    cluster.nodes["c"].stop()
    cluster.advance(5.0)
    assert in_sync(cluster) == "a"
    measure(cluster, "d", 1_300_000)
    cluster.advance(2.0)
    assert in_sync(cluster) == "ad"


@pytest.mark.long
def test_a_queue_whose_replicas_have_all_missed_its_declaration_is_not_damaged():
    cluster = DefaultCluster("abcde")
    files = {node: snapshot(cluster, node) for node in "abcde"}
    declare(cluster, "b")
    replicas = queue(cluster, "b").placement.replicas
    power_cut(cluster)
    for node in replicas:
        revert(cluster, node, files[node])
    start_in_turn(cluster, [node for node in "abcde" if node not in replicas] + replicas[1:])
    confirmed(cluster, replicas[1], range(3))
    assert not any(has_logged(cluster, node, "damaged replica") for node in "abcde")


@pytest.mark.long
def test_queues_that_need_no_copy_do_not_reduce_the_share_of_a_short_one():
    cluster = DefaultCluster(copies=1)
    fill(cluster, "long", 60)
    for number in range(20):
        channel(cluster, "a").declare_queue(f"other{number}", durable=True)
    declare(cluster, "b")
    channel(cluster, "b").publish(bytes(100_000), key="q", properties=PERSISTENT)
    measure(cluster, "a", 3_000_000)
    set_policy(cluster.administered, "/", "p", "^q$", {"ha-mode": "all"})
    cluster.advance(2.0)
    assert in_sync(cluster) == "abc"
