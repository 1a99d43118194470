"""A node finds the node ids that it had before.

They are recorded in its data directory. A node restored from an older release's backup finds its
former id by its node name instead.
"""

import pytest

from amqbroker.cluster.definitions.log import Definitions
from amqbroker.cluster.membership.register import Member, Register
from amqbroker.cluster.replication.replacements import Replacements, former_ids
from amqbroker.queues.replication.placement import Placement
from tests.support.cluster.access import broker, channel, queue
from tests.support.cluster.memory import MemoryCluster

OLD = Member("old", "b", "b:1", 2)


class Records(Definitions):
    def __init__(self):
        self.own = {}

    def write_local_record(self, name, value, can_wait=False):
        self.own[name] = value
        return 0


def register(*members):
    return Register(7, "c1", 3, members[0].id, 1, {each.id: each for each in members}, 9)


def test_a_data_directory_records_all_its_former_node_ids():
    records = Records()
    for node, expected in (("x", []), ("y", ["x"]), ("y", ["x"]), ("z", ["y", "x"])):
        assert former_ids(records, dict(records.own), Member(node, "b", "b:1", 0), None) == expected


@pytest.mark.parametrize(
    ("node", "name", "expected"), [("new", "b", ["old"]), ("new", "c", []), ("old", "b", [])]
)
def test_a_node_restored_from_an_older_releases_backup_finds_its_former_id_by_name(
    node, name, expected
):
    other = Member("other", "a", "a:1", 1)
    remembered = register(other, OLD)
    me = Member(node, name, "b:1", 0)
    assert former_ids(Records(), {}, me, remembered) == expected


def test_a_replacement_node_is_in_sync_only_if_no_other_replica_is():
    cluster = MemoryCluster()
    channel(cluster, "a").declare_queue("q", durable=True)
    own = queue(cluster, "a")
    nodes = broker(cluster, "a").cluster.nodes
    nodes.election.neighbours["c"].former_ids = ["lost"]
    replacements = Replacements(nodes)
    assert replacements.by_lost_node == {"lost": "c"}
    alone = replacements.updated_placement(own, Placement(4, 2, "lost", 5, ["lost"], ["lost", "b"]))
    assert (alone.version, alone.term, alone.leader, alone.incarnation) == (5, 2, "c", 0)
    assert (alone.in_sync, alone.replicas) == (["c"], ["c", "b"])
    other = replacements.updated_placement(
        own, Placement(4, 2, "b", 5, ["b", "lost"], ["b", "lost"])
    )
    assert (other.leader, other.incarnation, other.in_sync, other.replicas) == (
        "b",
        5,
        ["b"],
        ["b", "c"],
    )
    assert replacements.updated_placement(own, Placement(4, 2, "b", 5, ["b"], ["b"])) is None


def test_a_backup_does_not_outrank_an_in_sync_replica_that_is_only_down():
    cluster = MemoryCluster(front="a")
    channel(cluster, "a").declare_queue("q", durable=True)
    cluster.nodes["b"].stop()
    cluster.advance(3.0)
    nodes = broker(cluster, "a").cluster.nodes
    nodes.election.neighbours["c"].former_ids = ["lost"]
    placement = Placement(4, 2, "lost", 5, ["lost", "b"], ["lost", "b"])
    updated = Replacements(nodes).updated_placement(queue(cluster, "a"), placement)
    assert (updated.in_sync, updated.replicas) == (["b"], ["c", "b"])


def test_a_current_member_is_never_replaced():
    cluster = MemoryCluster()
    nodes = broker(cluster, "a").cluster.nodes
    nodes.election.neighbours["c"].former_ids = ["b"]
    assert Replacements(nodes).by_lost_node == {}


def test_each_restore_of_a_backup_gets_other_stream_offsets():
    cluster = MemoryCluster()
    channel(cluster, "a").declare_queue("q", durable=True)
    saved, firsts = Placement(4, 2, "lost", 5, ["lost"], ["lost", "b"]), []
    for _ in range(2):
        cluster.advance(1)
        nodes = broker(cluster, "a").cluster.nodes
        nodes.election.neighbours["c"].former_ids = ["lost"]
        restored = Replacements(nodes).updated_placement(queue(cluster, "a"), saved)
        firsts.append(restored.offsets.first)
    assert saved.offsets.limit <= firsts[0] < firsts[1] - 900_000
