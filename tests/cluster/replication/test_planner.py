"""The controller's placement of replicas. See also test_mirrored.py."""

import pytest
from pamqp.commands import Basic

from amqbroker.cluster.replication.catch_up import CatchUps
from amqbroker.cluster.replication.planner import REPLACE_AFTER_S, SURPLUS_DELAY_S
from amqbroker.commands.handlers.cluster import refused_publishes_warning
from amqbroker.management.policies import set_policy
from tests.support.cluster.access import broker, channel, queue
from tests.support.cluster.defaults import DefaultCluster
from tests.support.cluster.disk_faults import (
    HEAL_S,
    LEAVE_S,
    confirmed,
    contents,
    damage_journal,
    start_in_turn,
    stop_in_turn,
)
from tests.support.cluster.memory import ClusterNode, MemoryCluster
from tests.support.cluster.replicas import QUORUM, bodies, declared, in_sync
from tests.support.interpreted import needs_interpreted
from tests.support.messages import PERSISTENT


def test_uncommitted_placements_are_discarded_after_a_controller_change():
    cluster = MemoryCluster()
    declared(cluster, "b")
    placements, found = broker(cluster, "a").cluster.placements, queue(cluster, "a")
    cluster.cuts = {frozenset("ab"), frozenset("ac")}
    cluster.run()
    placement = found.placement
    # Propose more versions than the later controllers will create.
    for _ in range(20):
        placement = placement.next_version(["b"], ["b"])
        placements.propose(found, placement)
    assert placements.latest_placement(found).replicas == ["b"]
    cluster.advance(10.0)
    cluster.cuts = set()
    cluster.advance(10.0)
    own = cluster.nodes["a"].node.cluster.nodes
    while not own.is_controller:
        stopped = cluster.nodes[cluster.register.controller]
        stopped.stop()
        cluster.until(lambda: any(node.node.cluster.nodes.is_controller for node in cluster.up()))
        if not own.is_controller:
            stopped.start()
            cluster.advance(5.0)
    assert placements.latest_placement(found).replicas == found.placement.replicas != ["b"]


def test_an_old_replica_is_kept_until_its_replacement_is_in_sync():
    cluster = MemoryCluster("abcd", front="a")

    def place(*names):
        definition = {"ha-mode": "nodes", "ha-params": [f"node-{name}" for name in names]}
        set_policy(cluster.administered, "/", "ha", "^q", definition)

    place("b", "c")
    ch = channel(cluster, "b")
    ch.declare_queue("q", durable=True)
    ch.fill("q", b"m")
    cluster.advance(1.0)
    cluster.cuts = {frozenset("bd")}
    place("b", "d")
    cluster.advance(1.0)
    assert queue(cluster, "a").placement.replicas == ["b", "d", "c"]
    cluster.cuts = set()
    cluster.advance(2.0)
    assert queue(cluster, "a").placement.replicas == ["b", "d"]


def test_a_new_controller_repeats_an_uncommitted_placement_change():
    """The uncommitted change adds a mirror back to the in-sync set."""
    cluster = MemoryCluster("abcd", front="d")
    definition = {"ha-mode": "nodes", "ha-params": ["node-b", "node-c"]}
    set_policy(cluster.administered, "/", "ha", "^q", definition)
    channel(cluster, "b").declare_queue("q", durable=True)
    cluster.advance(1.0)
    cluster.nodes["c"].stop()
    cluster.advance(5.0)
    assert in_sync(cluster) == "b"
    cluster.nodes["c"].start()
    cluster.until(lambda: broker(cluster, "b").cluster.cluster.commits.log.pending_entries)
    cluster.nodes["a"].stop()
    assert in_sync(cluster, "b") == "b"
    cluster.advance(8.0)
    assert in_sync(cluster, "b") == "bc"


# Absent nodes count as replicas of a queue, however long they are down.

POLICIES = [
    {"ha-mode": "all"},
    {"ha-mode": "exactly", "ha-params": 5},
    {"ha-mode": "nodes", "ha-params": ["node-a", "node-b", "node-c"]},
]


