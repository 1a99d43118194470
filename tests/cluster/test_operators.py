"""Operator recovery commands lose no later confirmed messages and restore no deleted queues."""

import copy

import pytest

from amqbroker.cluster.replication.replacements import BACKUP_WAIT_S
from amqbroker.management.policies import set_policy
from tests.sim import scripted
from tests.support.cases import long_after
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


@pytest.mark.parametrize(("renewing", "setting_aside"), [("d", "ef"), ("e", "f"), ("f", "")])
def test_restored_nodes_set_aside_the_queues_that_the_renewing_node_lacks(renewing, setting_aside):
    cluster = MemoryCluster(front="a")
    disks = []
    for node in "abc":
        published(cluster, "a", f"before-{node}", **QUORUM)
        disks.append(backup(cluster, node))
    restore_from(cluster, disks, renewing=renewing)
    assert set(cluster.register.members) == set("def")
    assert [node for node in "def" if cluster.nodes[node].set_aside_reasons] == list(setting_aside)


def successive_backups(cluster):
    """Back up each node after one more message."""
    disks = []
    for node in "abc":
        published(cluster, "a", "q", **QUORUM)
        disks.append(backup(cluster, node))
    return disks


@pytest.mark.parametrize("renewing", "def")
def test_a_restored_queue_continues_from_its_newest_backup(renewing):
    cluster = MemoryCluster(front="a")
    restore_from(cluster, successive_backups(cluster), renewing=renewing)
    assert channel(cluster, "d").get_bodies("q") == [b"m"] * 3
    assert not any(cluster.nodes[node].set_aside_reasons for node in "def")


@pytest.mark.parametrize(("is_late", "count"), [(False, 3), (True, 2)])
def test_a_newer_backup_leads_if_it_joins_in_time_and_is_otherwise_set_aside(is_late, count):
    cluster = MemoryCluster(front="a")
    *disks, newest = successive_backups(cluster)
    restore_from(cluster, disks)
    cluster.advance(BACKUP_WAIT_S if is_late else 1.0)
    cluster.nodes["f"] = ClusterNode(cluster, "f", newest)
    cluster.advance(3.0)
    assert channel(cluster, "d").get_bodies("q") == [b"m"] * count
    assert bool(cluster.nodes["f"].set_aside_reasons) == is_late


def test_forgetting_a_node_without_a_backup_ends_the_wait_and_deletes_no_restored_queue():
    cluster = MemoryCluster(front="a")
    restore_from(cluster, successive_backups(cluster)[:2])
    controller = broker(cluster, "d").cluster
    assert controller.placements.queues_only_in_sync_on("c") == []
    controller.nodes.forget("c")
    cluster.advance(2.0)
    assert channel(cluster, "d").get_bodies("q") == [b"m"] * 2


@pytest.mark.long
@pytest.mark.parametrize("is_forgotten", [False, True])
def test_one_backup_of_a_node_can_be_restored_twice(is_forgotten):
    cluster = MemoryCluster(front="a")
    published(cluster, "b", "alone")
    disk = backup(cluster, "b")
    for lost, new in ("bd", "de"):
        cluster.nodes[lost].stop()
        cluster.nodes[new] = ClusterNode(cluster, new, copy.deepcopy(disk), machine="b")
        cluster.advance(3.0)
        cluster.nodes[new].stop()
        cluster.nodes[new].start()
        cluster.advance(3.0)
        assert cluster.administered.cluster.placements.force_lead_leaderless_queues(new) == 1
        if is_forgotten:
            cluster.administered.cluster.nodes.forget(lost)
        cluster.advance(3.0)
        assert channel(cluster, "a").get_bodies("alone") == [b"m"]


def test_a_backup_under_another_name_does_not_stand_for_the_node_with_that_name():
    cluster = MemoryCluster(front="a")
    published(cluster, "c", "on-c")
    cluster.nodes["c"].stop()
    cluster.nodes["d"] = ClusterNode(cluster, "d", backup(cluster, "b"), machine="c")
    cluster.advance(3.0)
    assert "d" in cluster.register.members
    assert cluster.administered.cluster.placements.leaderless_queues("d") == []


def test_restoring_one_backup_loses_only_other_nodes_unreplicated_queues():
    cluster = MemoryCluster(front="a")
    published(cluster, "b", "mirrored", **QUORUM)
    for node in "bc":
        published(cluster, node, f"on-{node}")
    restore(cluster, backed_up="c")
    cluster.nodes["e"] = ClusterNode(cluster, "e")
    cluster.advance(BACKUP_WAIT_S)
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


@long_after(
    1,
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


def test_a_node_ignores_a_relayed_register_that_continues_a_reverted_one():
    cluster = MemoryCluster()
    earlier = cluster.register
    cluster.nodes["c"].stop()
    cluster.advance(5.0)
    a, b = (cluster.nodes[name].node.cluster for name in "ab")
    known, other = b.election.register, earlier.next(earlier.members, "c", 77)
    while other.write_count <= known.write_count:
        other = other.next(other.members)
    a.election.register = other
    a._send_register(a.connections["b"])
    a.election.register = known
    cluster.advance(1.0)
    assert b.election.controller() == "a"
