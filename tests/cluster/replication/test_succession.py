"""After restarts, the most complete replica leads, and no queue waits unnecessarily."""

import pytest

from amqbroker.management.policies import set_policy
from tests.support.cases import long_after
from tests.support.cluster.access import channel, queue
from tests.support.cluster.disk_faults import (
    HEAL_S,
    confirmed,
    contents,
    has_logged,
    power_cut,
    revert,
    snapshot,
    start_in_turn,
    stop_in_turn,
)
from tests.support.cluster.memory import MemoryCluster
from tests.support.cluster.replicas import declared, in_sync


def restart_with(cluster, node, files):
    """Cut the power, revert the disk of `node` to the snapshot `files`, and start all nodes."""
    power_cut(cluster)
    revert(cluster, node, files)
    start_in_turn(cluster, "abc")


def test_a_running_replica_is_preferred_to_one_that_has_restarted():
    cluster = MemoryCluster()
    declared(cluster, "b")
    files = snapshot(cluster, "a")
    confirmed(cluster, "b", range(3))
    for node in "ab":
        cluster.nodes[node].stop()
    revert(cluster, "a", files)
    start_in_turn(cluster, "a")
    assert (queue(cluster, "a").leader, in_sync(cluster)) == ("c", "ac")
    assert contents(cluster, "a") == [0, 1, 2]


def test_acknowledged_messages_do_not_return_from_a_reverted_replica():
    cluster = MemoryCluster()
    declared(cluster, "b")
    confirmed(cluster, "b", range(3))
    files = snapshot(cluster, "a")
    assert contents(cluster, "b") == [0, 1, 2]
    cluster.advance(0.5)
    restart_with(cluster, "a", files)
    assert contents(cluster, "c") == []


@pytest.mark.long
def test_replicas_of_a_priority_queue_are_compared_across_all_priorities():
    """Mirror `a` joins after some high-priority messages were consumed.

    The leader's disk then loses a later, low-priority message.
    """
    cluster = MemoryCluster()
    set_policy(cluster.administered, "/", "ha", "^q", {"ha-mode": "all"})
    channel(cluster, "b").declare_queue("q", durable=True, arguments={"x-max-priority": 1})
    stop_in_turn(cluster, "a")
    confirmed(cluster, "b", range(5), priority=1)
    assert len(contents(cluster, "b")) == 5
    start_in_turn(cluster, "a")
    files = snapshot(cluster, "b")
    confirmed(cluster, "b", [5])
    restart_with(cluster, "b", files)
    assert contents(cluster, "c") == [5]


def test_a_named_stream_offset_survives_the_revert_of_one_replica():
    cluster = MemoryCluster()
    declared(cluster, "b", **{"x-queue-type": "stream"})
    confirmed(cluster, "b", range(2))
    cluster.advance(1.5)
    files = snapshot(cluster, "a")
    queue(cluster, "b").stream.set_named_offset("billing", 1)
    cluster.advance(0.5)
    restart_with(cluster, "a", files)
    stream = queue(cluster, queue(cluster, "a").leader).stream
    assert [(row.name, row.offset) for row in stream.named_offsets()] == [("billing", 1)]


def test_a_replica_whose_disk_reverts_to_when_it_had_been_removed_is_not_chosen_as_leader():
    cluster = MemoryCluster()
    everywhere = {"ha-mode": "all"}
    set_policy(cluster.administered, "/", "ha", "^q", everywhere)
    channel(cluster, "b").declare_queue("q", durable=True)
    confirmed(cluster, "b", range(3))
    two = {"ha-mode": "nodes", "ha-params": ["node-b", "node-c"]}
    set_policy(cluster.administered, "/", "ha", "^q", two)
    cluster.advance(1.0)
    files = snapshot(cluster, "a")
    set_policy(cluster.administered, "/", "ha", "^q", everywhere)
    cluster.advance(1.0)
    assert in_sync(cluster) == "abc"
    restart_with(cluster, "a", files)
    assert contents(cluster, "c") == [0, 1, 2]


@long_after(
    1,
    ("definition", "waits"),
    [
        ({"ha-params": ["node-a", "node-b", "node-c"]}, True),
        ({"ha-params": ["node-a", "node-b"]}, False),
        ({"ha-params": ["node-a", "node-b", "node-c"], "min-in-sync": 1}, False),
        ({"ha-params": ["node-a", "node-b", "node-c"], "replication": "async"}, False),
    ],
)
def test_a_queue_waits_for_a_witness_only_if_its_confirms_need_two_disks(definition, waits):
    cluster = MemoryCluster("abcd", front="d")
    set_policy(cluster.administered, "/", "ha", "^q", {"ha-mode": "nodes", **definition})
    channel(cluster, "b").declare_queue("q", durable=True)
    confirmed(cluster, "b", [0])
    power_cut(cluster)
    start_in_turn(cluster, "ad")
    assert (not queue(cluster, "a").is_served()) == waits
    assert has_logged(cluster, "a", "for a second node that was in sync") == waits
    assert cluster.administered.cluster.placements.force_lead_leaderless_queues("a") == int(waits)
    cluster.advance(HEAL_S)
    assert contents(cluster, "d") == [0]


def test_the_last_replica_to_leave_the_in_sync_set_stays_eligible_until_the_set_has_two_again():
    cluster = MemoryCluster()
    declared(cluster, "a")
    stop_in_turn(cluster, "cb")
    assert (in_sync(cluster), queue(cluster, "a").placement.eligible) == ("a", ["b"])
    start_in_turn(cluster, "c")
    assert (in_sync(cluster), queue(cluster, "a").placement.eligible) == ("ac", [])


def test_the_witness_timeout_restarts_when_the_waiting_replica_restarts():
    cluster = MemoryCluster("abcd", front="d")
    declared(cluster, "a")
    files = snapshot(cluster, "a")
    confirmed(cluster, "a", [0])
    for node in "abc":
        cluster.nodes[node].stop()
    revert(cluster, "a", files)
    cluster.advance(HEAL_S)
    start_in_turn(cluster, "a")
    stop_in_turn(cluster, "a")
    cluster.advance(60.0)
    start_in_turn(cluster, "ab")
    assert contents(cluster, "d") == [0]


def test_removing_the_last_in_sync_node_leaves_the_queue_to_its_eligible_replicas():
    cluster = MemoryCluster("abcd", front="d")
    declared(cluster, "a")
    confirmed(cluster, "a", [0])
    cluster.nodes["b"].stop()
    stop_in_turn(cluster, "ca")
    start_in_turn(cluster, "bc")
    controller = cluster.administered.cluster
    assert controller.placements.queues_only_in_sync_on("a") == []
    controller.nodes.forget("a")
    cluster.advance(HEAL_S)
    assert contents(cluster, "d") == [0]