def lose(cluster, names):
    """Stop these nodes, and wait until their replicas are due to be replaced."""
    for name in names:
        cluster.nodes[name].stop()
        cluster.advance(1.0)
    cluster.advance(REPLACE_AFTER_S + 5.0)


def is_confirmed(cluster, body=b"m"):
    ch = channel(cluster, "a")
    ch.confirm()
    ch.publish(body, key="q", properties=PERSISTENT)
    return isinstance(ch.expect((Basic.Ack, Basic.Nack)), Basic.Ack)


def replica_nodes(cluster):
    return "".join(sorted(queue(cluster, "a").placement.replicas))


def under_replicated_count(cluster):
    return broker(cluster, "a").cluster.statuses.status_of("a").under_replicated_count


def test_a_quorum_queue_never_confirms_with_one_replica_of_three():
    cluster = MemoryCluster()
    declared(cluster, "a")
    lose(cluster, "c")
    assert is_confirmed(cluster, b"1")
    assert (replica_nodes(cluster), under_replicated_count(cluster)) == ("abc", 1)
    lose(cluster, "b")
    assert not is_confirmed(cluster)
    cluster.nodes["c"].start()
    cluster.advance(3.0)
    assert is_confirmed(cluster, b"2")
    assert bodies(cluster, "c") == [b"1", b"2"]


@pytest.mark.parametrize("policy", [None, *POLICIES])
def test_a_queue_declared_on_the_last_running_node_nacks_until_a_second_starts(policy):
    cluster = MemoryCluster()
    if policy:
        set_policy(cluster.administered, "/", "ha", "^q", policy)
    lose(cluster, "bc")
    channel(cluster, "a").declare_queue("q", durable=True, arguments={} if policy else QUORUM)
    assert not is_confirmed(cluster)
    cluster.nodes["b"].start()
    cluster.advance(3.0)
    assert is_confirmed(cluster)
    assert (replica_nodes(cluster), in_sync(cluster), under_replicated_count(cluster)) == (
        "abc",
        "ab",
        1,
    )


@pytest.mark.parametrize("remedy", ["forget", "policy"])
def test_the_last_node_confirms_once_the_others_are_forgotten_or_min_in_sync_is_lowered(remedy):
    cluster = MemoryCluster()
    ch = declared(cluster, "a")
    arguments = {"x-delayed-type": "direct"}
    ch.declare_exchange("later", "x-delayed-message", durable=True, arguments=arguments)
    ch.declare_queue("classic", durable=True)
    lose(cluster, "bc")
    home = broker(cluster, "a")
    warning = refused_publishes_warning(home, "a")
    assert "1 queues (q) and 1 delayed-message exchanges (later) refuse publishes" in warning
    if remedy == "forget":
        for node in "bc":
            home.cluster.nodes.forget(node)
    else:
        set_policy(home, "/", "alone", "^q", {"min-in-sync": 1})
    cluster.advance(2.0)
    assert is_confirmed(cluster)
    if remedy == "forget":
        assert (
            replica_nodes(cluster),
            under_replicated_count(cluster),
            refused_publishes_warning(home, "a"),
        ) == (
            "a",
            0,
            "",
        )


def test_a_joining_node_takes_over_the_replica_of_an_absent_node():
    cluster = MemoryCluster()
    declared(cluster, "a")
    lose(cluster, "c")
    cluster.nodes["d"] = ClusterNode(cluster, "d")
    cluster.nodes["d"].now = cluster.now
    cluster.advance(5.0)
    assert (replica_nodes(cluster), in_sync(cluster), under_replicated_count(cluster)) == (
        "abd",
        "abd",
        0,
    )


def test_a_two_node_cluster_confirms_with_one_node_down():
    cluster = MemoryCluster("ab", front="b")
    declared(cluster, "a")
    lose(cluster, "b")
    assert is_confirmed(cluster)
    assert under_replicated_count(cluster) == 1


# Below `min-in-sync`, a queue does not wait for its absent replicas.


