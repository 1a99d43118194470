"""Operator recovery commands lose no later confirmed messages and restore no deleted queues."""

import copy

import pytest

from amqbroker.management.policies import set_policy
from tests.sim import scripted
from tests.support.cluster.access import broker, channel, queue
from tests.support.cluster.at_rest import check_placements
from tests.support.cluster.memory import ClusterNode, MemoryCluster
from tests.support.cluster.replicas import QUORUM, bodies, declared, in_sync
from tests.support.messages import PERSISTENT


def restore(cluster, lost="abc", backed_up="abc", renewing="d"):
    """Lose all disks, start `d`, `e` and `f` from backups, and restore the register."""
    restore_from(cluster, [backup(cluster, name) for name in backed_up], lost, renewing)


def backup(cluster, node):
    return copy.deepcopy(cluster.nodes[node]._disk)


def restore_from(cluster, disks, lost="abc", renewing="d"):
    for node in lost:
        cluster.nodes[node].stop()
    cluster.register = None
    for name, disk in zip("def", disks, strict=False):
        cluster.nodes[name] = ClusterNode(cluster, name, disk)
    cluster.advance(1.0)
    cluster.nodes[renewing].node.cluster.election.restore_register(cluster.now)
    cluster.advance(3.0)


def published(cluster, node, name, **arguments):
    """Declare a queue that `node` leads, and publish one confirmed message to it."""
    ch = channel(cluster, node)
    ch.declare_queue(name, durable=True, arguments=arguments)
    ch.confirm()
    ch.publish(b"m", key=name, properties=PERSISTENT)
    ch.expect_confirms(1)
    cluster.advance(0.5)


@pytest.mark.parametrize("renewing", "def")
def test_a_cluster_that_is_restored_from_backups_has_all_queues_and_messages(renewing):
    cluster = MemoryCluster(front="a")
    published(cluster, "b", "mirrored", **QUORUM)
    for node in "bc":
        published(cluster, node, f"on-{node}")
    restore(cluster, renewing=renewing)
    assert set(cluster.register.members) == set("def")
    assert not cluster.register.absent_members
    ch = channel(cluster, "d")
    for name in ("mirrored", "on-b", "on-c"):
        assert ch.get_bodies(name) == [b"m"], name
    assert in_sync(cluster, "d", "mirrored") == "def"


@pytest.mark.parametrize("newer_data", ["messages", "queues"])
@pytest.mark.parametrize(("renewing", "setting_aside"), [("d", "ef"), ("e", "f"), ("f", "")])
def test_restored_nodes_set_aside_what_the_renewing_node_lacks(newer_data, renewing, setting_aside):
    cluster = MemoryCluster(front="a")
    disks = []
    for node in "abc":
        published(cluster, "a", "q" if newer_data == "messages" else f"before-{node}", **QUORUM)
        disks.append(backup(cluster, node))
    restore_from(cluster, disks, renewing=renewing)
    assert set(cluster.register.members) == set("def")
    assert [node for node in "def" if cluster.nodes[node].set_aside_reasons] == list(setting_aside)


def test_restoring_one_backup_loses_only_other_nodes_unreplicated_queues():
    cluster = MemoryCluster(front="a")
    published(cluster, "b", "mirrored", **QUORUM)
    for node in "bc":
        published(cluster, node, f"on-{node}")
    restore(cluster, backed_up="c")
    cluster.nodes["e"] = ClusterNode(cluster, "e")
    cluster.advance(3.0)
    assert set(cluster.register.members) == set("de")
    ch = channel(cluster, "e")
    assert ch.get_bodies("on-c") == [b"m"]
    assert ch.get_bodies("mirrored") == [b"m"]
    placements = broker(cluster, "d").cluster.placements
    assert [each.name for each in placements.queues_only_in_sync_on("b")] == ["on-b"]
    assert placements.queues_only_in_sync_on("a") == []


def test_a_node_restored_from_backup_leads_its_old_queues_only_when_forced():
    cluster = MemoryCluster(front="a")
    published(cluster, "b", "mirrored", **QUORUM)
    published(cluster, "b", "alone")
    disk = copy.deepcopy(cluster.nodes["b"]._disk)
    cluster.nodes["b"].stop()
    channel(cluster, "a").publish(b"later", key="mirrored", properties=PERSISTENT)
    cluster.nodes["d"] = ClusterNode(cluster, "d", disk)
    cluster.advance(3.0)
    placements = cluster.administered.cluster.placements
    # The old disk may return.
    assert [each.name for each in placements.leaderless_queues("d")] == ["alone"]
    assert placements.leaderless_queues("a") == []
    assert broker(cluster, "a").cluster.nodes.election.former_ids_of("d") == ["b"]
    assert placements.force_lead_leaderless_queues("d") == 1
    cluster.advance(1.0)
    set_policy(cluster.administered, "/", "ha", "^alone", {"ha-mode": "all"})
    cluster.advance(2.0)
    assert bodies(cluster, "a", "alone") == [b"m"]
    ch = channel(cluster, "c")
    assert ch.get_bodies("alone") == [b"m"]
    assert ch.get_bodies("mirrored") == [b"m", b"later"]


def test_a_forgotten_node_refuses_to_rejoin_and_explains_why():
    cluster = MemoryCluster()
    cluster.nodes["b"].stop()
    cluster.advance(1.0)
    cluster.administered.cluster.nodes.forget("b")
    cluster.advance(1.0)
    cluster.nodes["b"].start()
    cluster.advance(1.0)
    refusal = cluster.nodes["b"].node.cluster.refusal_reason
    assert "removed from the cluster by `amqbroker ctl forget_cluster_node`" in refusal
    assert "start it with an empty data directory" in refusal
    assert set(cluster.register.members) == set("ac")


def test_a_leader_forgotten_before_its_failure_is_detected_is_replaced():
    cluster = MemoryCluster()
    ch = declared(cluster, "b")
    ch.publish(b"m", key="q", properties=PERSISTENT)
    cluster.advance(1.0)
    cluster.nodes["b"].stop()
    cluster.nodes["d"] = ClusterNode(cluster, "d")
    cluster.administered.cluster.nodes.forget("b")
    cluster.advance(5.0)
    assert in_sync(cluster) == "acd"
    check_placements(cluster)


@pytest.mark.parametrize(
    "play",
    [
        scripted.an_old_leader_returns_to_a_node_that_took_over,
        scripted.the_controller_dies_while_a_queue_is_deleted,
        scripted.a_queue_is_deleted_during_a_leader_change,
    ],
)
def test_messages_abandoned_in_a_recovery_and_deleted_queues_do_not_reappear(play):
    play()


def test_a_restored_node_drops_a_replica_that_a_policy_moves_elsewhere():
    """Node `b` has a former id, as if it had been started from the backup of an absent node."""
    cluster = MemoryCluster()
    set_policy(cluster.administered, "/", "ha", "^q", {"ha-mode": "all"})
    channel(cluster, "a").declare_queue("q", durable=True)
    cluster.advance(1.0)
    channel(cluster, "a").publish(b"m", key="q", properties=PERSISTENT)
    assert bodies(cluster, "b") == [b"m"]
    broker(cluster, "b").cluster.nodes.election.former_ids = ["x"]
    definition = {"ha-mode": "nodes", "ha-params": ["node-a", "node-c"]}
    set_policy(cluster.administered, "/", "ha", "^q", definition)
    cluster.advance(2.0)
    assert bodies(cluster, "c") == [b"m"]
    assert queue(cluster, "b").line.log.observer is None
