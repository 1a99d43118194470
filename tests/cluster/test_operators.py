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
    """All disks are lost. Nodes called d, e, f begin with the backups of some, and one of them
    writes anew who the members are."""
    disks = [copy.deepcopy(cluster.nodes[name]._disk) for name in backed_up]
    for node in lost:
        cluster.nodes[node].stop()
    cluster.register = None
    for name, disk in zip("def", disks, strict=False):
        cluster.nodes[name] = ClusterNode(cluster, name, disk)
    cluster.advance(1.0)
    cluster.nodes[renewing].node.cluster.election.restore_register(cluster.now)
    cluster.advance(3.0)


def published(cluster, node, name, **arguments):
    """A queue that this node leads, with one message."""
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


def test_a_node_without_a_backup_takes_only_its_own_queues_with_it():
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


def test_a_node_that_lost_its_disk_alone_leads_with_its_backup_if_an_operator_says_so():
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


def test_a_forgotten_node_that_starts_on_its_old_disk_says_why_it_does_not_join():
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


def test_a_leader_that_is_forgotten_before_its_end_is_noticed_has_a_successor_everywhere():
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


def test_another_node_leads_when_the_leader_has_lost_its_messages():
    cluster = MemoryCluster(front="c")
    ch = declared(cluster, "b")
    ch.publish(b"m", key="q", properties=PERSISTENT)
    broker(cluster, "a").cluster.placements._handle_lost_replica("b", queue(cluster, "a").id)
    cluster.advance(1.0)
    assert queue(cluster, "b").leader == "a"
    assert channel(cluster, "c").get_bodies("q") == [b"m"]


@pytest.mark.parametrize(
    "play",
    [
        scripted.an_old_leader_returns_to_a_node_that_took_over,
        scripted.the_controller_dies_while_a_queue_is_deleted,
        scripted.a_queue_is_deleted_that_is_to_get_another_leader,
    ],
)
def test_what_was_given_up_or_deleted_does_not_return(play):
    play()


def test_a_restored_node_keeps_no_messages_of_queues_that_others_have():
    """It has those of the node whose backup it began with, while that is away."""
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