def five_nodes(kind="classic"):
    """Return a cluster with three confirmed messages in a queue on a, b and c. Node b leads."""
    cluster = DefaultCluster("abcde")
    channel(cluster, "b").declare_queue("q", durable=True, arguments={"x-queue-type": kind})
    cluster.advance(1.0)
    confirmed(cluster, "b", range(3))
    assert replica_nodes(cluster) == "abc"
    return cluster


def placement_on(cluster, node):
    placement = queue(cluster, node).placement
    return "".join(sorted(placement.replicas)), "".join(sorted(placement.in_sync))


def stall_copies(monkeypatch, node):
    """Make a node's catch-ups last, as if the backlog were long."""
    has_capacity = CatchUps._has_capacity
    monkeypatch.setattr(
        CatchUps,
        "_has_capacity",
        lambda self, mirror: mirror.node != node and has_capacity(self, mirror),
    )


@pytest.mark.parametrize("kind", ["classic", "quorum", "stream"])
@pytest.mark.parametrize("dead", ["ac", "bc", "ab"])
def test_a_queue_confirms_within_seconds_after_two_of_five_nodes_die(kind, dead):
    cluster = five_nodes(kind)
    for node in dead:
        cluster.nodes[node].stop()
    cluster.advance(LEAVE_S + 2.0)
    confirmed(cluster, "e", range(3, 6))
    replicas, synced = placement_on(cluster, "e")
    assert (len(replicas), len(synced)) == (4, 2)
    if kind != "stream":
        assert contents(cluster, "e") == list(range(6))


@pytest.mark.long
@pytest.mark.parametrize("returns", [True, False])
def test_a_complete_surplus_replica_stays_only_if_an_absent_one_does_not_return(returns):
    cluster = five_nodes()
    stop_in_turn(cluster, "ac")
    assert placement_on(cluster, "b") == ("abcd", "bd")
    if returns:
        start_in_turn(cluster, "ac")
    else:
        cluster.advance(REPLACE_AFTER_S)
    assert placement_on(cluster, "b") == (("abc", "abc") if returns else ("bde", "bde"))


def test_nodes_that_stop_cleanly_in_turn_cause_no_copy_at_once():
    cluster = five_nodes()
    for node in "ac":
        cluster.stop_cleanly(node)
        cluster.advance(1.0)
    assert placement_on(cluster, "b") == ("abc", "b")
    cluster.advance(SURPLUS_DELAY_S)
    assert placement_on(cluster, "b") == ("abcd", "bd")


def test_one_absent_replica_is_not_replaced_early():
    cluster = five_nodes()
    stop_in_turn(cluster, "c")
    assert placement_on(cluster, "b") == ("abc", "ab")


@pytest.mark.parametrize("returning", ["ac", "ca"])
@needs_interpreted
def test_absent_replicas_that_return_during_the_copy_keep_their_places(monkeypatch, returning):
    cluster = five_nodes()
    stall_copies(monkeypatch, "d")
    stop_in_turn(cluster, "ac")
    assert placement_on(cluster, "b") == ("abcd", "b")
    start_in_turn(cluster, returning[0])
    assert placement_on(cluster, "b")[0] == "abc"
    confirmed(cluster, "b", range(3, 6))
    start_in_turn(cluster, returning[1])
    assert placement_on(cluster, "b") == ("abc", "abc")


@needs_interpreted
def test_a_surplus_replica_whose_node_dies_is_replaced_too(monkeypatch):
    cluster = five_nodes()
    stall_copies(monkeypatch, "d")
    stop_in_turn(cluster, "acd")
    assert placement_on(cluster, "b")[1] == "be"


@needs_interpreted
def test_the_last_sources_outlast_a_copy_from_a_disk_that_then_fails(monkeypatch):
    cluster = five_nodes()
    stall_copies(monkeypatch, "d")
    stop_in_turn(cluster, "ac")
    cluster.nodes["b"].stop()
    damage_journal(cluster, "b", b"message 1")
    start_in_turn(cluster, "bc")
    cluster.advance(HEAL_S)
    assert contents(cluster, "e") == [0, 1, 2]
